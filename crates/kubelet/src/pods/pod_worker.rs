//! The pod worker: the in-memory state of one pod on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::kinds::pod::POD;
use api::meta;
use api_common::ApiError;
use api_common::client::PatchType;
use api_json::{Value, json};
use api_views::{Pod, PodStatus};
use container_runtime::PodRef;
use kubelet_core::observed::{Network, Token, Volumes};
use kubelet_core::probe::is_unchanged_success;
use kubelet_core::resize::{self, AdmittedPod};
use kubelet_core::{Observed, PodHistory, SequenceKey, StepResult};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tracing::{Instrument, debug, warn};

use crate::Uid;
use crate::context::KubeletContext;
use crate::pods::checkpoint;
use crate::pods::removed_pods::LastSeen;
use crate::volumes::gate::VolumeUser;

/// Maximum results queued for the next plan, far more than a pod has sequences.
const RESULTS_MAX: usize = 1024;

/// How long a `Pending` status is delayed. Most pods are running by then, which saves the intermediate writes.
const STATUS_BATCH_DELAY: Duration = Duration::from_millis(200);

/// The retry delay after a status conflict, while the newer object arrives.
const STATUS_PAUSE: Duration = Duration::from_millis(250);

/// The retry delay after a status write fails because no voter accepted it.
const STATUS_OUTAGE_PAUSE: Duration = Duration::from_secs(5);

/// The state of one pod. Dropping it cancels the pod's step sequences.
#[derive(Debug)]
pub struct PodWorker {
    /// The pod's UID.
    pub uid: Uid,
    pub(crate) inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
pub(crate) struct Inner {
    pub(crate) pod: PodRef,
    pub(crate) history: PodHistory,
    pub(crate) results: Vec<StepResult>,
    pub(crate) sequences: BTreeMap<SequenceKey, RunningSequence>,
    pub(crate) sequences_started: u64,
    /// The number of plans started.
    pub(crate) plans: u64,
    /// The sequences that have finished since the latest plan began, which still took them to be in flight.
    pub(crate) finished_since_plan: BTreeSet<SequenceKey>,
    /// The last version of the pod that was planned.
    pub(crate) last_seen: Option<LastSeen>,
    pub(crate) network: Option<Network>,
    pub(crate) volumes: Volumes,
    /// The built-in local volumes, as of the latest plan.
    pub(crate) volume_user: Option<VolumeUser>,
    pub(crate) tokens: BTreeMap<String, Token>,
    /// The response to the latest status write, which may be newer than the informer's object.
    written: Option<Arc<Value>>,
    writing: bool,
    /// When the status first had changes that are not yet written.
    unwritten_since: Option<Instant>,
}

/// The worker's state at the start of a plan.
#[derive(Debug)]
pub(crate) struct PlanState {
    pub(crate) history: PodHistory,
    /// The step results that no plan has seen.
    pub(crate) results: Vec<StepResult>,
    pub(crate) in_flight: BTreeSet<SequenceKey>,
}

/// A step sequence in flight.
#[derive(Debug)]
pub(crate) struct RunningSequence {
    pub(crate) number: u64,
    /// The plan that started it.
    pub(crate) plan: u64,
    pub(crate) deadline: Option<jiff::Timestamp>,
    /// Whether it is sleeping until its next repetition.
    pub(crate) sleeping: bool,
    pub(crate) task: AbortHandle,
}

impl Drop for RunningSequence {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl PodWorker {
    /// Loads a pod's checkpointed state, or starts with an empty one.
    pub fn load(uid: &str, kubelet: &KubeletContext) -> Self {
        let history = checkpoint::load(&kubelet.pod_dir(uid));
        let tokens = crate::volumes::tokens::load(&kubelet.pod_dir(uid));
        let pod = kubelet.runtime.cache.pods().into_iter().find(|pod| pod.uid == uid).unwrap_or_default();

        let inner = Inner { history, tokens, pod, ..Inner::default() };
        Self { uid: uid.to_owned(), inner: Mutex::new(inner) }
    }

    /// Records the pod's namespace and name.
    pub fn set_pod_ref(&self, object: &Pod) {
        let metadata = object.metadata();
        let pod = PodRef {
            uid: self.uid.clone(),
            namespace: metadata.namespace().to_owned(),
            name: metadata.name().to_owned(),
        };
        self.inner.lock().pod = pod;
    }

    /// Returns the pod's identity. The namespace and name are empty if they were never known.
    pub fn pod_ref(&self) -> PodRef {
        self.inner.lock().pod.clone()
    }

    /// Returns the pod with its allocated resources, or `None` if it has never been planned.
    pub fn admitted(&self, pod: Pod) -> Option<AdmittedPod> {
        let history = &self.inner.lock().history;
        history.first_seen.map(|_| AdmittedPod::new(pod, &history.allocated))
    }

    /// Makes an admitted resize visible to the admission of other pods. The current plan checkpoints it.
    pub fn allocate(&self, pod: &Pod) {
        self.inner.lock().history.allocated = resize::allocation_of(pod);
    }

    /// Returns whether no step sequence is in flight.
    pub fn is_idle(&self) -> bool {
        self.inner.lock().sequences.is_empty()
    }

    /// Returns the newer of the informer's object and the response to the last status write.
    pub fn newest(&self, cached: Option<Arc<Value>>) -> Option<Arc<Value>> {
        let cached = cached?;

        let mut inner = self.inner.lock();
        if inner.written.as_ref().is_some_and(|written| revision(written) <= revision(&cached)) {
            inner.written = None;
        }

        Some(inner.written.clone().unwrap_or(cached))
    }

    /// Starts a plan. Sleeping sequences are cancelled, because the new plan schedules them again.
    pub(crate) fn begin_plan(&self) -> PlanState {
        let mut inner = self.inner.lock();
        let results = std::mem::take(&mut inner.results);
        inner.plans += 1;
        inner.finished_since_plan.clear();
        inner.sequences.retain(|_, running| !running.sleeping);

        PlanState { history: inner.history.clone(), results, in_flight: inner.sequences.keys().cloned().collect() }
    }

    /// Adds the state that only this process knows.
    pub fn observe(&self, observed: &mut Observed) {
        let inner = self.inner.lock();
        observed.network.clone_from(&inner.network);
        observed.volumes.clone_from(&inner.volumes);
        observed.tokens.clone_from(&inner.tokens);
    }

    /// Stores a plan's history, on disk if `persist` is set.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn store_history(&self, kubelet: &KubeletContext, history: PodHistory, persist: bool) -> io::Result<()> {
        let saved = if persist { checkpoint::save(&kubelet.pod_dir(&self.uid), &history) } else { Ok(()) };
        self.inner.lock().history = history;
        saved
    }

    /// Queues a step result for the next plan, even if the rest of its sequence is preempted. Returns whether it
    /// requires a new plan.
    pub(crate) fn push_result(&self, result: StepResult) -> bool {
        let inner = &mut *self.inner.lock();
        let is_change = !is_unchanged_success(&inner.history, &result);
        if !is_change {
            // A probe can succeed many times between two plans, and only its latest result matters.
            inner.results.retain(|earlier| earlier.step != result.step);
        }

        if inner.results.len() < RESULTS_MAX {
            inner.results.push(result);
        }
        is_change
    }

    /// Marks a sequence as sleeping until its next repetition. Returns false if a newer plan exists.
    pub(crate) fn suspend(&self, key: &SequenceKey, number: u64) -> bool {
        let inner = &mut *self.inner.lock();
        let Some(running) = inner.sequences.get_mut(key) else { return false };
        if running.number != number || running.plan != inner.plans {
            return false;
        }

        running.sleeping = true;
        true
    }

    /// Marks a sleeping sequence as running again. Returns false if it was cancelled.
    pub(crate) fn resume(&self, key: &SequenceKey, number: u64) -> bool {
        let inner = &mut *self.inner.lock();
        let Some(running) = inner.sequences.get_mut(key) else { return false };
        if running.number != number {
            return false;
        }

        running.sleeping = false;
        true
    }

    /// Removes a finished sequence. Returns whether the pod needs an immediate sync.
    pub(crate) fn finish(&self, key: &SequenceKey, number: u64, needs_sync: bool) -> bool {
        let inner = &mut *self.inner.lock();
        let running = inner.sequences.get(key).filter(|running| running.number == number);

        // Only the plan that started the sequence is known to have scheduled the next wake-up.
        let is_newest = running.is_some_and(|running| running.plan == inner.plans);
        if running.is_some() {
            inner.sequences.remove(key);
            inner.finished_since_plan.insert(key.clone());
        }

        needs_sync || !is_newest
    }

    /// Returns how long to delay a status write in order to batch it with imminent changes.
    pub fn status_delay(&self, status: Option<&PodStatus>) -> Option<Duration> {
        let inner = &mut *self.inner.lock();
        let is_starting = status.is_some_and(|status| status.phase() == "Pending");
        let since = *inner.unwritten_since.get_or_insert_with(Instant::now);
        let remaining = STATUS_BATCH_DELAY.saturating_sub(since.elapsed());
        if is_starting && !remaining.is_zero() {
            return Some(remaining);
        }

        inner.unwritten_since = None;
        None
    }

    /// Writes a status unless a write is in progress. The end of a write triggers another sync.
    pub fn write_status(self: Arc<Self>, kubelet: Arc<KubeletContext>, object: &Pod, status: PodStatus) {
        // A static pod without a mirror pod is synced again when the mirror appears.
        let Some(version) = kubelet.pods.manager.api_identity(object) else { return };

        let was_writing = std::mem::replace(&mut self.inner.lock().writing, true);
        if was_writing {
            return;
        }

        let namespace = object.metadata().namespace().to_owned();
        let name = object.metadata().name().to_owned();
        let patch = json!([
            { "op": "test", "path": "/metadata/uid", "value": version.uid },
            { "op": "test", "path": "/metadata/resourceVersion", "value": version.resource_version },
            { "op": "add", "path": "/status", "value": status },
        ]);

        let write = async move {
            let pause = match kubelet.api.patch(&POD, &namespace, &name, "status", &patch, PatchType::JsonPatch).await {
                Ok(written) => {
                    self.inner.lock().written = kubelet.pods.manager.resolve_mirror(written.into());
                    Duration::ZERO
                }
                Err(error) => on_status_error(&namespace, &name, &error),
            };
            tokio::time::sleep(pause).await;

            self.inner.lock().writing = false;
            kubelet.pods.queue.wake(&self.uid);
        };
        tokio::spawn(write.in_current_span());
    }
}

/// Logs a failed status write, and returns the delay before the next.
fn on_status_error(namespace: &str, name: &str, error: &ApiError) -> Duration {
    debug!(namespace, name, %error, code = error.code(), "cannot write the pod status");

    match error.code() {
        // The pod is gone. The informer will report it.
        404 => STATUS_PAUSE,
        // The pod changed meanwhile. Plan again with the newer object.
        409 | 422 => STATUS_PAUSE,
        429 | 500.. => STATUS_OUTAGE_PAUSE,
        _ => {
            warn!(namespace, name, %error, "the API server rejected the pod status");
            STATUS_OUTAGE_PAUSE
        }
    }
}

fn revision(object: &Value) -> u64 {
    meta::resource_version(object).parse().unwrap_or(0)
}
