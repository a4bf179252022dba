//! The kubelet: runs the pods that are bound to this node.
//!
//! [`Kubelet`] is a [`Work`] keyed by pod UID. `kubelet-core` decides a pod's next steps; this crate observes the node,
//! executes the steps and reports the results. A sync only observes, plans and starts tasks. It does nothing slow, so
//! no pod waits for another. Step sequences, status writes and Events run as separate tasks, and each finished sequence
//! triggers another sync of its pod.
//!
//! Follows the kubelet of Kubernetes 1.36: <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::read::text;
use api::meta;
use futures::future::BoxFuture;
use jiff::Timestamp;
use kubelet::history::{History, Verdict};
use kubelet::model::Pod;
use kubelet::observed::{NodeFacts, References};
use kubelet::resize::{self, Pending};
use kubelet::{Input, Observed, Outcome, Plan, node, pod};
use parking_lot::Mutex;
use serde_json::Value;
use tracing::{debug, warn};

use supervisor::{Error, Next, Rules, Work};
use worker::PodWorker;

pub mod accountant;
pub mod cache;
pub mod checks;
pub mod claims;
pub mod cleanup;
pub mod collected;
pub mod context;
pub mod csi;
pub mod devices;
pub mod disk_usage;
pub mod end;
pub mod events;
pub mod evictor;
pub mod feed;
pub mod files;
pub mod grpc;
pub mod history;
pub mod host_facts;
pub mod images;
pub mod kept_logs;
pub mod lanes;
pub mod network;
pub mod node_object;
pub mod plugins;
pub mod pod_resources;
pub mod pods;
pub mod profiles;
pub mod providers;
pub mod pulled;
pub mod references;
pub mod shutdown;
pub mod start;
pub mod steps;
pub mod store;
pub mod users;
pub mod volumes;
pub mod worker;

pub use context::{KubeletContext, Membership};
pub use start::{Running, Setup, start};

/// A pod's `metadata.uid`.
pub type Uid = String;

/// The deadline of a sync, which only observes, plans and starts tasks.
const DEADLINE: Duration = Duration::from_secs(60);

/// Minimum delay of a timed sync, so that a plan with an immediate wake-up cannot spin.
const SOONEST: Duration = Duration::from_millis(10);

/// Supervision rules for [`Kubelet`]. The event feed handles resyncs.
pub const RULES: Rules<Uid> = Rules { name: "kubelet", deadline: DEADLINE, resync: None };

/// Syncs the pods of this node. Dropping it cancels the steps in flight, but containers keep running.
#[derive(Debug)]
pub struct Kubelet {
    kubelet: Arc<KubeletContext>,
    workers: Mutex<BTreeMap<Uid, Arc<PodWorker>>>,
}

impl Kubelet {
    /// Creates the kubelet.
    pub fn new(kubelet: Arc<KubeletContext>) -> Self {
        Self { kubelet, workers: Mutex::default() }
    }

    async fn refresh(&self, uid: Uid) -> Result<Next, Error> {
        // Planning needs the runtime's state and the network. Each triggers a sync of all pods when it becomes ready.
        if !self.kubelet.is_ready() {
            return Ok(Next::Done);
        }
        let worker = self.worker(&uid);
        let object = worker.newest(self.kubelet.pod(&uid));
        let plan = match &object {
            Some(object) => self.plan(&worker, object).await?,
            // A missing pod is an orphan only once the pod list has synced.
            None if !self.kubelet.knows_pods() => return Ok(Next::Done),
            None => self.plan_orphan(&worker),
        };
        let next = self.carry_out(&worker, object.as_deref(), plan);
        self.kubelet.planned.notify_waiters();
        Ok(next)
    }

    fn worker(&self, uid: &Uid) -> Arc<PodWorker> {
        let mut workers = self.workers.lock();
        workers.entry(uid.clone()).or_insert_with(|| Arc::new(PodWorker::load(uid, &self.kubelet))).clone()
    }

    async fn plan(&self, worker: &Arc<PodWorker>, object: &Arc<Value>) -> Result<Plan, Error> {
        let mut pod = worker.read(object)?;
        let references = self.kubelet.references.of(&pod);
        let observed = self.observe(worker, Some((&pod, &references))).await;
        let facts = self.kubelet.facts();
        let now = clock::now();
        let (history, results, in_flight) = worker.memory();
        let refused = match history.first_seen {
            None => self.admit(&pod, &facts).await.err(),
            Some(_) => self.kubelet.csi.refusal(&worker.uid),
        };
        let pending = self.resize(&mut pod, &history);
        let evicted = self.kubelet.evictions.lock().get(&worker.uid).cloned();
        let input = Input {
            pod: &pod,
            observed: &observed,
            history: &history,
            results: &results,
            in_flight: &in_flight,
            references: &references,
            node: &facts,
            refused: refused.as_ref(),
            pending: pending.as_ref(),
            evicted: evicted.as_ref(),
            now,
        };
        Ok(pod::plan(&input))
    }

    fn plan_orphan(&self, worker: &Arc<PodWorker>) -> Plan {
        let observed = self.observe_now(worker);
        let (history, results, in_flight) = worker.memory();
        for result in &results {
            // There is no Pod object to record an Event for.
            if let Outcome::Failed { message } = &result.outcome {
                warn!(pod = worker.uid, message, "cannot clean up an orphaned pod yet");
            }
        }
        pod::plan_orphan(&observed, &history, &results, &in_flight, clock::now())
    }

    /// Runs admission for a pod that is seen for the first time.
    async fn admit(&self, pod: &Pod, facts: &NodeFacts) -> Result<(), Verdict> {
        if *self.kubelet.shutting_down.borrow() {
            return Err(node::closed());
        }
        node::sysctls::permit(pod, &facts.config.allowed_unsafe_sysctls)?;
        self.fits(pod)?;
        profiles::app_armor(pod).await
    }

    /// Admits a requested resize, or resets `pod` to its allocated resources.
    fn resize(&self, pod: &mut Arc<Pod>, history: &History) -> Option<Pending> {
        let node = self.kubelet.node.borrow().clone()?;
        if !resize::is_wanted(pod, history) {
            return None;
        }
        let others = self.others(pod);
        resize::consider(Arc::make_mut(pod), history, &others, &node)
    }

    /// Checks the pod against the node's capacity and constraints.
    fn fits(&self, pod: &Pod) -> Result<(), Verdict> {
        let node = self.kubelet.node.borrow().clone();
        node.map_or(Ok(()), |node| node::admit(pod, &self.others(pod), &node))
    }

    /// Returns the other active pods on this node, with their allocated resources.
    fn others(&self, pod: &Pod) -> Vec<Arc<Pod>> {
        let others = self.kubelet.pods.list();
        let others = others.iter().filter(|other| {
            meta::uid(other) != pod.metadata.uid && !["Succeeded", "Failed"].contains(&text(other, "/status/phase"))
        });
        let seen =
            others.filter(|other| self.workers.lock().get(meta::uid(other)).is_some_and(|worker| worker.is_seen()));
        seen.filter_map(|other| self.kubelet.pods.read(other).ok()).map(resize::as_given).collect()
    }

    async fn observe(&self, worker: &Arc<PodWorker>, pod: Option<(&Pod, &References)>) -> Observed {
        let mut observed = self.observe_now(worker);
        if let Some((pod, known)) = pod {
            let references = pod.all_containers().map(|(_, container)| container.image.clone());
            observed.images = self.kubelet.cache.images(references.collect()).await;
            self.kubelet.pulled.withhold(pod, known, &mut observed.images);
        }
        observed
    }

    fn observe_now(&self, worker: &Arc<PodWorker>) -> Observed {
        let mut observed = Observed::default();
        self.kubelet.cache.of(&worker.uid, &mut observed);
        worker.observe(&mut observed);
        self.kubelet.age_tokens(&mut observed);
        self.kubelet.devices.observe(&mut observed);
        observed.has_devices = self.kubelet.claims.has(&worker.uid);
        if observed.network.is_none() {
            observed.network = self.kubelet.attachment(&worker.uid);
        }
        observed
    }

    fn carry_out(&self, worker: &Arc<PodWorker>, object: Option<&Value>, plan: Plan) -> Next {
        let finished = plan.finished;
        let held = worker.hold(plan.status.as_ref());
        if let Err(error) = worker.remember(&self.kubelet, plan.history, plan.persist) {
            warn!(pod = %worker.uid, %error, "cannot write the pod checkpoint; retrying at the next change");
        }
        if let Some(object) = object {
            let pod = worker.pod_ref();
            for event in plan.events {
                debug!(
                    namespace = pod.namespace,
                    name = pod.name,
                    reason = event.reason,
                    message = event.message,
                    "event"
                );
                self.kubelet.recorder.pod(object, event);
            }
            if let Some(status) = plan.status.filter(|_| held.is_none()) {
                worker.clone().write_status(self.kubelet.clone(), object, status);
            }
        }
        for lane in plan.lanes {
            worker.clone().start(self.kubelet.clone(), lane);
        }
        if finished && worker.is_idle() {
            self.forget(worker, object.is_none());
            return Next::Done;
        }
        match plan.wake_at.map(until).into_iter().chain(held).min() {
            Some(pause) => Next::After(pause.max(SOONEST)),
            None => Next::Done,
        }
    }

    /// Drops the state of a finished pod once it is gone from the API. Until then, the history records that cleanup is
    /// complete.
    fn forget(&self, worker: &Arc<PodWorker>, gone: bool) {
        if gone {
            self.kubelet.references.release(&worker.uid);
            if let Err(error) = history::remove(&self.kubelet.pod_dir(&worker.uid)) {
                warn!(pod = %worker.uid, %error, "cannot remove the pod directory");
            }
            self.workers.lock().remove(&worker.uid);
        }
    }
}

/// Returns the time until `at`, or zero if it has passed.
fn until(at: Timestamp) -> Duration {
    Duration::try_from(at.duration_since(clock::now())).unwrap_or(Duration::ZERO)
}

impl Work for Kubelet {
    type Key = Uid;

    fn run(&self, uid: Uid) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh(uid))
    }
}

#[cfg(test)]
mod tests;
