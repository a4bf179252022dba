//! Collects the resource usage of the node and its pods.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::meta;
use container_runtime::{ContainerRuntime, ContainerState};
use jiff::Timestamp;
use kubelet_core::env::Sources;
use kubelet_core::resources::cgroup_parent;
use kubelet_core::stats::{self, Claim, ClaimPath, Container, LifecycleCounters, NodeStats, Pod, Usage};
use parking_lot::Mutex;
use supervisor::Error;

use crate::Uid;
use crate::context::KubeletContext;
use crate::node::host_info;
use crate::node::host_monitor::HostMonitor;
use crate::node::node_info::SharedNodeInfo;
use crate::plugins::csi::Csi;
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_queue::PodQueue;
use crate::pods::references::ReferenceCache;
use crate::runtime::runtime_cache::{RuntimeCache, Scope};
use crate::volumes::mounts::blocking;

/// The interval between the two snapshots of a rate under regular polling.
const RATE_WINDOW: Duration = Duration::from_secs(10);

/// The interval for the first request, which has to wait this long.
const FIRST_RATE_WINDOW: Duration = Duration::from_secs(1);

/// Snapshots older than this are discarded.
const SNAPSHOT_MAX_AGE: Duration = Duration::from_secs(90);

/// Takes snapshots of resource usage on demand. Clones share their earlier snapshots.
#[derive(Clone)]
pub struct StatsCollector {
    host: HostMonitor,
    node_info: SharedNodeInfo,
    runtime: Arc<dyn ContainerRuntime>,
    cache: Arc<RuntimeCache>,
    pods: Arc<PodManager>,
    references: Arc<ReferenceCache>,
    csi: Arc<Csi>,
    counters: Arc<Mutex<LifecycleCounters>>,
    queue: PodQueue,
    snapshots: Arc<Mutex<Snapshots>>,
}

impl std::fmt::Debug for StatsCollector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StatsCollector").finish_non_exhaustive()
    }
}

struct RunningContainer {
    container: container_runtime::Container,
    pid: u32,
    started_at: Timestamp,
}

/// Earlier snapshots for computing rates.
#[derive(Debug, Default)]
struct Snapshots {
    last: Option<Arc<NodeStats>>,
    /// At least [`RATE_WINDOW`] older than `last`.
    before: Option<Arc<NodeStats>>,
}

impl Snapshots {
    /// Records a new snapshot, and returns the one to compare it with. The first is compared with itself.
    fn rotate(&mut self, now: &Arc<NodeStats>) -> Arc<NodeStats> {
        if self.last.as_ref().is_some_and(|last| between(now, last) > SNAPSHOT_MAX_AGE) {
            *self = Self::default();
        }
        if self.last.as_ref().is_none_or(|last| between(now, last) >= RATE_WINDOW) {
            self.before = self.last.replace(now.clone());
        }

        self.before.as_ref().or(self.last.as_ref()).unwrap_or(now).clone()
    }
}

impl StatsCollector {
    /// Creates a collector for this node.
    pub fn new(kubelet: Arc<KubeletContext>) -> Self {
        Self {
            host: HostMonitor::new(&kubelet),
            node_info: kubelet.node.info.clone(),
            runtime: kubelet.runtime.client.clone(),
            cache: kubelet.runtime.cache.clone(),
            pods: kubelet.pods.manager.clone(),
            references: kubelet.pods.references.clone(),
            csi: kubelet.plugins.csi.clone(),
            counters: kubelet.counters.lifecycle.clone(),
            queue: kubelet.pods.queue.clone(),
            snapshots: Arc::default(),
        }
    }

    /// Takes a snapshot.
    ///
    /// # Errors
    /// Fails if the runtime does not respond.
    pub async fn collect(&self) -> Result<Arc<NodeStats>, Error> {
        let (now, _before) = self.compare().await?;
        Ok(now)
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

    /// Takes a snapshot, and returns it with the earlier one to compute rates against.
    async fn compare(&self) -> Result<(Arc<NodeStats>, Arc<NodeStats>), Error> {
        let now = Arc::new(self.snapshot().await?);
        let earlier = self.snapshots.lock().rotate(&now);
        Ok((now, earlier))
    }

    /// Measures the node and every pod that has a running container.
    async fn snapshot(&self) -> Result<NodeStats, Error> {
        let machine = self.host.info().await;
        let at = clock::now();
        if !self.cache.is_known() {
            self.cache.refresh_and_wake(Scope::All, &self.queue).await?;
        }

        let mut running = self.running_containers();
        let mut pods = Vec::new();
        for object in self.pods.list() {
            let Some(containers) = running.remove(meta::uid(&object)) else { continue };
            pods.push(self.pod(api_views::Pod::of(&object), containers).await);
        }
        self.add_usage(&mut pods).await;

        let disk = kubelet_core::node::Disk {
            bytes: machine.disk_bytes,
            bytes_free: machine.disk_bytes_free,
            inodes: machine.inodes,
        };
        Ok(NodeStats {
            at,
            node: self.node_info.get().name.clone(),
            started_at: host_info::started_at(),
            usage: host_info::usage(),
            cpus: machine.cpu_milli / 1000,
            memory_bytes: machine.memory_bytes,
            memory_bytes_available: machine.memory_bytes_free,
            processes: machine.pids,
            devices: host_info::devices("self"),
            disk,
            image_disk: machine.image_disk,
            pods,
            counters: self.counters.lock().clone(),
        })
    }

    fn running_containers(&self) -> BTreeMap<Uid, Vec<RunningContainer>> {
        let mut by_pod: BTreeMap<Uid, Vec<_>> = BTreeMap::new();
        for container in self.cache.containers() {
            if let ContainerState::Running { pid, started_at } = container.state {
                let of_pod = by_pod.entry(container.pod.uid.clone()).or_default();
                of_pod.push(RunningContainer { container, pid, started_at });
            }
        }

        by_pod
    }

    /// Collects a pod's stats, except for cgroup usage.
    async fn pod(&self, pod: &api_views::Pod, running: Vec<RunningContainer>) -> Pod {
        let cgroup = cgroup_parent(&self.node_info.get().cgroup_root, pod);
        let started_at = running.iter().map(|container| container.started_at).min().unwrap_or_default();

        // The containers share a network namespace, so any of them shows the pod's interfaces.
        let devices = match running.first() {
            Some(container) if !pod.spec().host_network() => host_info::devices(&container.pid.to_string()),
            _ => Vec::new(),
        };

        let containers = running.into_iter().map(|RunningContainer { container, started_at, .. }| Container {
            usage: Usage::default(),
            cgroup: cgroup.join(container.id.as_str()).display().to_string(),
            id: container.id.to_string(),
            name: container.name,
            image: container.image,
            started_at,
        });
        let containers = containers.collect();

        Pod {
            namespace: pod.metadata().namespace().to_owned(),
            name: pod.metadata().name().to_owned(),
            uid: pod.metadata().uid().to_owned(),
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
        let mut cgroups = Vec::new();
        for pod in pods.iter() {
            cgroups.extend(pod.containers.iter().map(|container| PathBuf::from(&container.cgroup)));
            cgroups.push(PathBuf::from(&pod.cgroup));
        }

        let used = self.runtime.usage(cgroups).await.unwrap_or_default();
        let usage_of = |cgroup: &str| used.get(Path::new(cgroup)).copied();

        for pod in pods {
            pod.usage = usage_of(&pod.cgroup).unwrap_or_default();

            // In a sandbox with its own kernel, containers have no host cgroups. A single container gets the pod's
            // usage.
            let fallback = if pod.containers.len() == 1 { pod.usage } else { Usage::default() };
            for container in &mut pod.containers {
                container.usage = usage_of(&container.cgroup).unwrap_or(fallback);
            }
        }
    }

    /// Returns the disk usage of the pod's PersistentVolumeClaims, leaving out those that cannot be measured.
    async fn claims(&self, pod: &api_views::Pod) -> Vec<Claim> {
        let references = self.references.of(pod);
        let node = self.node_info.get();
        let mounted = stats::claims(&Sources { pod, pod_ips: &[], references: &references, node: &node });
        if mounted.is_empty() {
            return Vec::new();
        }

        // Filesystem calls can block.
        let csi = self.csi.clone();
        let measured = blocking(move || {
            let with_disk = mounted.into_iter().filter_map(|ClaimPath { volume, name, path }| {
                Some(Claim { volume, name, disk: csi.disk(&path, host_info::disk)? })
            });
            Ok(with_disk.collect())
        });
        measured.await.unwrap_or_default()
    }
}

fn between(now: &NodeStats, then: &NodeStats) -> Duration {
    now.at.duration_since(then.at).unsigned_abs()
}
