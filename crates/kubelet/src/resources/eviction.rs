//! The eviction manager. It evicts pods that exceed their ephemeral storage limits, and relieves node pressure.
//!
//! [`EvictionManager`] is a singleton [`Work`] that takes the measurements. The `eviction` module of `kubelet-core`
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
use container_runtime::{ContainerId, PodRef};
use futures::future::BoxFuture;
use kubelet_core::Observed;
use kubelet_core::eviction::pressure::{self, PodUsage};
use kubelet_core::eviction::{self, Candidate, Eviction, Input, Measurements, Usage};
use kubelet_core::eviction_thresholds::{Shortage, Signal};
use kubelet_core::model::Pod;
use kubelet_core::resources::cgroup_parent;
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::time::Instant;
use tracing::{debug, info};

use crate::Uid;
use crate::context::KubeletContext;
use crate::images::image_gc::ImageGc;
use crate::logs::log_archive;
use crate::resources::disk_usage::{Budget, measure};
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

/// Returns the supervision rules for [`EvictionManager`].
pub fn rules() -> Rules<()> {
    Rules { name: "evictor", deadline: Duration::from_secs(120), resync: Some((PERIOD, vec![()])) }
}

/// Measures pods and triggers evictions.
#[derive(Debug)]
pub struct EvictionManager {
    kubelet: Arc<KubeletContext>,
    /// When each pod is next measured.
    due: Mutex<BTreeMap<Uid, Instant>>,
    images: ImageGc,
}

/// The directories that hold a pod's data.
struct PodPaths {
    pod: PathBuf,
    volumes: Vec<(String, PathBuf)>,
    /// Each container's name, writable layer and log directory.
    containers: Vec<(String, Option<PathBuf>, PathBuf)>,
}

impl EvictionManager {
    /// Creates the eviction manager for this node.
    pub fn new(kubelet: Arc<KubeletContext>) -> Self {
        Self { kubelet, due: Mutex::default(), images: ImageGc::default() }
    }

    async fn refresh(&self) -> Result<Next, Error> {
        if !self.kubelet.is_ready() {
            return Ok(Next::Done);
        }
        let pods = self.pods();
        let began = Instant::now();
        let (mut measured, mut dedicated_image_fs) = (Vec::new(), false);
        for (pod, required) in &pods {
            if began.elapsed() > RUN_MAX {
                break;
            }
            let started = Instant::now();
            match self.usage(pod, required).await {
                Ok((usage, apart)) => {
                    measured.push((pod, usage));
                    dedicated_image_fs |= apart;
                }
                // The pod is retried later and must not block the others.
                Err(error) => debug!(pod = pod.metadata.name, %error, "cannot measure the pod's disk usage"),
            }
            self.due.lock().insert(pod.metadata.uid.clone(), Instant::now() + started.elapsed() * COOLDOWN_FACTOR);
        }
        let pods: Vec<Candidate<'_>> = measured.iter().map(|(pod, usage)| Candidate { pod, usage }).collect();
        eviction::plan(&Input { pods: &pods, dedicated_image_fs })
            .into_iter()
            .for_each(|eviction| self.evict(eviction));
        self.reclaim().await?;
        Ok(Next::Done)
    }

    fn evict(&self, eviction: Eviction) {
        info!(pod = eviction.uid, message = eviction.message, "evicting pod");
        let uid = eviction.uid.clone();
        self.kubelet.evictions.lock().insert(uid.clone(), eviction);
        self.kubelet.wake(&uid);
    }

    /// Relieves node pressure. Archived logs and unused images are removed first, then pods are evicted one at a time.
    async fn reclaim(&self) -> Result<(), Error> {
        let host = self.kubelet.host_info().await;
        let Some(shortage) = host.eviction_thresholds.shortages(&host).into_iter().next() else {
            return self.images.collect(&self.kubelet, &host, false).await.map(drop);
        };
        if shortage.is_disk() && log_archive::remove_all(&self.kubelet).await > 0 {
            return Ok(());
        }
        if shortage.is_disk() && self.images.collect(&self.kubelet, &host, true).await? > 0 {
            return Ok(());
        }
        if self.kubelet.evictions.lock().is_empty() {
            let loads = self.loads(&shortage).await;
            if let Some(eviction) = pressure::next(&shortage, &loads) {
                self.kubelet.counters.lock().count_eviction(shortage.signal_name());
                self.evict(eviction);
            }
        }
        Ok(())
    }

    /// Returns each running pod's usage of the starved resource. A pod that cannot be measured counts as zero.
    async fn loads(&self, shortage: &Shortage) -> Vec<PodUsage> {
        let began = Instant::now();
        let mut loads = Vec::new();
        for pod in self.kubelet.running() {
            let (used, containers) = match shortage.signal {
                Signal::Memory => self.memory_load(&pod).await,
                // Process counts are not measured, so the pod with the lowest priority is evicted.
                Signal::Pids => Default::default(),
                _ if began.elapsed() > RUN_MAX => Default::default(),
                _ => self.disk_load(&pod).await,
            };
            loads.push(PodUsage { pod: Pod::clone(&pod), used, containers });
        }
        loads
    }

    async fn disk_load(&self, pod: &Pod) -> (i64, BTreeMap<String, i64>) {
        let usage = self.usage(pod, &eviction::all(pod)).await.map(|(usage, _)| usage).unwrap_or_default();
        let containers = usage.containers.iter().map(|(name, one)| (name.clone(), one.layer.saturating_add(one.logs)));
        (usage.bytes(), containers.collect())
    }

    async fn memory_load(&self, pod: &Pod) -> (i64, BTreeMap<String, i64>) {
        let cgroup = cgroup_parent(&self.kubelet.node_info().cgroup_root, pod);
        let containers = self.newest(&pod.metadata.uid);
        let cgroups = containers.values().map(|id| cgroup.join(id.as_str())).chain([cgroup.clone()]).collect();
        let used = self.kubelet.runtime.usage(cgroups).await.unwrap_or_default();
        let of = |cgroup: &Path| used.get(cgroup).map_or(0, |usage| usage.working_set);
        (of(&cgroup), containers.into_iter().map(|(name, id)| (name, of(&cgroup.join(id.as_str())))).collect())
    }

    /// Returns the IDs of a pod's latest containers, by name.
    fn newest(&self, uid: &str) -> BTreeMap<String, ContainerId> {
        let mut observed = Observed::default();
        self.kubelet.cache.observe(uid, &mut observed);
        observed.containers.sort_by_key(|one| one.attempt);
        observed.containers.into_iter().map(|one| (one.name, one.id)).collect()
    }

    /// Returns the running pods with limits that are due, with what to measure, longest overdue first.
    fn pods(&self) -> Vec<(Arc<Pod>, Measurements)> {
        let all = self.kubelet.running();
        let runs = |uid: &Uid| all.iter().any(|pod| pod.metadata.uid == *uid);
        self.kubelet.evictions.lock().retain(|uid, _| runs(uid));
        let mut due = self.due.lock();
        due.retain(|uid, _| runs(uid));
        let now = Instant::now();
        let at = |pod: &Pod| due.get(&pod.metadata.uid).copied();
        let with = all.into_iter().map(|pod| (eviction::required_measurements(&pod), pod));
        let required =
            with.filter(|(required, pod)| *required != Measurements::default() && at(pod).is_none_or(|at| at <= now));
        let mut pods: Vec<(Arc<Pod>, Measurements)> = required.map(|(required, pod)| (pod, required)).collect();
        pods.sort_by_key(|(pod, _)| at(pod));
        pods
    }

    async fn usage(&self, pod: &Pod, required: &Measurements) -> Result<(Usage, bool), Error> {
        let paths = self.pod_paths(pod, required).await?;
        Ok(blocking(move || usage(&paths)).await?)
    }

    async fn pod_paths(&self, pod: &Pod, required: &Measurements) -> Result<PodPaths, Error> {
        let (uid, paths) = (&pod.metadata.uid, &self.kubelet.paths);
        let dir = self.kubelet.pod_dir(uid);
        let volumes = required.volumes.iter().map(|name| (name.clone(), dir.join("volumes").join(name)));
        let mut found = PodPaths { volumes: volumes.collect(), pod: dir, containers: Vec::new() };
        if !required.containers {
            return Ok(found);
        }
        let metadata = &pod.metadata;
        let of = PodRef { uid: uid.clone(), namespace: metadata.namespace.clone(), name: metadata.name.clone() };
        for (name, id) in self.newest(uid) {
            let written = self.kubelet.runtime.writable_layer(&id).await?;
            let logs = log_path(&paths.logs, &of, &name, 0).parent().map(Path::to_owned).unwrap_or_default();
            found.containers.push((name, written, logs));
        }
        Ok(found)
    }
}

/// Returns a pod's disk usage, and whether its writable layers are on a different filesystem than its volumes.
fn usage(paths: &PodPaths) -> io::Result<(Usage, bool)> {
    let (mut found, mut apart, mut budget) = (Usage::default(), false, Budget::whole());
    for (name, path) in &paths.volumes {
        found.volumes.insert(name.clone(), measure(path, &[], &mut budget)?);
    }
    for (name, written, logs) in &paths.containers {
        let layer = written.as_ref().map_or(Ok(0), |written| measure(written, &[], &mut budget))?;
        let logs = measure(logs, &[], &mut budget)?;
        found.containers.insert(name.clone(), eviction::ContainerUsage { layer, logs });
        let device = |path: &Path| fs::metadata(path).map(|known| known.dev()).ok();
        apart |= written.as_ref().is_some_and(|written| device(written) != device(&paths.pod));
    }
    if !paths.containers.is_empty() {
        found.files = measure(&paths.pod, EXCLUDED_DIRS, &mut budget)?;
    }
    Ok((found, apart))
}

impl Work for EvictionManager {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}
