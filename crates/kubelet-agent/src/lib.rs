//! Runs the pods that are bound to this node. Main type: [`Kubelet`], a [`Work`] whose key is a pod's uid.
//!
//! What comes next for a pod is decided by [`kubelet::pod::plan`]; here it is looked at, carried out and told. A run only
//! looks, plans and starts: nothing that takes time happens in it, so that no pod waits for another. Lanes of steps are
//! tasks ([`lanes`]), statuses and events are written beside them, and each end refreshes its pod.
//! Spec: the kubelet of Kubernetes 1.36, <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>.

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

/// A run only looks, plans and starts.
const DEADLINE: Duration = Duration::from_secs(60);

/// Soonest a pod is planned again by the clock: a plan that wants to be made again at once must not spin.
const SOONEST: Duration = Duration::from_millis(10);

/// How the host treats [`Kubelet`]. The resync is the feed's.
pub const RULES: Rules<Uid> = Rules { name: "kubelet", deadline: DEADLINE, resync: None };

/// See the file's head. Dropping it ends the lanes under way; what runs in containers goes on.
#[derive(Debug)]
pub struct Kubelet {
    kubelet: Arc<KubeletContext>,
    workers: Mutex<BTreeMap<Uid, Arc<PodWorker>>>,
}

impl Kubelet {
    /// Runs the pods of this machine.
    pub fn new(kubelet: Arc<KubeletContext>) -> Self {
        Self { kubelet, workers: Mutex::default() }
    }

    async fn refresh(&self, uid: Uid) -> Result<Next, Error> {
        // Without a listing or a network nothing can be compared; both refresh all pods once they are there.
        if !self.kubelet.is_ready() {
            return Ok(Next::Done);
        }
        let worker = self.worker(&uid);
        let object = worker.newest(self.kubelet.pod(&uid));
        let plan = match &object {
            Some(object) => self.plan(&worker, object).await?,
            // Before all pods are known, one that is not there says nothing.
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
            // Nobody is left whose events could tell.
            if let Outcome::Failed { message } = &result.outcome {
                warn!(pod = worker.uid, message, "what is left of a pod cannot be taken away yet");
            }
        }
        pod::plan_orphan(&observed, &history, &results, &in_flight, clock::now())
    }

    /// Whether a pod may run here: asked when it is first seen.
    async fn admit(&self, pod: &Pod, facts: &NodeFacts) -> Result<(), Verdict> {
        if *self.kubelet.shutting_down.borrow() {
            return Err(node::closed());
        }
        node::sysctls::permit(pod, &facts.config.allowed_unsafe_sysctls)?;
        self.fits(pod)?;
        profiles::app_armor(pod).await
    }

    /// Leaves in a pod what it gets of what it wants.
    fn resize(&self, pod: &mut Arc<Pod>, history: &History) -> Option<Pending> {
        let node = self.kubelet.node.borrow().clone()?;
        if !resize::is_wanted(pod, history) {
            return None;
        }
        let others = self.others(pod);
        resize::consider(Arc::make_mut(pod), history, &others, &node)
    }

    /// Whether there is room for it, and nothing against it.
    fn fits(&self, pod: &Pod) -> Result<(), Verdict> {
        let node = self.kubelet.node.borrow().clone();
        node.map_or(Ok(()), |node| node::admit(pod, &self.others(pod), &node))
    }

    /// The other pods that run here, as they take room.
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
            warn!(pod = %worker.uid, %error, "history not written, next try with the next change");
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

    /// Nothing is left of it here. Its history goes once the API has it no longer: until then it tells that all is done.
    fn forget(&self, worker: &Arc<PodWorker>, gone: bool) {
        if gone {
            self.kubelet.references.release(&worker.uid);
            if let Err(error) = history::remove(&self.kubelet.pod_dir(&worker.uid)) {
                warn!(pod = %worker.uid, %error, "a pod's folder not removed");
            }
            self.workers.lock().remove(&worker.uid);
        }
    }
}

/// From now to a time; zero if it is past.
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
