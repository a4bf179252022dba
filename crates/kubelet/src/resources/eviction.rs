//! The eviction manager. It evicts pods that exceed their ephemeral storage limits, and relieves node pressure.
//!
//! `EvictionManager` is a singleton [`Work`] that takes the measurements. The `eviction` module of `kubelet-core`
//! selects the pods.
//!
//! See <https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/#local-ephemeral-storage>.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use container_runtime::log::log_path;
use container_runtime::{ContainerId, ContainerRuntime, PodRef};
use futures::future::BoxFuture;
use kubelet_core::Observed;
use kubelet_core::eviction::pressure::{self, PodUsage};
use kubelet_core::eviction::{self, Candidate, Eviction, Input, Measurements, Usage};
use kubelet_core::eviction_thresholds::{Shortage, Signal};
use kubelet_core::model::Pod;
use kubelet_core::resources::cgroup_parent;
use kubelet_core::stats::LifecycleCounters;
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::time::Instant;
use tracing::{debug, info};

use crate::Uid;
use crate::context::KubeletPaths;
use crate::images::image_gc::{self, ImageGc};
use crate::logs::log_archive::LogArchive;
use crate::network::NetworkHandle;
use crate::node::host_monitor::HostMonitor;
use crate::node::node_info::SharedNodeInfo;
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_queue::PodQueue;
use crate::resources::disk_usage::{Budget, measure};
use crate::runtime::runtime_cache::RuntimeCache;
use crate::volumes::mounts::blocking;

/// The monitoring interval, as upstream.
const PERIOD: Duration = Duration::from_secs(10);

/// After a measurement, a pod is skipped for this multiple of its duration, so that one with millions of files cannot
/// keep the disk busy.
const COOLDOWN_FACTOR: u32 = 100;

/// Pods that have not been measured after this long wait for the next run.
const RUN_MAX: Duration = Duration::from_secs(30);

/// Subdirectories of a pod's directory that are measured separately or are only mounts of others.
const EXCLUDED_DIRS: &[&str] = &["volumes", "volume-subpaths"];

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
    pub(crate) images: image_gc::Handles,
}

/// Measures pods and triggers evictions.
pub(crate) struct EvictionManager {
    handles: Handles,
    /// When each pod is next measured.
    due: Mutex<BTreeMap<Uid, Instant>>,
    images: ImageGc,
}

/// The directories that hold a pod's data.
struct PodPaths {
    pod: PathBuf,
    volumes: Vec<(String, PathBuf)>,
    containers: Vec<ContainerPaths>,
}

struct ContainerPaths {
    name: String,
    writable_layer: Option<PathBuf>,
    logs: PathBuf,
}

/// A pod's measured disk usage.
#[derive(Default)]
struct DiskUsage {
    usage: Usage,
    /// Whether its writable layers are on a different filesystem than its volumes.
    dedicated_image_fs: bool,
}

/// A pod's usage of one resource.
#[derive(Default)]
struct Load {
    total: i64,
    by_container: BTreeMap<String, i64>,
}

impl EvictionManager {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles, due: Mutex::default(), images: ImageGc::default() }
    }

    async fn refresh(&self) -> Result<Next, Error> {
        let Handles { cache, network, pods, .. } = &self.handles;
        let can_sync_pods = cache.is_known() && network.is_open() && pods.is_loaded();
        if !can_sync_pods {
            return Ok(Next::Done);
        }

        let running = pods.running();
        self.forget_terminated(&running);
        self.enforce_storage_limits(&running).await;
        self.reclaim().await?;
        Ok(Next::Done)
    }

    fn forget_terminated(&self, running: &[Arc<Pod>]) {
        let is_running = |uid: &Uid| running.iter().any(|pod| pod.metadata.uid == *uid);

        self.handles.evictions.lock().retain(|uid, _| is_running(uid));
        self.due.lock().retain(|uid, _| is_running(uid));
    }

    /// Evicts the pods that exceed their ephemeral storage limits.
    async fn enforce_storage_limits(&self, running: &[Arc<Pod>]) {
        let run_started = Instant::now();
        let mut measured = Vec::new();

        for (pod, required) in self.due_measurements(running) {
            if run_started.elapsed() > RUN_MAX {
                break;
            }

            let started = Instant::now();
            match self.disk_usage(pod, &required).await {
                Ok(disk) => measured.push((pod, disk)),
                // The pod is retried later and must not block the others.
                Err(error) => debug!(pod = pod.metadata.name, %error, "cannot measure the pod's disk usage"),
            }
            self.due.lock().insert(pod.metadata.uid.clone(), Instant::now() + started.elapsed() * COOLDOWN_FACTOR);
        }

        let candidates: Vec<_> = measured.iter().map(|(pod, disk)| Candidate { pod, usage: &disk.usage }).collect();
        let dedicated_image_fs = measured.iter().any(|(_, disk)| disk.dedicated_image_fs);
        for eviction in eviction::plan(&Input { pods: &candidates, dedicated_image_fs }) {
            self.evict(eviction);
        }
    }

    fn evict(&self, eviction: Eviction) {
        info!(pod = eviction.uid, message = eviction.message, "evicting pod");

        let uid = eviction.uid.clone();
        self.handles.evictions.lock().insert(uid.clone(), eviction);
        self.handles.queue.wake(&uid);
    }

    /// Relieves node pressure. Archived logs, unused images and deleted volumes are removed first, then pods are evicted
    /// one at a time.
    async fn reclaim(&self) -> Result<(), Error> {
        let host = self.handles.host.info().await;
        let Some(shortage) = host.eviction_thresholds.shortages(&host).into_iter().next() else {
            return self.images.collect(&self.handles.images, &host, false).await.map(drop);
        };

        if shortage.is_disk() && self.handles.log_archive.clear().await > 0 {
            return Ok(());
        }
        if shortage.is_disk() && self.images.collect(&self.handles.images, &host, true).await? > 0 {
            return Ok(());
        }
        if shortage.is_disk() && self.reclaim_deleted_volumes(&shortage).await {
            return Ok(());
        }

        if self.handles.evictions.lock().is_empty() {
            let loads = self.loads(&shortage).await;
            if let Some(eviction) = pressure::next(&shortage, &loads) {
                self.handles.counters.lock().count_eviction(shortage.signal_name());
                self.evict(eviction);
            }
        }

        Ok(())
    }

    /// Returns whether space was freed on the starved file system.
    async fn reclaim_deleted_volumes(&self, shortage: &Shortage) -> bool {
        let dir = match shortage.signal {
            Signal::ImageDisk | Signal::ImageInodes => self.handles.runtime.images_dir().await.ok().flatten(),
            _ => Some(self.handles.paths.pods.clone()),
        };
        let Some(dir) = dir else { return false };

        // A failure must not prevent the eviction.
        blocking(move || Ok(host_fs::reclaim::request(fs::File::open(dir)?, 0))).await.unwrap_or(false)
    }

    /// Returns each running pod's usage of the starved resource. A pod that cannot be measured counts as zero.
    async fn loads(&self, shortage: &Shortage) -> Vec<PodUsage> {
        let began = Instant::now();
        let mut loads = Vec::new();

        for pod in self.handles.pods.running() {
            let load = match shortage.signal {
                Signal::Memory => self.memory_load(&pod).await,
                // Process counts are not measured, so the pod with the lowest priority is evicted.
                Signal::Pids => Load::default(),
                _ if began.elapsed() > RUN_MAX => Load::default(),
                _ => self.disk_load(&pod).await,
            };
            loads.push(PodUsage { pod: Pod::clone(&pod), used: load.total, containers: load.by_container });
        }

        loads
    }

    async fn disk_load(&self, pod: &Pod) -> Load {
        let usage = self.disk_usage(pod, &eviction::all(pod)).await.unwrap_or_default().usage;

        let by_container = usage
            .containers
            .iter()
            .map(|(name, container)| (name.clone(), container.layer.saturating_add(container.logs)));
        Load { total: usage.bytes(), by_container: by_container.collect() }
    }

    async fn memory_load(&self, pod: &Pod) -> Load {
        let cgroup = cgroup_parent(&self.handles.node_info.get().cgroup_root, pod);
        let containers = self.latest_containers(&pod.metadata.uid);

        let cgroups = containers.values().map(|id| cgroup.join(id.as_str())).chain([cgroup.clone()]).collect();
        let used = self.handles.runtime.usage(cgroups).await.unwrap_or_default();
        let working_set = |cgroup: &Path| used.get(cgroup).map_or(0, |usage| usage.working_set);

        let by_container = containers.into_iter().map(|(name, id)| (name, working_set(&cgroup.join(id.as_str()))));
        Load { total: working_set(&cgroup), by_container: by_container.collect() }
    }

    /// Returns the IDs of a pod's latest containers, by name.
    fn latest_containers(&self, uid: &str) -> BTreeMap<String, ContainerId> {
        let mut observed = Observed::default();
        self.handles.cache.observe(uid, &mut observed);

        observed.containers.sort_by_key(|container| container.attempt);
        observed.containers.into_iter().map(|container| (container.name, container.id)).collect()
    }

    /// Returns the running pods with limits that are due, with what to measure, longest overdue first.
    fn due_measurements<'a>(&self, running: &'a [Arc<Pod>]) -> Vec<(&'a Pod, Measurements)> {
        let due = self.due.lock();
        let due_at = |pod: &Pod| due.get(&pod.metadata.uid).copied();
        let now = Instant::now();

        let mut measurements = Vec::new();
        for pod in running {
            let required = eviction::required_measurements(pod);
            let has_limits = required != Measurements::default();
            if has_limits && due_at(pod).is_none_or(|at| at <= now) {
                measurements.push((pod.as_ref(), required));
            }
        }

        measurements.sort_by_key(|(pod, _)| due_at(pod));
        measurements
    }

    async fn disk_usage(&self, pod: &Pod, required: &Measurements) -> Result<DiskUsage, Error> {
        let paths = self.pod_paths(pod, required).await?;
        Ok(blocking(move || measure_pod(&paths)).await?)
    }

    async fn pod_paths(&self, pod: &Pod, required: &Measurements) -> Result<PodPaths, Error> {
        let metadata = &pod.metadata;
        let dir = self.handles.paths.pods.join(&metadata.uid);
        let volumes = required.volumes.iter().map(|name| (name.clone(), dir.join("volumes").join(name)));

        let mut paths = PodPaths { volumes: volumes.collect(), pod: dir, containers: Vec::new() };
        if !required.containers {
            return Ok(paths);
        }

        let pod_ref =
            PodRef { uid: metadata.uid.clone(), namespace: metadata.namespace.clone(), name: metadata.name.clone() };
        for (name, id) in self.latest_containers(&metadata.uid) {
            let writable_layer = self.handles.runtime.writable_layer(&id).await?;
            let first_log = log_path(&self.handles.paths.logs, &pod_ref, &name, 0);
            let logs = first_log.parent().map(Path::to_owned).unwrap_or_default();
            paths.containers.push(ContainerPaths { name, writable_layer, logs });
        }

        Ok(paths)
    }
}

/// Measures a pod's directories. Blocking.
fn measure_pod(paths: &PodPaths) -> io::Result<DiskUsage> {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let mut budget = Budget::whole();
    let mut disk = DiskUsage::default();

    for (name, path) in &paths.volumes {
        disk.usage.volumes.insert(name.clone(), measure(path, &[], &mut budget)?);
    }

    for container in &paths.containers {
        let mut layer = 0;
        if let Some(path) = &container.writable_layer {
            layer = measure(path, &[], &mut budget)?;
            disk.dedicated_image_fs |= device(path) != device(&paths.pod);
        }

        let logs = measure(&container.logs, &[], &mut budget)?;
        disk.usage.containers.insert(container.name.clone(), eviction::ContainerUsage { layer, logs });
    }

    if !paths.containers.is_empty() {
        disk.usage.files = measure(&paths.pod, EXCLUDED_DIRS, &mut budget)?;
    }
    Ok(disk)
}

impl Work for EvictionManager {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}
