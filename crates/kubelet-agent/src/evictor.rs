//! The eviction manager. It evicts pods that exceed their ephemeral storage limits, and relieves node pressure.
//!
//! [`EvictionManager`] is a singleton [`Work`] that takes the measurements. The `eviction` module of `kubelet-core`
//! selects the pods.
//!
//! See <https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/#local-ephemeral-storage>.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kubelet::Observed;
use kubelet::eviction::pressure::{self, Load};
use kubelet::eviction::{self, Candidate, Eviction, Input, Measures, Usage};
use kubelet::marks::{Shortage, Signal};
use kubelet::model::Pod;
use kubelet::resources::cgroup_parent;
use parking_lot::Mutex;
use runtime::{ContainerId, PodRef, log::log_path};
use tokio::time::Instant;
use tracing::{debug, info};

use super::Uid;
use super::context::KubeletContext;
use super::disk_usage::{Budget, measure};
use super::images::Images;
use super::kept_logs;
use super::volumes::mounts::blocking;
use supervisor::{Error, Next, Rules, Work};

/// The monitoring interval, as upstream.
const PERIOD: Duration = Duration::from_secs(10);

/// After a measurement, a pod is skipped for this multiple of its duration, so that one with millions of files cannot
/// keep the disk busy.
const REST: u32 = 100;

/// Pods that have not been measured after this long wait for the next run.
const RUN_MAX: Duration = Duration::from_secs(30);

/// Subdirectories of a pod's directory that are measured separately or are only mounts of others.
const OTHERS: &[&str] = &["volumes", "volume-subpaths"];

/// Returns the supervision rules for [`EvictionManager`].
pub fn rules() -> Rules<()> {
    Rules { name: "evictor", deadline: Duration::from_secs(120), resync: Some((PERIOD, vec![()])) }
}

/// Measures pods and triggers evictions.
#[derive(Debug)]
pub struct Evictor {
    kubelet: Arc<KubeletContext>,
    /// When each pod is next measured.
    due: Mutex<BTreeMap<Uid, Instant>>,
    images: Images,
}

/// The directories that hold a pod's data.
struct Places {
    pod: PathBuf,
    volumes: Vec<(String, PathBuf)>,
    /// Each container's name, writable layer and log directory.
    containers: Vec<(String, Option<PathBuf>, PathBuf)>,
}

impl Evictor {
    /// Creates the eviction manager for this node.
    pub fn new(kubelet: Arc<KubeletContext>) -> Self {
        Self { kubelet, due: Mutex::default(), images: Images::default() }
    }

    async fn refresh(&self) -> Result<Next, Error> {
        if !self.kubelet.is_ready() {
            return Ok(Next::Done);
        }
        let pods = self.pods();
        let began = Instant::now();
        let (mut measured, mut layers_apart) = (Vec::new(), false);
        for (pod, wanted) in &pods {
            if began.elapsed() > RUN_MAX {
                break;
            }
            let started = Instant::now();
            match self.usage(pod, wanted).await {
                Ok((usage, apart)) => {
                    measured.push((pod, usage));
                    layers_apart |= apart;
                }
                // The pod is retried later and must not block the others.
                Err(error) => debug!(pod = pod.metadata.name, %error, "cannot measure the pod's disk usage"),
            }
            self.due.lock().insert(pod.metadata.uid.clone(), Instant::now() + started.elapsed() * REST);
        }
        let pods: Vec<Candidate<'_>> = measured.iter().map(|(pod, usage)| Candidate { pod, usage }).collect();
        eviction::plan(&Input { pods: &pods, layers_apart }).into_iter().for_each(|eviction| self.evict(eviction));
        self.relieve().await?;
        Ok(Next::Done)
    }

    fn evict(&self, eviction: Eviction) {
        info!(pod = eviction.uid, message = eviction.message, "evicting pod");
        let uid = eviction.uid.clone();
        self.kubelet.evictions.lock().insert(uid.clone(), eviction);
        self.kubelet.wake(&uid);
    }

    /// Relieves node pressure. Archived logs and unused images are removed first, then pods are evicted one at a time.
    async fn relieve(&self) -> Result<(), Error> {
        let facts = self.kubelet.machine().await;
        let Some(short) = facts.marks.shortages(&facts).into_iter().next() else {
            return self.images.collect(&self.kubelet, &facts, false).await.map(drop);
        };
        if short.is_of_disk() && kept_logs::remove_all(&self.kubelet).await > 0 {
            return Ok(());
        }
        if short.is_of_disk() && self.images.collect(&self.kubelet, &facts, true).await? > 0 {
            return Ok(());
        }
        if self.kubelet.evictions.lock().is_empty() {
            let loads = self.loads(&short).await;
            pressure::next(&short, &loads).into_iter().for_each(|eviction| self.evict(eviction));
        }
        Ok(())
    }

    /// Returns each running pod's usage of the starved resource. A pod that cannot be measured counts as zero.
    async fn loads(&self, short: &Shortage) -> Vec<Load> {
        let began = Instant::now();
        let mut loads = Vec::new();
        for pod in self.kubelet.running() {
            let (used, containers) = match short.signal {
                Signal::Memory => self.memory_load(&pod).await,
                // Process counts are not measured, so the pod with the lowest priority is evicted.
                Signal::Pids => Default::default(),
                _ if began.elapsed() > RUN_MAX => Default::default(),
                _ => self.disk_load(&pod).await,
            };
            loads.push(Load { pod: Pod::clone(&pod), used, containers });
        }
        loads
    }

    async fn disk_load(&self, pod: &Pod) -> (i64, BTreeMap<String, i64>) {
        let usage = self.usage(pod, &eviction::all(pod)).await.map(|(usage, _)| usage).unwrap_or_default();
        let containers = usage.containers.iter().map(|(name, one)| (name.clone(), one.layer.saturating_add(one.logs)));
        (usage.bytes(), containers.collect())
    }

    async fn memory_load(&self, pod: &Pod) -> (i64, BTreeMap<String, i64>) {
        let group = cgroup_parent(&self.kubelet.facts().cgroup_root, pod);
        let containers = self.newest(&pod.metadata.uid);
        let groups = containers.values().map(|id| group.join(id.as_str())).chain([group.clone()]).collect();
        let used = self.kubelet.runtime.usage(groups).await.unwrap_or_default();
        let of = |group: &Path| used.get(group).map_or(0, |usage| usage.working_set);
        (of(&group), containers.into_iter().map(|(name, id)| (name, of(&group.join(id.as_str())))).collect())
    }

    /// Returns the IDs of a pod's latest containers, by name.
    fn newest(&self, uid: &str) -> BTreeMap<String, ContainerId> {
        let mut observed = Observed::default();
        self.kubelet.cache.of(uid, &mut observed);
        observed.containers.sort_by_key(|one| one.attempt);
        observed.containers.into_iter().map(|one| (one.name, one.id)).collect()
    }

    /// Returns the running pods with limits that are due, with what to measure, longest overdue first.
    fn pods(&self) -> Vec<(Arc<Pod>, Measures)> {
        let all = self.kubelet.running();
        let runs = |uid: &Uid| all.iter().any(|pod| pod.metadata.uid == *uid);
        self.kubelet.evictions.lock().retain(|uid, _| runs(uid));
        let mut due = self.due.lock();
        due.retain(|uid, _| runs(uid));
        let now = Instant::now();
        let at = |pod: &Pod| due.get(&pod.metadata.uid).copied();
        let with = all.into_iter().map(|pod| (eviction::measures(&pod), pod));
        let wanted = with.filter(|(wanted, pod)| *wanted != Measures::default() && at(pod).is_none_or(|at| at <= now));
        let mut pods: Vec<(Arc<Pod>, Measures)> = wanted.map(|(wanted, pod)| (pod, wanted)).collect();
        pods.sort_by_key(|(pod, _)| at(pod));
        pods
    }

    async fn usage(&self, pod: &Pod, wanted: &Measures) -> Result<(Usage, bool), Error> {
        let places = self.places(pod, wanted).await?;
        Ok(blocking(move || usage(&places)).await?)
    }

    async fn places(&self, pod: &Pod, wanted: &Measures) -> Result<Places, Error> {
        let (uid, places) = (&pod.metadata.uid, &self.kubelet.places);
        let folder = self.kubelet.pod_dir(uid);
        let volumes = wanted.volumes.iter().map(|name| (name.clone(), folder.join("volumes").join(name)));
        let mut found = Places { volumes: volumes.collect(), pod: folder, containers: Vec::new() };
        if !wanted.containers {
            return Ok(found);
        }
        let metadata = &pod.metadata;
        let of = PodRef { uid: uid.clone(), namespace: metadata.namespace.clone(), name: metadata.name.clone() };
        for (name, id) in self.newest(uid) {
            let written = self.kubelet.runtime.written(&id).await?;
            let logs = log_path(&places.logs, &of, &name, 0).parent().map(Path::to_owned).unwrap_or_default();
            found.containers.push((name, written, logs));
        }
        Ok(found)
    }
}

/// Returns a pod's disk usage, and whether its writable layers are on a different filesystem than its volumes.
fn usage(places: &Places) -> io::Result<(Usage, bool)> {
    let (mut found, mut apart, mut budget) = (Usage::default(), false, Budget::whole());
    for (name, path) in &places.volumes {
        found.volumes.insert(name.clone(), measure(path, &[], &mut budget)?);
    }
    for (name, written, logs) in &places.containers {
        let layer = written.as_ref().map_or(Ok(0), |written| measure(written, &[], &mut budget))?;
        let logs = measure(logs, &[], &mut budget)?;
        found.containers.insert(name.clone(), eviction::ContainerUsage { layer, logs });
        let device = |path: &Path| fs::metadata(path).map(|known| known.dev()).ok();
        apart |= written.as_ref().is_some_and(|written| device(written) != device(&places.pod));
    }
    if !places.containers.is_empty() {
        found.files = measure(&places.pod, OTHERS, &mut budget)?;
    }
    Ok((found, apart))
}

impl Work for Evictor {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}
