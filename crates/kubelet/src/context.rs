//! State shared by all parts of the kubelet.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use api::kinds::pod::is_terminal;
use api::meta;
use api_client::Api;
use api_json::Value;
use container_runtime::{CgroupUsage, ContainerRuntime, Features, RuntimeError};
use kubelet_core::eviction::Eviction;
use kubelet_core::model::Pod;
use kubelet_core::node::HostInfo;
use kubelet_core::observed::{Network as PodAddresses, NodeInfo, Observed};
use kubelet_core::stats::{LifecycleCounters, ProbeCounters};
use net_cluster::seal::SealKey;
use net_pod::pod::Ipam;
use parking_lot::{Mutex, RwLock};
use supervisor::Handle;
use tokio::sync::{Notify, OnceCell, watch};

use crate::Uid;
use crate::events::Recorder;
use crate::images::credential_providers::CredentialProviders;
use crate::images::pull_records::{FetchImage, PullRecords};
use crate::network::Network;
use crate::node::host_checks::HostChecks;
use crate::node::host_info;
use crate::node::node_status::Registration;
use crate::plugins::csi::Csi;
use crate::plugins::devices::DeviceManager;
use crate::plugins::dra::DraManager;
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_store::PodStore;
use crate::pods::readiness::Readiness;
use crate::pods::references::ReferenceCache;
use crate::runtime::runtime_cache::RuntimeCache;
use crate::runtime::user_namespaces::UserRanges;

/// What the kubelet needs from the replicated membership and cluster settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    /// The data published in the Node object.
    pub registration: Registration,
    /// The number of nodes in the cluster.
    pub nodes: usize,
    /// The cluster DNS domain.
    pub domain: String,
    /// The cluster DNS addresses.
    pub dns: Vec<IpAddr>,
    /// The pod and Service CIDRs.
    pub ranges: Vec<ipnet::IpNet>,
    /// The unparsed cluster-wide kubelet configuration.
    pub kubelet_config: Option<String>,
    /// ServiceAccount tokens issued before this Unix time must be renewed, because the signing key was rotated.
    pub tokens_since: Option<i64>,
}

/// The kubelet's directories on this machine.
#[derive(Clone, Debug)]
pub struct KubeletPaths {
    /// Pod directories: `<dataDir>/pods`.
    pub pods: PathBuf,
    /// Container logs: `<dataDir>/logs/pods`.
    pub logs: PathBuf,
    /// Where log collectors look: `/var/log`.
    pub collected: PathBuf,
    /// Volumes that outlive their pods: `<dataDir>/volumes`.
    pub volumes: PathBuf,
    /// Profiles for `seccompProfile.localhostProfile`: `<dataDir>/seccomp`.
    pub seccomp: PathBuf,
}

impl KubeletPaths {
    /// Derives the paths from the data directory and the log collection directory.
    #[must_use]
    pub fn within(data: &Path, collected: &Path) -> Self {
        let at = |name: &str| data.join(name);
        Self {
            pods: at("pods"),
            logs: at("logs/pods"),
            collected: collected.to_owned(),
            volumes: at("volumes"),
            seccomp: at("seccomp"),
        }
    }
}

/// State shared by all parts of the kubelet.
pub struct KubeletContext {
    /// Name of this node.
    pub name: String,
    /// This node's membership and the cluster-wide settings.
    pub membership: watch::Receiver<Option<Arc<Membership>>>,
    /// The kubelet's directories.
    pub paths: KubeletPaths,
    /// An API client with this node's identity.
    pub api: Api,
    /// The container runtime.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// The pod network. `None` until it is opened.
    pub network: watch::Sender<Option<Arc<dyn Network>>>,
    /// Whether the kernel enforces the network policies. Until it does, no pod is attached.
    pub policies_enforced: watch::Sender<bool>,
    /// The pods' readiness, for the data plane.
    pub readiness: Readiness,
    /// Encrypts the saved tokens.
    pub(crate) disk_key: SealKey,
    /// The plugins that run after a pod is attached.
    pub cni: crate::network::cni::Cni,
    /// The error, if the pod network could not be opened.
    pub network_error: RwLock<Option<String>>,
    /// Whether the host can run a pod.
    pub host_checks: HostChecks,
    /// The cached state of the runtime.
    pub cache: RuntimeCache,
    /// Records of which credentials pulled each image.
    pub pulled: Arc<PullRecords>,
    /// Fetches images from other nodes. `None` if there are no peers.
    pub peer_images: Option<Arc<dyn FetchImage>>,
    /// The pods bound to this node.
    pub pods: PodManager,
    /// The pods checkpointed by the previous run.
    pub last_known: Arc<PodStore>,
    /// The objects that pods reference.
    pub references: ReferenceCache,
    /// The Event recorder.
    pub recorder: Recorder,
    /// The Node object, once it is known.
    pub node: watch::Sender<Option<Arc<Value>>>,
    /// Node settings for the planner.
    pub node_info: RwLock<Arc<NodeInfo>>,
    /// Image credential provider plugins.
    pub providers: CredentialProviders,
    /// The device plugin manager.
    pub devices: Arc<DeviceManager>,
    /// DRA drivers and prepared claims.
    pub claims: DraManager,
    /// CSI drivers and mounted volumes.
    pub csi: Csi,
    /// The port of the kubelet API, if it is served.
    pub port: Option<u16>,
    /// The ID ranges allocated to pods with user namespaces.
    pub users: UserRanges,
    /// The runtime's features, queried once.
    pub features: OnceCell<Features>,
    /// The runtime's image directory, queried once.
    pub images_dir: OnceCell<Option<PathBuf>>,
    /// Pods that must be evicted.
    pub evictions: Mutex<BTreeMap<Uid, Eviction>>,
    /// Pod and container starts and terminations.
    pub counters: Mutex<LifecycleCounters>,
    /// Probe results.
    pub probes: Mutex<ProbeCounters>,
    /// The pods that a backup has frozen.
    pub pauses: crate::pods::pauses::Pauses,
    /// Whether the node is shutting down.
    pub shutting_down: watch::Sender<bool>,
    /// Notified after every pod sync, which follows every change to a pod.
    pub planned: Notify,
    /// Queues pod syncs.
    pub handle: OnceLock<Handle<Uid>>,
    /// Set when the node is leaving the cluster. All of its pods then count as deleted.
    pub leaving: AtomicBool,
}

impl std::fmt::Debug for KubeletContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KubeletContext").field("name", &self.name).field("paths", &self.paths).finish_non_exhaustive()
    }
}

impl KubeletContext {
    /// Marks tokens signed by a rotated key as expired, so that they are renewed.
    pub fn expire_rotated_tokens(&self, observed: &mut Observed) {
        let since = self.membership.borrow().as_ref().and_then(|known| known.tokens_since);
        let Some(since) = since.filter(|since| clock::unix_seconds() >= *since) else { return };
        for token in observed.tokens.values_mut().filter(|token| token.issued_at.as_second() < since) {
            token.expires_at = token.issued_at;
        }
    }

    /// Returns whether pods can be synced: the runtime's state and the pod list are known, and the network is open.
    pub fn is_ready(&self) -> bool {
        self.cache.is_known() && self.network.borrow().is_some() && (self.pods.synced() || self.last_known.is_loaded())
    }

    /// Returns whether the pod list is authoritative, so that a missing pod is really deleted.
    pub fn knows_pods(&self) -> bool {
        self.pods.synced() || self.leaving.load(Ordering::Relaxed)
    }

    /// Returns a pod by UID from the API, or from the checkpoint until the pod list has synced.
    pub fn pod(&self, uid: &str) -> Option<Arc<Value>> {
        if self.leaving.load(Ordering::Relaxed) {
            return None;
        }
        let found = self.pods.by_uid(uid);
        found.or_else(|| if self.pods.synced() { None } else { self.last_known.get(uid) })
    }

    /// Returns the pods that are not in a terminal phase, including checkpointed ones until the pod list has synced.
    pub fn running(&self) -> Vec<Arc<Pod>> {
        let checkpointed = if self.pods.synced() { Vec::new() } else { self.last_known.pods() };

        let mut pods = self.pods.list();
        pods.extend(checkpointed.into_iter().filter(|pod| self.pods.by_uid(meta::uid(pod)).is_none()));
        pods.iter().filter(|pod| !is_terminal(pod)).filter_map(|pod| self.pods.read(pod).ok()).collect()
    }

    /// Returns the address management, once the host's pod network is open.
    pub fn ipam(&self) -> Option<Arc<Ipam>> {
        self.network.borrow().as_ref()?.ipam()
    }

    /// Returns the host's current resources and health, with the eviction thresholds.
    pub async fn host_info(&self) -> HostInfo {
        let images = self.images_dir.get_or_try_init(|| self.runtime.images_dir()).await.ok().cloned().flatten();
        let network_error = self.network_error.read().clone();
        let own = &self.paths.pods;
        let (node_info, host) = (self.node_info(), host_info::collect(own, self.cache.outage(), network_error));
        // Pods run out of memory when they reach their common limit, even if the host has some left.
        let below_limit = match node_info.pods_memory_max {
            Some(limit) => limit.saturating_sub(self.pods_usage().await.resident),
            None => i64::MAX,
        };
        HostInfo {
            image_disk: images.and_then(|dir| host_info::other_disk(&dir, own)),
            eviction_thresholds: node_info.config.eviction_thresholds.clone(),
            reserved: node_info.config.reserved.list(host.memory_bytes),
            memory_bytes_free: host.memory_bytes_free.min(below_limit),
            health: self.host_checks.health(),
            shutting_down: *self.shutting_down.borrow(),
            ..host
        }
    }

    /// Returns the resource usage of all pods together, or zero if it is unknown.
    pub async fn pods_usage(&self) -> CgroupUsage {
        let usage = self.runtime.usage(vec![self.node_info().cgroup_root.clone()]).await;
        usage.unwrap_or_default().into_values().next().unwrap_or_default()
    }

    /// Returns the runtime's features.
    ///
    /// # Errors
    /// Fails if the runtime does not respond.
    pub async fn features(&self) -> Result<&Features, RuntimeError> {
        self.features.get_or_try_init(|| self.runtime.features()).await
    }

    /// Returns the node settings for the planner.
    pub fn node_info(&self) -> Arc<NodeInfo> {
        self.node_info.read().clone()
    }

    /// Returns a pod's network, if it is attached.
    pub fn attachment(&self, uid: &str) -> Option<PodAddresses> {
        let network = self.network.borrow().clone()?;
        network.attachment(uid).map(|found| PodAddresses { namespace: found.netns, addresses: found.addresses })
    }

    /// Undoes a pod's CNI plugins, and removes its network.
    pub(crate) async fn detach(&self, uid: &str) -> Result<(), String> {
        let network = self.network.borrow().clone().ok_or("the pod network is not ready")?;
        self.cni.delete(uid).await?;
        network.detach(uid).await?;
        self.cni.forget(uid)
    }

    /// Returns a pod's directory.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.paths.pods.join(uid)
    }

    /// Queues a sync of a pod.
    pub fn wake(&self, uid: &str) {
        if let Some(handle) = self.handle.get() {
            handle.refresh(uid.to_owned());
        }
    }
}
