//! Creates missing daemon pods and deletes excess ones.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/daemonset/>.

use api::kinds::pod::POD;
use api::meta;
use api_views::Pod;
use jiff::{SignedDuration, Timestamp};

use super::nodes::{Daemons, Eligibility};
use super::{HASH_LABEL, NAME, pods};
use crate::workload::{PendingEvent, batch, delete_pod_then, fresh_name, ready_since, sooner, strip_generated_suffix};
use crate::{Action, Plan};

/// The maximum number of creations, and of deletions, per run. Same as upstream.
const BURST: usize = 250;

/// The delay before replacing the second consecutive failed pod. It doubles with each failure.
const BACK_OFF: SignedDuration = SignedDuration::from_secs(1);

/// The maximum backoff, as upstream. The backoff resets after a pod has lived twice this long.
const BACK_OFF_MAX: SignedDuration = SignedDuration::from_mins(15);

/// The pods to create and delete.
#[derive(Default)]
pub(super) struct PodChanges<'a> {
    /// The nodes that need a pod, each with its count of consecutive failures.
    pub(super) create: Vec<(&'a str, u32)>,
    pub(super) delete: Vec<&'a Pod>,
    events: Vec<PendingEvent>,
    wake_at: Option<Timestamp>,
}

impl PodChanges<'_> {
    fn is_empty(&self) -> bool {
        self.create.is_empty() && self.delete.is_empty()
    }
}

impl<'a> Daemons<'a> {
    /// Plans the pod changes and the next wake-up.
    pub(super) fn plan(&self) -> Plan {
        let mut changes = PodChanges::default();
        for (node, eligibility) in &self.nodes {
            self.sync_node(node, *eligibility, &mut changes);
        }
        changes.delete.extend(self.stranded());
        if changes.is_empty() && self.is_rolling() {
            self.roll(&mut changes);
        }
        let soon = self.pods.values().flatten().filter_map(|pod| self.available_at(pod)).filter(|at| *at > self.now);
        let wake_at = sooner(changes.wake_at, soon.min());
        self.build_plan(&changes, wake_at)
    }

    /// Returns the unbound pods whose target node does not exist.
    fn stranded(&self) -> impl Iterator<Item = &Pod> {
        let gone = self.pods.iter().filter(|(node, _)| !self.nodes.contains_key(*node)).flat_map(|(_, pods)| pods);
        gone.filter(|pod| pod.spec().node_name().is_empty() && !meta::is_being_deleted(pod))
    }

    fn sync_node<'s>(&'s self, node: &'s str, eligibility: Eligibility, changes: &mut PodChanges<'s>) {
        let pods = self.on(node);
        match eligibility {
            Eligibility { should_run: true, .. } if pods.is_empty() => changes.create.push((node, 0)),
            Eligibility { may_stay: true, .. } => self.sync_node_pods(node, eligibility, changes),
            Eligibility { may_stay: false, .. } => {
                changes.delete.extend(pods.iter().filter(|pod| !meta::is_being_deleted(pod)))
            }
        }
    }

    /// Keeps one non-terminal pod on the node. With surge, keeps up to two with different templates.
    fn sync_node_pods<'s>(&'s self, node: &'s str, eligibility: Eligibility, changes: &mut PodChanges<'s>) {
        let mut living = Vec::new();
        let mut replaced = None;
        for pod in self.on(node).iter().filter(|pod| !meta::is_being_deleted(pod)) {
            match pod.status().phase() {
                "Failed" => replaced = self.failed(node, pod, changes).or(replaced),
                "Succeeded" => {
                    let message = format!(
                        "Found succeeded daemon pod {}/{} on node {node}, will try to delete it",
                        meta::namespace(pod),
                        meta::name(pod)
                    );
                    changes.events.push(PendingEvent::normal("SucceededDaemonPod", message));
                    changes.delete.push(pod);
                }
                _ => living.push(pod),
            }
        }
        let present = self.on(node).iter().filter(|pod| !meta::is_being_deleted(pod)).count();
        match living.as_slice() {
            [] if eligibility.should_run && replaced.is_some() => {
                changes.create.extend(replaced.map(|failures| (node, failures)))
            }
            [] if eligibility.should_run && self.surges() && present == 0 => changes.create.push((node, 0)),
            [] | [_] => {}
            [_, more @ ..] if !self.surges() => changes.delete.extend(more),
            several => self.prune(several, changes),
        }
    }

    /// Deletes a failed pod once its backoff has passed. Returns the failure count for its replacement.
    fn failed<'s>(&'s self, node: &str, pod: &'s Pod, changes: &mut PodChanges<'s>) -> Option<u32> {
        let created_at = meta::parse_time(meta::creation_timestamp(pod)).map_or(self.now, |at| self.view.rebase(at));
        let is_first = self.now.duration_since(created_at) > BACK_OFF_MAX.saturating_mul(2);
        let failures = if is_first { 0 } else { pods::failures(pod) };
        let due = created_at.saturating_add(backoff(failures)).unwrap_or(self.now);
        if due > self.now {
            changes.wake_at = sooner(changes.wake_at, Some(due));
            return None;
        }
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        let message = format!("Found failed daemon pod {namespace}/{name} on node {node}, will try to kill it");
        changes.events.push(PendingEvent::warning("FailedDaemonPod", message));
        changes.delete.push(pod);
        Some(failures.saturating_add(1))
    }

    /// Keeps the oldest up-to-date pod. Also keeps the oldest outdated pod while it is ready and the new one is not yet
    /// available.
    fn prune<'s>(&'s self, several: &[&'s Pod], changes: &mut PodChanges<'s>) {
        let is_new = |pod: &&&Pod| meta::label(pod, HASH_LABEL) == Some(self.hash);
        let (mut new, mut old) = (None, None);
        for pod in several {
            let slot = if is_new(&pod) { &mut new } else { &mut old };
            match slot {
                None => *slot = Some(*pod),
                Some(_) => changes.delete.push(pod),
            }
        }
        if let (Some(new), Some(old)) = (new, old)
            && (ready_since(old).is_none() || self.is_available(new))
        {
            changes.delete.push(old);
        }
    }

    fn build_plan(&self, changes: &PodChanges<'_>, wake_at: Option<Timestamp>) -> Plan {
        let create_error = self.view.failure().map(|why| strip_generated_suffix(why, self.set));
        let there = self.nodes.keys().filter(|node| !self.on(node).is_empty()).count();
        let making = batch(there, changes.create.len(), create_error.is_some()).min(BURST);
        let made = changes.create.iter().take(making).enumerate();
        let mut actions: Vec<Action> =
            made.map(|(at, (node, failures))| self.create_pod(at, node, *failures)).collect();
        actions.extend(changes.delete.iter().take(BURST).map(|pod| self.delete_pod(pod)));
        let events = changes.events.iter().map(|events| events.clone().record(self.set, NAME));
        actions.extend(events.take(BURST));
        if let Some(why) = create_error.filter(|_| making > 0) {
            let events = PendingEvent::warning("FailedCreate", format!("Error creating: {why}"));
            actions.push(events.record(self.set, NAME));
        }
        let more = changes.create.len() > making || changes.delete.len() > BURST;
        Plan { actions, wake_at: if more { Some(self.now) } else { wake_at } }
    }

    fn create_pod(&self, at: usize, node: &str, failures: u32) -> Action {
        let name = fresh_name(self.view, &POD, self.set, at);
        let events = PendingEvent::normal("SuccessfulCreate", format!("Created pod: {name}"));
        pods::make(self, name, node, failures).then(events.record(self.set, NAME))
    }

    fn delete_pod(&self, pod: &Pod) -> Action {
        let events = PendingEvent::normal("SuccessfulDelete", format!("Deleted pod: {}", meta::name(pod)));
        delete_pod_then(pod, events.record(self.set, NAME))
    }
}

/// Returns the backoff for a pod that failed after `failures` earlier ones.
fn backoff(failures: u32) -> SignedDuration {
    match failures {
        0 => SignedDuration::ZERO,
        more => BACK_OFF.saturating_mul(1 << (more - 1).min(16)).min(BACK_OFF_MAX),
    }
}
