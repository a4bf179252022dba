//! Collects the resource usage of the node and its pods.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::meta;
use container_runtime::ContainerState;
use jiff::Timestamp;
use kubelet_core::env::Sources;
use kubelet_core::model;
use kubelet_core::resources::cgroup_parent;
use kubelet_core::stats::{self, Claim, Container, NodeStats, Pod, Usage};
use parking_lot::Mutex;
use supervisor::Error;

use crate::Uid;
use crate::context::KubeletContext;
use crate::node::host_info;
use crate::volumes::mounts::blocking;

/// The interval between the two snapshots of a rate under regular polling.
const RATE_WINDOW: Duration = Duration::from_secs(10);

/// The interval for the first request, which has to wait this long.
const FIRST_RATE_WINDOW: Duration = Duration::from_secs(1);

/// Snapshots older than this are discarded.
const SNAPSHOT_MAX_AGE: Duration = Duration::from_secs(90);

/// Takes snapshots of resource usage on demand.
#[derive(Debug)]
pub struct StatsCollector {
    kubelet: Arc<KubeletContext>,
    snapshots: Mutex<Snapshots>,
}

/// Earlier snapshots for computing rates.
#[derive(Debug, Default)]
struct Snapshots {
    last: Option<Arc<NodeStats>>,
    /// At least [`RATE_WINDOW`] older than `last`.
    before: Option<Arc<NodeStats>>,
}

impl StatsCollector {
    /// Creates a collector for this node.
    pub fn new(kubelet: Arc<KubeletContext>) -> Self {
        Self { kubelet, snapshots: Mutex::default() }
    }

    /// Takes a snapshot.
    ///
    /// # Errors
    /// Fails if the runtime does not respond.
    pub async fn collect(&self) -> Result<Arc<NodeStats>, Error> {
        Ok(self.compare().await?.0)
    }

    /// Returns a new snapshot and an earlier one for computing rates. Snapshots are taken only on demand, so the first
    /// request waits for a second.
    ///
    /// # Errors
    /// Fails if the runtime does not respond.
    pub async fn measure(&self) -> Result<(Arc<NodeStats>, Arc<NodeStats>), Error> {
        let (now, before) = self.compare().await?;
        let rest = FIRST_RATE_WINDOW.saturating_sub(between(&now, &before));
        if rest.is_zero() {
            return Ok((now, before));
        }
        tokio::time::sleep(rest).await;
        self.compare().await
    }

    async fn compare(&self) -> Result<(Arc<NodeStats>, Arc<NodeStats>), Error> {
        let now = Arc::new(self.snapshot().await?);
        let mut snapshots = self.snapshots.lock();
        if snapshots.last.as_ref().is_some_and(|last| between(&now, last) > SNAPSHOT_MAX_AGE) {
            *snapshots = Snapshots::default();
        }
        let Snapshots { last, before } = &mut *snapshots;
        if last.as_ref().is_none_or(|last| between(&now, last) >= RATE_WINDOW) {
            *before = last.replace(now.clone());
        }
        let earlier = before.clone().or_else(|| last.clone()).unwrap_or_else(|| now.clone());
        Ok((now, earlier))
    }

    async fn snapshot(&self) -> Result<NodeStats, Error> {
        let machine = self.kubelet.host_info().await;
        let at = clock::now();
        let mut running: BTreeMap<Uid, Vec<(container_runtime::Container, u32, Timestamp)>> = BTreeMap::new();
        if !self.kubelet.cache.is_known() {
            crate::pods::sync_triggers::list(&self.kubelet, crate::runtime::runtime_cache::Scope::All).await?;
        }
        for container in self.kubelet.cache.containers() {
            if let ContainerState::Running { pid, started_at } = container.state {
                running.entry(container.pod.uid.clone()).or_default().push((container, pid, started_at));
            }
        }
        let mut pods = Vec::new();
        for object in self.kubelet.pods.list() {
            let Some(containers) = running.remove(meta::uid(&object)) else { continue };
            if let Ok(pod) = self.kubelet.pods.read(&object) {
                pods.push(self.pod(&pod, containers).await);
            }
        }
        self.add_usage(&mut pods).await;
        let disk = kubelet_core::node::Disk {
            bytes: machine.disk_bytes,
            bytes_free: machine.disk_bytes_free,
            inodes: machine.inodes,
        };
        Ok(NodeStats {
            at,
            node: self.kubelet.name.clone(),
            started_at: host_info::started_at(),
            usage: host_info::usage(),
            cpus: machine.cpu_milli / 1000,
            memory: (machine.memory_bytes, machine.memory_bytes_free),
            processes: machine.pids,
            devices: host_info::devices("self"),
            disks: (disk, machine.image_disk),
            pods,
            counters: self.kubelet.counters.lock().clone(),
        })
    }

    /// Collects a pod's stats, except for cgroup usage.
    async fn pod(&self, pod: &model::Pod, running: Vec<(container_runtime::Container, u32, Timestamp)>) -> Pod {
        let cgroup = cgroup_parent(&self.kubelet.node_info().cgroup_root, pod);
        let devices = match running.first() {
            Some((_, pid, _)) if !pod.spec.host_network => host_info::devices(&pid.to_string()),
            _ => Vec::new(),
        };
        let started_at = running.iter().map(|(.., started_at)| *started_at).min().unwrap_or_default();
        let containers = running.into_iter().map(|(container, _, started_at)| Container {
            usage: Usage::default(),
            cgroup: cgroup.join(container.id.as_str()).display().to_string(),
            id: container.id.to_string(),
            name: container.name,
            image: container.image,
            started_at,
        });
        let containers = containers.collect();
        Pod {
            namespace: pod.metadata.namespace.clone(),
            name: pod.metadata.name.clone(),
            uid: pod.metadata.uid.clone(),
            usage: Usage::default(),
            cgroup: cgroup.display().to_string(),
            claims: self.claims(pod).await,
            started_at,
            devices,
            containers,
        }
    }

    /// Fills in the cgroup usage. A cgroup that has disappeared reports zero.
    async fn add_usage(&self, pods: &mut [Pod]) {
        let cgroups = pods.iter().flat_map(|pod| pod.containers.iter().map(|one| &one.cgroup).chain([&pod.cgroup]));
        let used = self.kubelet.runtime.usage(cgroups.map(PathBuf::from).collect()).await.unwrap_or_default();
        let of = |cgroup: &str| used.get(Path::new(cgroup)).copied();
        for pod in pods {
            pod.usage = of(&pod.cgroup).unwrap_or_default();
            // In a sandbox with its own kernel, containers have no host cgroups. A single container gets the pod's
            // usage.
            let otherwise = if pod.containers.len() == 1 { pod.usage } else { Usage::default() };
            pod.containers.iter_mut().for_each(|one| one.usage = of(&one.cgroup).unwrap_or(otherwise));
        }
    }

    async fn claims(&self, pod: &model::Pod) -> Vec<Claim> {
        let (references, node) = (self.kubelet.references.of(pod), self.kubelet.node_info());
        let found = stats::claims(&Sources { pod, pod_ips: &[], references: &references, node: &node });
        if found.is_empty() {
            return Vec::new();
        }
        // Filesystem calls can block.
        let kubelet = self.kubelet.clone();
        let measured = blocking(move || {
            let with_disk = found.into_iter().filter_map(|(volume, name, dir)| {
                Some(Claim { volume, name, disk: kubelet.csi.disk(&dir, host_info::disk)? })
            });
            Ok(with_disk.collect())
        });
        measured.await.unwrap_or_default()
    }
}

fn between(now: &NodeStats, then: &NodeStats) -> Duration {
    now.at.duration_since(then.at).unsigned_abs()
}
