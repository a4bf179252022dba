//! The kubelet: runs the pods that are bound to this node.
//!
//! [`Kubelet`] is a [`Work`] keyed by pod UID. `kubelet-core` decides a pod's next steps; this crate observes the node,
//! executes the steps and reports the results. A sync only observes, plans and starts tasks. It does nothing slow, so
//! no pod waits for another. Step sequences, status writes and Events run as separate tasks, and each finished sequence
//! triggers another sync of its pod.
//!
//! Follows upstream's kubelet: <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod::is_terminal;
use api_json::Value;
use api_views::{Node, Pod, PodStatus};
use futures::future::BoxFuture;
use jiff::Timestamp;
use kubelet_core::event::PodEvent;
use kubelet_core::observed::{Network, NodeInfo, References};
use kubelet_core::pod_history::{PodFailure, PodHistory};
use kubelet_core::pod_spec::PodContainers;
use kubelet_core::resize::{self, AdmittedPod, PendingResize};
use kubelet_core::{Input, Observed, Plan, StepResult, pod};
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tracing::{debug, warn};

use crate::node::host_files;
use crate::pods::pod_worker::{PlanState, PodWorker};
use crate::pods::{checkpoint, removed_pods};
use crate::runtime::security_profiles;
use crate::volumes::gate::VolumeUser;

mod actors;
pub mod context;
pub mod events;
pub mod images;
pub mod logs;
pub mod network;
pub mod node;
pub mod plugins;
pub mod pods;
pub mod prober;
pub mod resources;
pub mod runtime;
pub mod start;
pub mod steps;
pub mod volumes;

pub use context::{KubeletContext, Membership};
pub use images::pull_records;
pub use network::cni;
pub use node::host_monitor::PressureTimes;
pub use node::{host_checks, host_info, node_shutdown, node_status};
pub use pods::{orphans, teardown};
pub use resources::stats_collector;
pub use start::{Running, Setup, start};

/// A pod's `metadata.uid`.
pub type Uid = String;

/// The deadline of a sync, which only observes, plans and starts tasks.
const DEADLINE: Duration = Duration::from_secs(60);

/// Minimum delay of a timed sync, so that a plan with an immediate wake-up cannot spin.
const MIN_SYNC_DELAY: Duration = Duration::from_millis(10);

/// Supervision rules for [`Kubelet`]. The event feed handles resyncs.
pub const RULES: Rules<Uid> = Rules { name: "kubelet", deadline: DEADLINE, resync: None };

/// Syncs the pods of this node. Dropping it cancels the steps in flight, but containers keep running.
#[derive(Debug)]
pub struct Kubelet {
    kubelet: Arc<KubeletContext>,
    workers: Mutex<BTreeMap<Uid, Arc<PodWorker>>>,
    /// The pods whose resize waits for capacity. The lock also serializes the admission of resizes.
    deferred: Mutex<BTreeSet<Uid>>,
}

impl Kubelet {
    /// Creates the kubelet.
    pub fn new(kubelet: Arc<KubeletContext>) -> Self {
        Self { kubelet, workers: Mutex::default(), deferred: Mutex::default() }
    }

    /// Plans and executes the next actions for one pod, which may no longer exist. Returns when to sync it again.
    async fn sync_pod(&self, uid: Uid) -> Result<Next, Error> {
        // Planning needs the runtime's state and the network. Each triggers a sync of all pods when it becomes ready.
        if !self.kubelet.is_ready() {
            return Ok(Next::Done);
        }

        let worker = self.worker(&uid);
        let mut object = worker.newest(self.kubelet.pod(&uid));
        if worker.is_removed_static_pod() {
            object = None;
        }

        let plan = match &object {
            Some(object) if self.awaits_predecessor(&worker, Pod::of(object)) => {
                return Ok(Next::After(removed_pods::RECHECK));
            }
            Some(object) => self.plan(&worker, object).await,
            // A missing pod is an orphan only once the pod list has synced.
            None if !self.kubelet.pods.manager.is_authoritative() => return Ok(Next::Done),
            None => self.plan_removed(&worker),
        };

        let next = self.execute(&worker, object.as_deref().map(Pod::of), plan);
        if object.as_deref().is_none_or(is_terminal) {
            self.retry_deferred(&mut self.deferred.lock(), &uid);
        }

        self.kubelet.pods.planned.notify_waiters();
        Ok(next)
    }

    fn worker(&self, uid: &Uid) -> Arc<PodWorker> {
        let mut workers = self.workers.lock();
        workers.entry(uid.clone()).or_insert_with(|| Arc::new(PodWorker::load(uid, &self.kubelet))).clone()
    }

    /// Gathers everything that is known about a pod, calls the pure planner, and updates the lifecycle counters.
    async fn plan(&self, worker: &Arc<PodWorker>, object: &Arc<Value>) -> Plan {
        let mut pod = Pod::of(object).clone();
        worker.set_pod_ref(&pod);
        self.remember(worker, object);

        // Observe afterwards, so that the observation includes the effects of every sequence that has finished.
        let PlanState { mut history, results, in_flight } = worker.begin_plan();
        let mut references = self.kubelet.pods.references.of(&pod);
        references.certificates = self.kubelet.volumes.certificates.observe(&pod);
        let mut observed = self.observe(worker);
        self.observe_images(&pod, &references, &mut observed).await;
        self.kubelet.plugins.claims.observe(&pod, &mut observed);

        // A new sandbox gets the host's current `resolv.conf` and `hosts`.
        if !observed.sandboxes.iter().any(|sandbox| sandbox.ready) {
            host_files::refresh(&self.kubelet.node.info);
        }
        let node_info = self.kubelet.node_info();
        let now = follow_clock(&mut history);
        worker.inner.lock().volume_user = VolumeUser::of(&pod, &references, &node_info);

        // Admission runs only when the pod is first seen. Later, only a CSI volume can cause a rejection.
        let rejection = match history.first_seen {
            None => self.admit(&pod, &node_info).await.err(),
            Some(_) => self.kubelet.plugins.csi.rejection(&worker.uid),
        };
        let pending = self.resize(worker, &mut pod, &history);
        let evicted = self.kubelet.pods.evictions.lock().get(&worker.uid).cloned();

        let input = Input {
            pod: &pod,
            observed: &observed,
            history: &history,
            results: &results,
            in_flight: &in_flight,
            references: &references,
            node: &node_info,
            rejection: rejection.as_ref(),
            pending: pending.as_ref(),
            evicted: evicted.as_ref(),
            now,
        };
        let plan = pod::plan(&input);

        self.kubelet.node.host_checks.observe(&results);
        self.count_lifecycle(&pod, &results, &history, &plan);
        plan
    }

    /// Counts the starts among `results`, and the terminations that `plan` adds to the status in `history`.
    fn count_lifecycle(&self, pod: &Pod, results: &[StepResult], history: &PodHistory, plan: &Plan) {
        let mut counters = self.kubelet.counters.lifecycle.lock();
        counters.count_starts(pod, results);
        if let Some(status) = &plan.history.last_status {
            let previous = history.last_status.as_ref().map_or(pod.status(), PodStatus::of);
            counters.count_terminations(previous, PodStatus::of(status));
        }
    }

    /// Runs admission for a pod that is seen for the first time.
    async fn admit(&self, pod: &Pod, node_info: &NodeInfo) -> Result<(), PodFailure> {
        if *self.kubelet.node.shutting_down.borrow() {
            return Err(kubelet_core::node::shutdown_rejection());
        }

        kubelet_core::node::sysctls::permit(pod, &node_info.config.allowed_unsafe_sysctls)?;
        self.fits(pod)?;
        security_profiles::app_armor(pod).await
    }

    /// Admits a requested resize, or resets `pod` to its allocated resources.
    fn resize(&self, worker: &PodWorker, pod: &mut Pod, history: &PodHistory) -> Option<PendingResize> {
        let mut deferred = self.deferred.lock();
        if !resize::is_requested(pod, &history.allocated) {
            // A withdrawn resize no longer takes precedence over the others.
            if deferred.contains(&worker.uid) {
                self.retry_deferred(&mut deferred, &worker.uid);
            }
            return None;
        }

        let admitted = AdmittedPod::new(pod.clone(), &history.allocated);
        let node = self.kubelet.node.object.borrow().clone();
        let pending = resize::admit_resize(&admitted, &self.others(pod), node.as_deref().map(Node::of)).err();

        if pending.is_some() {
            deferred.insert(worker.uid.clone());
            *pod = admitted.allocated;
        } else {
            worker.allocate(pod);
            self.retry_deferred(&mut deferred, &worker.uid);
        }

        pending
    }

    /// Queues a sync of the pods with a deferred resize, because the pod `uid` may have freed capacity.
    fn retry_deferred(&self, deferred: &mut BTreeSet<Uid>, uid: &str) {
        deferred.remove(uid);
        self.kubelet.pods.queue.wake_each(deferred.iter());
    }

    /// Checks the pod against the node's capacity and constraints.
    fn fits(&self, pod: &Pod) -> Result<(), PodFailure> {
        let node = self.kubelet.node.object.borrow().clone();
        let others: Vec<Pod> = self.others(pod).into_iter().map(|other| other.allocated).collect();

        let Some(node) = node else { return Ok(()) };
        kubelet_core::node::admit(pod, &others, Node::of(&node))
    }

    /// Returns the other active pods that this node has admitted.
    fn others(&self, pod: &Pod) -> Vec<AdmittedPod> {
        let running = self.kubelet.pods.manager.running().into_iter();
        let others = running.filter(|other| other.metadata().uid() != pod.metadata().uid());
        others.filter_map(|other| self.worker(&other.metadata().uid().to_owned()).admitted(other)).collect()
    }

    async fn observe_images(&self, pod: &Pod, references: &References, observed: &mut Observed) {
        let images = pod.all_containers().map(|(_, container)| container.image().to_owned()).collect();
        observed.images = self.kubelet.runtime.cache.images(images).await;
        self.kubelet.images.records.withhold(pod, references, &mut observed.images);
    }

    /// Returns the pod's state on this node, except for its images.
    fn observe(&self, worker: &Arc<PodWorker>) -> Observed {
        let mut observed = Observed::default();
        self.kubelet.runtime.cache.observe(&worker.uid, &mut observed);
        worker.observe(&mut observed);
        self.kubelet.node.expire_rotated_tokens(&mut observed);
        self.kubelet.plugins.devices.observe(&mut observed);
        observed.fence = self.kubelet.volumes.gate.fence(&worker.uid);
        observed.has_devices = self.kubelet.plugins.claims.has(&worker.uid);
        if observed.network.is_none() {
            observed.network = self.usable_attachment(&worker.uid);
        }

        observed
    }

    /// Returns a pod's network attachment, which may be from an earlier process.
    fn usable_attachment(&self, uid: &str) -> Option<Network> {
        let attachment = self.kubelet.network_handle().attachment(uid)?;

        // If its CNI plugins were interrupted, a pod is attached again before it starts, or detached if it is deleted.
        if self.kubelet.network.cni.is_interrupted(uid)
            && self.kubelet.pod(uid).is_some_and(|pod| !api::meta::is_being_deleted(&pod))
        {
            return None;
        }
        Some(attachment)
    }

    /// Carries out a plan: stores the history, reports events and the status, and starts the steps. Returns when to
    /// sync again. `object` is `None` if the pod no longer exists.
    fn execute(&self, worker: &Arc<PodWorker>, object: Option<&Pod>, plan: Plan) -> Next {
        self.kubelet.pods.readiness.update(&worker.uid, object, plan.history.last_status.as_ref().map(PodStatus::of));

        let status_delay = worker.status_delay(plan.status.as_ref().map(PodStatus::of));
        if let Err(error) = worker.store_history(&self.kubelet, plan.history, plan.persist) {
            warn!(pod = %worker.uid, %error, "cannot write the pod checkpoint; retrying at the next change");
        }

        if let Some(object) = object {
            self.record_events(object, plan.events);
            if status_delay.is_none()
                && let Some(status) = plan.status
            {
                worker.clone().write_status(self.kubelet.clone(), object, status.into());
            }
        }

        for sequence in plan.sequences {
            worker.clone().start(self.kubelet.clone(), sequence);
        }

        if plan.finished && worker.is_idle() {
            // Until the pod is gone from the API, its history records that the cleanup is complete.
            if object.is_none() {
                self.forget(&worker.uid);
            }
            return Next::Done;
        }

        let delays = [plan.wake_at.map(until), status_delay];
        match delays.into_iter().flatten().min() {
            Some(delay) => Next::After(delay.max(MIN_SYNC_DELAY)),
            None => Next::Done,
        }
    }

    fn record_events(&self, pod: &Pod, events: Vec<PodEvent>) {
        let namespace = pod.metadata().namespace();
        let name = pod.metadata().name();

        for event in events {
            debug!(namespace, name, reason = event.reason, message = event.message, "event");
            self.kubelet.recorder.pod(pod, event);
        }
    }

    /// Drops the state of a pod that is cleaned up and gone from the API.
    fn forget(&self, uid: &str) {
        self.kubelet.pods.references.release(uid);
        self.kubelet.volumes.certificates.release(uid);
        self.kubelet.pods.manager.forget(uid);
        if let Err(error) = checkpoint::remove(&self.kubelet.pod_dir(uid)) {
            warn!(pod = %uid, %error, "cannot remove the pod directory");
        }
        self.kubelet.counters.probes.lock().remove(uid);
        self.workers.lock().remove(uid);

        // A static pod's manifest may have come back during the cleanup.
        if self.kubelet.pod(uid).is_some() {
            self.kubelet.pods.queue.wake(uid);
        }
    }
}

/// Returns the current time, and adjusts the pod's timers to the clock's steps.
fn follow_clock(history: &mut PodHistory) -> Timestamp {
    let timeline = clock::timeline();
    let steady_since = timeline.ago(timeline.steady_for());

    history.active_since = history.first_seen.map(|seen| timeline.rebase(seen).unwrap_or(steady_since));
    history.follow_clock(timeline.now(), timeline.shift());
    timeline.now()
}

/// Returns the time until `at`, or zero if it has passed.
fn until(at: Timestamp) -> Duration {
    Duration::try_from(at.duration_since(clock::now())).unwrap_or(Duration::ZERO)
}

impl Work for Kubelet {
    type Key = Uid;

    fn run(&self, uid: Uid) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync_pod(uid))
    }
}

#[cfg(test)]
mod tests;
