//! The eviction manager. It evicts pods that exceed their ephemeral storage limits, and relieves node pressure.
//!
//! `EvictionManager` is a singleton [`Work`] that takes the measurements. The `eviction` module of `kubelet-core`
//! selects the pods.
//!
//! See <https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/#local-ephemeral-storage>.

mod cleanup;
mod pressure;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api_views::Pod;
use container_runtime::ContainerRuntime;
use futures::future::BoxFuture;
use kubelet_core::eviction::{self, Candidate, Eviction, Input, Measurements};
use kubelet_core::stats::LifecycleCounters;
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::time::Instant;
use tracing::debug;

use self::pressure::PressureState;
use crate::Uid;
use crate::context::KubeletPaths;
use crate::events::Recorder;
use crate::images::active_pulls::ActivePulls;
use crate::images::image_gc::{self, ImageGc};
use crate::logs::log_archive::LogArchive;
use crate::network::NetworkHandle;
use crate::node::host_monitor::HostMonitor;
use crate::node::node_info::SharedNodeInfo;
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_queue::PodQueue;
use crate::resources::disk_usage::Unit;
use crate::runtime::runtime_cache::RuntimeCache;

/// The monitoring interval, as upstream.
const PERIOD: Duration = Duration::from_secs(10);

/// After a measurement, a pod is skipped for this multiple of its duration, so that one with millions of files cannot
/// keep the disk busy.
const COOLDOWN_FACTOR: u32 = 100;

/// The time for measuring pods, or for a clean-up. What is left waits for the next run.
const RUN_MAX: Duration = Duration::from_secs(30);

/// Returns the supervision rules for `EvictionManager`.
pub fn rules() -> Rules<()> {
    Rules { name: "evictor", deadline: Duration::from_secs(120), resync: Some((PERIOD, vec![()])) }
}

/// The pods that must be evicted. A pod's sync reads its entry, which stays until the pod has terminated.
pub type Evictions = Arc<Mutex<BTreeMap<Uid, Eviction>>>;

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) paths: KubeletPaths,
    pub(crate) node_info: SharedNodeInfo,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) cache: Arc<RuntimeCache>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) network: NetworkHandle,
    pub(crate) host: HostMonitor,
    pub(crate) evictions: Evictions,
    pub(crate) counters: Arc<Mutex<LifecycleCounters>>,
    pub(crate) queue: PodQueue,
    pub(crate) log_archive: LogArchive,
    pub(crate) pulls: Arc<ActivePulls>,
    pub(crate) recorder: Recorder,
    pub(crate) images: image_gc::Handles,
}

/// Measures pods and triggers evictions.
pub(crate) struct EvictionManager {
    handles: Handles,
    /// When each pod is next measured.
    due: Mutex<BTreeMap<Uid, Instant>>,
    images: ImageGc,
    state: Mutex<PressureState>,
}

impl EvictionManager {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { images: ImageGc::new(handles.images.clone()), handles, due: Mutex::default(), state: Mutex::default() }
    }

    /// Evicts pods that exceed their storage limits, then relieves node pressure. Returns when to run again.
    async fn refresh(&self) -> Result<Next, Error> {
        let Handles { cache, network, pods, host, .. } = &self.handles;
        if !network.is_open() || !pods.is_loaded() {
            return Ok(Next::Done);
        }

        // Nothing can be freed without the runtime, but a full disk may be why it is down.
        if cache.outage().is_some() {
            let info = host.info().await;
            for shortage in info.eviction_thresholds.shortages(&info) {
                host.report_pressure(shortage.signal);
            }
        }
        if !cache.is_known() {
            return Ok(Next::Done);
        }

        let running = pods.running();
        self.forget_terminated(&running);
        self.enforce_storage_limits(&running).await;
        Ok(self.relieve_pressure().await)
    }

    fn forget_terminated(&self, running: &[Pod]) {
        let is_running = |uid: &Uid| running.iter().any(|pod| pod.metadata().uid() == *uid);

        self.handles.evictions.lock().retain(|uid, _| is_running(uid));
        self.due.lock().retain(|uid, _| is_running(uid));
    }

    /// Evicts the pods that exceed their ephemeral storage limits.
    async fn enforce_storage_limits(&self, running: &[Pod]) {
        let run_started = Instant::now();
        let mut measured = Vec::new();

        for (pod, required) in self.due_measurements(running) {
            if run_started.elapsed() > RUN_MAX {
                break;
            }

            let started = Instant::now();
            match self.disk_usage(pod, &required, Unit::Bytes).await {
                Ok(disk) => measured.push((pod, disk)),
                // The pod is retried later and must not block the others.
                Err(error) => debug!(pod = pod.metadata().name(), %error, "cannot measure the pod's disk usage"),
            }

            let due_at = Instant::now() + started.elapsed() * COOLDOWN_FACTOR;
            self.due.lock().insert(pod.metadata().uid().to_owned(), due_at);
        }

        let candidates: Vec<_> = measured.iter().map(|(pod, disk)| Candidate { pod, usage: &disk.usage }).collect();
        let dedicated_image_fs = measured.iter().any(|(_, disk)| disk.dedicated_image_fs);
        for eviction in eviction::plan(&Input { pods: &candidates, dedicated_image_fs }) {
            self.evict(eviction);
        }
    }

    /// Returns the running pods with limits that are due, with what to measure, longest overdue first.
    fn due_measurements<'a>(&self, running: &'a [Pod]) -> Vec<(&'a Pod, Measurements)> {
        let due = self.due.lock();
        let due_at = |pod: &Pod| due.get(pod.metadata().uid()).copied();
        let now = Instant::now();

        let mut measurements = Vec::new();
        for pod in running {
            let required = eviction::required_measurements(pod);
            let has_limits = required != Measurements::default();
            if has_limits && due_at(pod).is_none_or(|at| at <= now) {
                measurements.push((pod, required));
            }
        }

        measurements.sort_by_key(|(pod, _)| due_at(pod));
        measurements
    }
}

impl Work for EvictionManager {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}
