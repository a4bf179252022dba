//! Creates missing daemon pods and deletes excess ones.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/daemonset/>.

use api::kinds::pod::POD;
use api::meta;
use api_views::Pod;
use jiff::{SignedDuration, Timestamp};

use super::nodes::{Daemons, Eligibility};
use super::{HASH_LABEL, NAME, pods};
use crate::resource_ext::ResourceExt;
use crate::workload::{PendingEvent, batch, delete_pod_then, fresh_name, ready_since, sooner, strip_generated_suffix};
use crate::{Action, Plan};

/// The maximum number of creations, and of deletions, per run. Same as upstream.
const BURST: usize = 250;

/// The delay before replacing the second consecutive failed pod. It doubles with each failure.
const BACK_OFF: SignedDuration = SignedDuration::from_secs(1);

/// The maximum backoff, as upstream. The backoff resets after a pod has lived twice this long.
const BACK_OFF_MAX: SignedDuration = SignedDuration::from_mins(15);

/// A pod to create.
pub(super) struct NewPod<'a> {
    pub(super) node: &'a str,
    /// The number of consecutive failed pods on the node.
    pub(super) failures: u32,
}

/// The pods to create and delete.
#[derive(Default)]
pub(super) struct PodChanges<'a> {
    pub(super) create: Vec<NewPod<'a>>,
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

        let available_later =
            self.pods.values().flatten().filter_map(|pod| self.available_at(pod)).filter(|at| *at > self.now);
        let wake_at = sooner(changes.wake_at, available_later.min());
        self.build_plan(&changes, wake_at)
    }

    /// Returns the unbound pods whose target node does not exist.
    fn stranded(&self) -> impl Iterator<Item = &Pod> {
        let on_missing_nodes =
            self.pods.iter().filter(|(node, _)| !self.nodes.contains_key(*node)).flat_map(|(_, pods)| pods);
        on_missing_nodes.filter(|pod| pod.spec().node_name().is_empty() && !pod.is_being_deleted())
    }

    fn sync_node<'s>(&'s self, node: &'s str, eligibility: Eligibility, changes: &mut PodChanges<'s>) {
        let pods = self.on(node);
        if eligibility.should_run && pods.is_empty() {
            changes.create.push(NewPod { node, failures: 0 });
        } else if eligibility.may_stay {
            self.sync_node_pods(node, eligibility, changes);
        } else {
            changes.delete.extend(pods.iter().filter(|pod| !pod.is_being_deleted()));
        }
    }

    /// Keeps one non-terminal pod on the node. With surge, keeps up to two with different templates.
    fn sync_node_pods<'s>(&'s self, node: &'s str, eligibility: Eligibility, changes: &mut PodChanges<'s>) {
        let mut active = Vec::new();
        let mut replacement_failures = None;
        for pod in self.on(node).iter().filter(|pod| !pod.is_being_deleted()) {
            match pod.status().phase() {
                "Failed" => replacement_failures = self.delete_failed(node, pod, changes).or(replacement_failures),
                "Succeeded" => {
                    let message = format!(
                        "Found succeeded daemon pod {}/{} on node {node}, will try to delete it",
                        pod.namespace(),
                        pod.name()
                    );
                    changes.events.push(PendingEvent::normal("SucceededDaemonPod", message));
                    changes.delete.push(pod);
                }
                _ => active.push(pod),
            }
        }

        if active.len() > 1 {
            if self.surges() {
                self.prune(&active, changes);
            } else {
                changes.delete.extend(&active[1..]);
            }
        }

        if active.is_empty() && eligibility.should_run {
            if let Some(failures) = replacement_failures {
                changes.create.push(NewPod { node, failures });
            } else if self.surges() && self.on(node).iter().all(|pod| pod.is_being_deleted()) {
                // With surge, the node need not wait until its terminating pods are gone.
                changes.create.push(NewPod { node, failures: 0 });
            }
        }
    }

    /// Deletes a failed pod once its backoff has passed. Returns the failure count for its replacement.
    fn delete_failed<'s>(&'s self, node: &str, pod: &'s Pod, changes: &mut PodChanges<'s>) -> Option<u32> {
        let created_at =
            meta::parse_time(pod.metadata().creation_timestamp()).map_or(self.now, |at| self.view.rebase(at));
        let is_backoff_reset = self.now.duration_since(created_at) > BACK_OFF_MAX.saturating_mul(2);
        let failures = if is_backoff_reset { 0 } else { pods::failures(pod) };

        let due = created_at.saturating_add(backoff(failures)).unwrap_or(self.now);
        if due > self.now {
            changes.wake_at = sooner(changes.wake_at, Some(due));
            return None;
        }

        let message =
            format!("Found failed daemon pod {}/{} on node {node}, will try to kill it", pod.namespace(), pod.name());
        changes.events.push(PendingEvent::warning("FailedDaemonPod", message));
        changes.delete.push(pod);
        Some(failures.saturating_add(1))
    }

    /// Keeps the oldest up-to-date pod. Also keeps the oldest outdated pod while it is ready and the new one is not yet
    /// available.
    fn prune<'s>(&'s self, pods: &[&'s Pod], changes: &mut PodChanges<'s>) {
        let mut new = None;
        let mut old = None;
        for pod in pods {
            let slot = if pod.label(HASH_LABEL) == Some(self.hash) { &mut new } else { &mut old };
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
        let create_error = self.view.failure().map(|why| strip_generated_suffix(why, self.set.as_value()));
        let nodes_with_pods = self.nodes.keys().filter(|node| !self.on(node).is_empty()).count();
        let batch_size = batch(nodes_with_pods, changes.create.len(), create_error.is_some()).min(BURST);

        let creations = changes.create.iter().take(batch_size).enumerate();
        let mut actions: Vec<Action> =
            creations.map(|(index, pod)| self.create_pod(index, pod.node, pod.failures)).collect();
        actions.extend(changes.delete.iter().take(BURST).map(|pod| self.delete_pod(pod)));
        actions.extend(changes.events.iter().take(BURST).map(|event| event.clone().record(self.set, NAME)));

        if batch_size > 0
            && let Some(error) = create_error
        {
            let event = PendingEvent::warning("FailedCreate", format!("Error creating: {error}"));
            actions.push(event.record(self.set, NAME));
        }

        let has_more = changes.create.len() > batch_size || changes.delete.len() > BURST;
        Plan { actions, wake_at: if has_more { Some(self.now) } else { wake_at } }
    }

    fn create_pod(&self, batch_index: usize, node: &str, failures: u32) -> Action {
        let name = fresh_name(self.view, &POD, self.set.as_value(), batch_index);
        let event = PendingEvent::normal("SuccessfulCreate", format!("Created pod: {name}"));
        pods::create(self, name, node, failures).then(event.record(self.set, NAME))
    }

    fn delete_pod(&self, pod: &Pod) -> Action {
        let event = PendingEvent::normal("SuccessfulDelete", format!("Deleted pod: {}", pod.name()));
        delete_pod_then(pod, event.record(self.set, NAME))
    }
}

/// Returns the backoff for a pod that failed after `failures` earlier ones.
fn backoff(failures: u32) -> SignedDuration {
    /// Enough to pass the maximum, and too few to overflow the shift.
    const MAX_DOUBLINGS: u32 = 16;

    if failures == 0 {
        return SignedDuration::ZERO;
    }

    let doublings = (failures - 1).min(MAX_DOUBLINGS);
    BACK_OFF.saturating_mul(1 << doublings).min(BACK_OFF_MAX)
}
