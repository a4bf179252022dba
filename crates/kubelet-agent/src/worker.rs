//! What is held of one pod while it is on this node. Main type: [`PodWorker`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::kinds::pod::POD;
use api::meta;
use api_common::client::PatchType;
use kubelet::model::Pod;
use kubelet::observed::{Network, Token, Volumes};
use kubelet::probe::is_as_before;
use kubelet::{History, LaneKey, Observed, StepResult};
use parking_lot::Mutex;
use runtime::PodRef;
use serde_json::{Value, json};
use tokio::task::AbortHandle;
use tracing::{debug, warn};

use super::context::KubeletContext;
use super::{Uid, history};

/// Results that wait for the next plan; a pod has far fewer lanes.
const RESULTS_MAX: usize = 1024;

/// The status of a pod that is only being started waits so long: most are running by then, and nobody needs to hear of what came before.
const GATHER: Duration = Duration::from_millis(200);

/// Wait before a status that was refused is looked at again: the newer object is on its way.
const STATUS_PAUSE: Duration = Duration::from_millis(250);

/// Wait before a status that no voter took is written again.
const STATUS_OUTAGE_PAUSE: Duration = Duration::from_secs(5);

/// What is held of one pod. Dropping it ends its lanes.
#[derive(Debug)]
pub struct PodWorker {
    /// Whose.
    pub uid: Uid,
    pub(super) inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
pub(super) struct Inner {
    pub(super) pod: PodRef,
    pub(super) history: History,
    pub(super) results: Vec<StepResult>,
    pub(super) lanes: BTreeMap<LaneKey, Running>,
    pub(super) lanes_started: u64,
    /// Plans begun.
    pub(super) plans: u64,
    pub(super) network: Option<Network>,
    pub(super) volumes: Volumes,
    pub(super) tokens: BTreeMap<String, Token>,
    /// What was read last, and of what: plans are made far more often than the object changes.
    read: Option<(Arc<Value>, Arc<Pod>)>,
    /// The pod as the newest status write left it, which the informer may not have yet.
    written: Option<Arc<Value>>,
    writing: bool,
    /// Since when the API has been told less than is known.
    untold: Option<Instant>,
}

/// A lane under way.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) number: u64,
    /// The plan that wanted it.
    pub(super) plan: u64,
    pub(super) deadline: Option<jiff::Timestamp>,
    /// It waits until it is to be carried out again.
    pub(super) rests: bool,
    pub(super) task: AbortHandle,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl PodWorker {
    /// As it was when this node last ran, or new.
    pub fn load(uid: &str, kubelet: &KubeletContext) -> Self {
        let history = history::load(&kubelet.pod_dir(uid));
        let tokens = super::volumes::tokens::load(&kubelet.pod_dir(uid));
        let pod = kubelet.cache.pods().into_iter().find(|pod| pod.uid == uid).unwrap_or_default();
        let inner = Inner { history, tokens, pod, ..Inner::default() };
        Self { uid: uid.to_owned(), inner: Mutex::new(inner) }
    }

    /// The pod that an object describes; notes whose it is.
    ///
    /// # Errors
    /// Where it describes none.
    pub fn read(&self, object: &Arc<Value>) -> Result<Arc<Pod>, serde_json::Error> {
        if let Some((of, pod)) = &self.inner.lock().read
            && Arc::ptr_eq(of, object)
        {
            return Ok(pod.clone());
        }
        let pod = Arc::new(Pod::read(object)?);
        self.see(object);
        self.inner.lock().read = Some((object.clone(), pod.clone()));
        Ok(pod)
    }

    /// Notes whose it is.
    fn see(&self, object: &Value) {
        let name = |text: &str| text.to_owned();
        let pod =
            PodRef { uid: self.uid.clone(), namespace: name(meta::namespace(object)), name: name(meta::name(object)) };
        self.inner.lock().pod = pod;
    }

    /// Whose it is; namespace and name are empty where they were never known.
    pub fn pod_ref(&self) -> PodRef {
        self.inner.lock().pod.clone()
    }

    /// Whether it was planned for before.
    pub fn is_seen(&self) -> bool {
        self.inner.lock().history.first_seen.is_some()
    }

    /// Whether no lane is under way.
    pub fn is_idle(&self) -> bool {
        self.inner.lock().lanes.is_empty()
    }

    /// The newer of the informer's object and what our own last status write answered.
    pub fn newest(&self, mirrored: Option<Arc<Value>>) -> Option<Arc<Value>> {
        let mirrored = mirrored?;
        let mut inner = self.inner.lock();
        if inner.written.as_ref().is_some_and(|written| revision(written) <= revision(&mirrored)) {
            inner.written = None;
        }
        Some(inner.written.clone().unwrap_or(mirrored))
    }

    /// History, results that no plan has seen, lanes under way. Those that rest end: the plan that asks decides anew.
    pub fn memory(&self) -> (History, Vec<StepResult>, BTreeSet<LaneKey>) {
        let mut inner = self.inner.lock();
        let results = std::mem::take(&mut inner.results);
        inner.plans += 1;
        inner.lanes.retain(|_, running| !running.rests);
        (inner.history.clone(), results, inner.lanes.keys().cloned().collect())
    }

    /// Adds what only this process knows.
    pub fn observe(&self, observed: &mut Observed) {
        let inner = self.inner.lock();
        observed.network.clone_from(&inner.network);
        observed.volumes = inner.volumes;
        observed.tokens.clone_from(&inner.tokens);
    }

    /// Keeps a plan's history.
    ///
    /// # Errors
    /// What the disk says.
    pub fn remember(&self, kubelet: &KubeletContext, history: History, persist: bool) -> io::Result<()> {
        let saved = if persist { history::save(&kubelet.pod_dir(&self.uid), &history) } else { Ok(()) };
        self.inner.lock().history = history;
        saved
    }

    /// Takes what came of a step: the next plan tells of it, also where the rest of its lane is displaced. Says whether anything
    /// else follows from it.
    pub(super) fn note(&self, result: StepResult) -> bool {
        let inner = &mut *self.inner.lock();
        let is_news = !is_as_before(&inner.history, &result);
        if !is_news {
            inner.results.retain(|before| before.step != result.step);
        }
        if inner.results.len() < RESULTS_MAX {
            inner.results.push(result);
        }
        is_news
    }

    /// A lane is to be carried out again later. Tells whether it may wait for that: not where there is a newer plan.
    pub(super) fn rest(&self, key: &LaneKey, number: u64) -> bool {
        let inner = &mut *self.inner.lock();
        let running =
            inner.lanes.get_mut(key).filter(|running| running.number == number && running.plan == inner.plans);
        running.map(|running| running.rests = true).is_some()
    }

    /// Its time has come. Tells whether it is still wanted.
    pub(super) fn resume(&self, key: &LaneKey, number: u64) -> bool {
        let inner = &mut *self.inner.lock();
        let running = inner.lanes.get_mut(key).filter(|running| running.number == number);
        running.map(|running| running.rests = false).is_some()
    }

    /// A lane has ended. Tells whether that asks for a plan before the next that is due.
    pub(super) fn end(&self, key: &LaneKey, number: u64, brought_news: bool) -> bool {
        let inner = &mut *self.inner.lock();
        let running = inner.lanes.get(key).filter(|running| running.number == number);
        // Only the plan that wanted it is known to have woken the pod for what comes after it.
        let is_newest = running.is_some_and(|running| running.plan == inner.plans);
        if running.is_some() {
            inner.lanes.remove(key);
        }
        brought_news || !is_newest
    }

    /// How long a status waits for what is known soon.
    pub fn hold(&self, status: Option<&Value>) -> Option<Duration> {
        let inner = &mut *self.inner.lock();
        let is_starting = status.is_some_and(|status| status["phase"] == "Pending");
        let since = *inner.untold.get_or_insert_with(Instant::now);
        let left = GATHER.saturating_sub(since.elapsed());
        if is_starting && !left.is_zero() {
            return Some(left);
        }
        inner.untold = None;
        None
    }

    /// Writes a status, unless one is being written: its end refreshes the pod.
    pub fn write_status(self: Arc<Self>, kubelet: Arc<KubeletContext>, object: &Value, status: Value) {
        // One that is shown at the API soon is planned again then.
        let Some((uid, revision)) = kubelet.pods.at_api(object) else { return };
        if std::mem::replace(&mut self.inner.lock().writing, true) {
            return;
        }
        let patch = json!([
            { "op": "test", "path": "/metadata/uid", "value": uid },
            { "op": "test", "path": "/metadata/resourceVersion", "value": revision },
            { "op": "add", "path": "/status", "value": status },
        ]);
        let (namespace, name) = (meta::namespace(object).to_owned(), meta::name(object).to_owned());
        tokio::spawn(async move {
            let told = kubelet.api.patch(&POD, &namespace, &name, "status", &patch, PatchType::JsonPatch).await;
            let pause = match told {
                Ok(written) => {
                    self.inner.lock().written = kubelet.pods.seen(written);
                    Duration::ZERO
                }
                Err(error) => {
                    debug!(namespace, name, %error, code = error.code(), "status not written");
                    match error.code() {
                        // It is gone: the informer tells.
                        404 => STATUS_PAUSE,
                        // It changed meanwhile: planned again on the newer one.
                        409 | 422 => STATUS_PAUSE,
                        code if code < 500 && code != 429 => {
                            warn!(namespace, name, %error, "status refused");
                            STATUS_OUTAGE_PAUSE
                        }
                        _ => STATUS_OUTAGE_PAUSE,
                    }
                }
            };
            tokio::time::sleep(pause).await;
            self.inner.lock().writing = false;
            kubelet.wake(&self.uid);
        });
    }
}

fn revision(object: &Value) -> u64 {
    meta::resource_version(object).parse().unwrap_or(0)
}
