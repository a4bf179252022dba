//! The kubelet's components. Pod syncs use all of them; `actors` gives each other actor only those that it needs.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api_client::{Api, Informer};
use api_json::Value;
use container_runtime::{ContainerRuntime, Features, RuntimeError};
use kubelet_core::observed::{NodeInfo, Observed};
use kubelet_core::stats::{LifecycleCounters, ProbeCounters};
use net_cluster::seal::SealKey;
use net_pod::pod::Ipam;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell, watch};

use crate::events::Recorder;
use crate::images::active_pulls::ActivePulls;
use crate::images::credential_providers::CredentialProviders;
use crate::images::pull_records::{FetchImage, PullRecords};
use crate::network::cni::Cni;
use crate::network::{Network, NetworkHandle};
use crate::node::host_checks::HostChecks;
use crate::node::host_monitor::PressureTimes;
use crate::node::node_info::SharedNodeInfo;
use crate::node::node_status::Registration;
use crate::plugins::csi::Csi;
use crate::plugins::devices::DeviceManager;
use crate::plugins::dra::DraManager;
use crate::pods::pauses::Pauses;
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_queue::PodQueue;
use crate::pods::pod_store::PodStore;
use crate::pods::readiness::Readiness;
use crate::pods::references::ReferenceCache;
use crate::resources::eviction::Evictions;
use crate::runtime::runtime_cache::RuntimeCache;
use crate::runtime::user_namespaces::UserRanges;
use crate::volumes::certificates::CertificateManager;
use crate::volumes::gate::VolumeGate;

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
        Self {
            pods: data.join("pods"),
            logs: data.join("logs/pods"),
            collected: collected.to_owned(),
            volumes: data.join("volumes"),
            seccomp: data.join("seccomp"),
        }
    }
}

/// The components that pod syncs and their steps use, grouped by topic.
pub struct KubeletContext {
    /// The kubelet's directories.
    pub paths: KubeletPaths,
    /// An API client with this node's identity.
    pub api: Api,
    /// The Event recorder.
    pub recorder: Recorder,
    /// This node's identity, settings and health.
    pub node: NodeContext,
    /// The pods of this node.
    pub pods: PodContext,
    /// The container runtime.
    pub runtime: RuntimeContext,
    /// Image pulls.
    pub images: ImageContext,
    /// The pod network.
    pub network: NetworkContext,
    /// Built-in volumes.
    pub volumes: VolumeContext,
    /// Device plugins, DRA drivers and CSI drivers.
    pub plugins: PluginContext,
    /// The counters behind the kubelet's metrics.
    pub counters: Counters,
}

impl std::fmt::Debug for KubeletContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KubeletContext")
            .field("name", &self.node.name)
            .field("paths", &self.paths)
            .finish_non_exhaustive()
    }
}

impl KubeletContext {
    /// Returns whether pods can be synced: the runtime's state and the pod list are known, and the network is open.
    pub fn is_ready(&self) -> bool {
        self.runtime.cache.is_known() && self.network.current.borrow().is_some() && self.pods.manager.is_loaded()
    }

    /// Returns a pod by UID from the API, or from the checkpoint until the pod list has synced.
    pub fn pod(&self, uid: &str) -> Option<Arc<Value>> {
        self.pods.manager.desired(uid)
    }

    /// Returns the address management, once the host's pod network is open.
    pub fn ipam(&self) -> Option<Arc<Ipam>> {
        self.network_handle().ipam()
    }

    /// Returns the node settings for the planner.
    pub fn node_info(&self) -> Arc<NodeInfo> {
        self.node.info.get()
    }

    /// Returns a read-only handle to the pod network.
    pub fn network_handle(&self) -> NetworkHandle {
        self.network.handle()
    }

    /// Returns a pod's directory.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.paths.pods.join(uid)
    }
}

/// This node's identity, settings and health.
pub struct NodeContext {
    /// The node's name.
    pub name: String,
    /// The port of the kubelet API, if it is served.
    pub port: Option<u16>,
    /// This node's membership and the cluster-wide settings.
    pub membership: watch::Receiver<Option<Arc<Membership>>>,
    /// The Node object, once it is known.
    pub object: watch::Sender<Option<Arc<Value>>>,
    /// The API server's error, while it rejects the writes that would make the Node Ready.
    pub rejection: watch::Sender<Option<String>>,
    /// Node settings for the planner.
    pub info: SharedNodeInfo,
    /// Whether the host can run a pod.
    pub host_checks: Arc<HostChecks>,
    /// The node pressure that the eviction manager has seen.
    pub pressure: watch::Sender<PressureTimes>,
    /// Whether the node is shutting down.
    pub shutting_down: watch::Sender<bool>,
}

impl NodeContext {
    /// Marks tokens signed by a rotated key as expired, so that they are renewed.
    pub fn expire_rotated_tokens(&self, observed: &mut Observed) {
        let since = self.membership.borrow().as_ref().and_then(|membership| membership.tokens_since);
        let Some(since) = since else { return };
        if clock::unix_seconds() < since {
            return;
        }

        for token in observed.tokens.values_mut().filter(|token| token.issued_at.as_second() < since) {
            token.expires_at = token.issued_at;
        }
    }
}

/// The pods of this node, and the state that their syncs share with other actors.
pub struct PodContext {
    /// The pods bound to this node.
    pub manager: Arc<PodManager>,
    /// The pods checkpointed by the previous run.
    pub last_known: Arc<PodStore>,
    /// The objects that pods reference.
    pub references: Arc<ReferenceCache>,
    /// Queues pod syncs.
    pub queue: PodQueue,
    /// Notified after every pod sync, which follows every change to a pod.
    pub planned: Arc<Notify>,
    /// The pods' readiness, for the data plane.
    pub readiness: Readiness,
    /// Pods that must be evicted.
    pub evictions: Evictions,
    /// The pods that a backup has frozen.
    pub pauses: Pauses,
}

impl PodContext {
    pub(crate) fn new(api: Api, manager: Arc<PodManager>, last_known: Arc<PodStore>, services: Informer) -> Self {
        let queue = PodQueue::default();

        Self {
            manager,
            references: Arc::new(ReferenceCache::new(api, services, last_known.clone(), queue.clone())),
            last_known,
            queue,
            planned: Arc::default(),
            readiness: Readiness::default(),
            evictions: Evictions::default(),
            pauses: Pauses::default(),
        }
    }
}

/// The container runtime, and what the kubelet knows about it.
pub struct RuntimeContext {
    /// The runtime's client.
    pub client: Arc<dyn ContainerRuntime>,
    /// The cached state of the runtime.
    pub cache: Arc<RuntimeCache>,
    /// The runtime's features, queried once.
    pub features: Arc<OnceCell<Features>>,
    /// The ID ranges allocated to pods with user namespaces.
    pub users: UserRanges,
}

impl RuntimeContext {
    pub(crate) fn new(client: Arc<dyn ContainerRuntime>, paths: &KubeletPaths) -> Self {
        Self {
            cache: Arc::new(RuntimeCache::new(client.clone())),
            client,
            features: Arc::default(),
            users: UserRanges::new(paths.pods.clone()),
        }
    }

    /// Returns the runtime's features.
    ///
    /// # Errors
    /// Fails if the runtime does not respond.
    pub async fn features(&self) -> Result<&Features, RuntimeError> {
        self.features.get_or_try_init(|| self.client.features()).await
    }
}

/// The sources, credentials and records of image pulls.
pub struct ImageContext {
    /// The runtime's image directory, queried once.
    pub dir: Arc<OnceCell<Option<PathBuf>>>,
    /// Records of which credentials pulled each image.
    pub records: Arc<PullRecords>,
    /// Fetches images from other nodes. `None` if there are no peers.
    pub peers: Option<Arc<dyn FetchImage>>,
    /// Image credential provider plugins.
    pub providers: CredentialProviders,
    /// The image pulls that are in progress.
    pub pulls: Arc<ActivePulls>,
}

/// The pod network and its state.
pub struct NetworkContext {
    /// The pod network. `None` until it is opened.
    pub current: watch::Sender<Option<Arc<dyn Network>>>,
    /// The error, if the pod network could not be opened.
    pub error: watch::Sender<Option<String>>,
    /// Whether the kernel enforces the network policies. Until it does, no pod is attached.
    pub policies_enforced: watch::Sender<bool>,
    /// The plugins that run after a pod is attached.
    pub cni: Cni,
}

impl NetworkContext {
    /// Creates the context. `simulated` replaces the host's pod network, which is otherwise opened later.
    pub(crate) fn new(simulated: Option<Arc<dyn Network>>, cni: Cni) -> Self {
        Self {
            // A simulated network has no policies.
            policies_enforced: watch::Sender::new(simulated.is_some()),
            current: watch::Sender::new(simulated),
            error: watch::Sender::new(None),
            cni,
        }
    }

    /// Returns a read-only handle to the pod network.
    pub fn handle(&self) -> NetworkHandle {
        NetworkHandle::new(self.current.subscribe())
    }
}

/// What the steps for built-in volumes need.
pub struct VolumeContext {
    /// Decides whether pods may use their built-in local volumes.
    pub gate: Arc<dyn VolumeGate>,
    /// Encrypts the saved tokens.
    pub(crate) token_key: SealKey,
    /// Obtains and renews the pods' certificates.
    pub(crate) certificates: CertificateManager,
}

/// The managers of the plugins that register with the kubelet.
pub struct PluginContext {
    /// The device plugin manager.
    pub devices: Arc<DeviceManager>,
    /// DRA drivers and prepared claims.
    pub claims: Arc<DraManager>,
    /// CSI drivers and mounted volumes.
    pub csi: Arc<Csi>,
}

/// The counters behind the kubelet's metrics.
#[derive(Default)]
pub struct Counters {
    /// Pod and container starts and terminations.
    pub lifecycle: Arc<Mutex<LifecycleCounters>>,
    /// Probe results.
    pub probes: Arc<Mutex<ProbeCounters>>,
}
