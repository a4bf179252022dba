//! Starts a node's kubelet and connects its components.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::kinds::pod::POD;
use api::kinds::service::SERVICE;
use api_client::{Api, ApiIdentity, Informer};
use container_runtime::ContainerRuntime;
use kubelet_core::config::Config;
use kubelet_core::observed::NodeInfo;
use kubelet_core::root_dir::Root;
use net_cluster::seal::SealKey;
use supervisor::{ActorSystem, Handle};
use tokio::sync::watch;

use crate::Uid;
use crate::actors::{self, ActorSettings};
use crate::context::{
    Counters, ImageContext, KubeletContext, KubeletPaths, Membership, NetworkContext, NodeContext, PluginContext,
    PodContext, RuntimeContext, VolumeContext,
};
use crate::events::Recorder;
use crate::images::credential_providers::CredentialProviders;
use crate::images::pull_records::{FetchImage, PullRecords};
use crate::logs::log_links;
use crate::network::Network;
use crate::network::cni::{Cni, CniSettings};
use crate::node::host_files;
use crate::node::node_info::SharedNodeInfo;
use crate::plugins::csi::{self, Csi};
use crate::plugins::devices::DeviceManager;
use crate::plugins::dra::DraManager;
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_store::PodStore;
use crate::pods::reboot;
use crate::volumes::certificates::{self, CertificateManager};
use crate::volumes::export;
use crate::volumes::gate::VolumeGate;

/// The PID limit per container, so that one container cannot exhaust the host's PIDs.
const PIDS_MAX: i64 = 32_768;

/// The parameters for starting a kubelet.
pub struct Setup {
    /// The node's name.
    pub name: String,
    /// The node's IP addresses.
    pub addresses: Vec<IpAddr>,
    /// The absolute path of the data directory, which survives reboots.
    pub data_dir: PathBuf,
    /// The absolute path of the runtime state directory, which a reboot clears.
    pub state_dir: PathBuf,
    /// The absolute path where log collectors look.
    pub logs: PathBuf,
    /// The absolute path of the credential provider directory.
    pub providers: PathBuf,
    /// The absolute path of the static pod manifest directory.
    pub static_pods: PathBuf,
    /// The absolute path where device plugins register. Its parent is the kubelet root directory, which CSI drivers
    /// use.
    pub device_plugins: PathBuf,
    /// Whether the node's disk mostly holds other data.
    pub shared_disk: bool,
    /// The port of the kubelet API, if it is served.
    pub port: Option<u16>,
    /// The key that encrypts the pod checkpoint.
    pub disk_key: [u8; 32],
    /// An API client with this node's identity.
    pub api: Api,
    /// The container runtime.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// The pod network. With `None`, the host's pod network is opened once the node's CIDRs are known.
    pub network: Option<Arc<dyn Network>>,
    /// The CNI settings.
    pub cni: CniSettings,
    /// The image pull records.
    pub pulled: Arc<PullRecords>,
    /// Fetches images from other nodes.
    pub peer_images: Arc<dyn FetchImage>,
    /// Decides whether pods may use their built-in local volumes.
    pub volume_gate: Arc<dyn VolumeGate>,
    /// This node's membership and the cluster-wide settings. `None` until they are known.
    pub membership: watch::Receiver<Option<Arc<Membership>>>,
}

impl Setup {
    fn default_config(&self) -> Config {
        if self.shared_disk { Config::for_shared_disk() } else { Config::default() }
    }

    fn root_dir(&self) -> &Path {
        self.device_plugins.parent().unwrap_or(&self.device_plugins)
    }
}

impl std::fmt::Debug for Setup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Setup").field("name", &self.name).field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

/// A running kubelet.
#[derive(Debug)]
pub struct Running {
    /// The kubelet's components.
    pub context: Arc<KubeletContext>,
    /// Queues pod syncs.
    pub pods: Handle<Uid>,
    /// Queues Node status updates.
    pub node: Handle<()>,
    /// Queues runs of the eviction manager.
    pub evictor: Handle<()>,
}

impl Running {
    /// Stops the kubelet's components. Containers keep running.
    pub async fn stop(&self) {
        self.evictor.stop().await;
        self.pods.stop().await;
        self.node.stop().await;
    }
}

/// Starts a kubelet. Its actors stop with `system`.
pub fn start(system: &ActorSystem, setup: Setup) -> Running {
    let kubelet = Arc::new(kubelet_context(&setup));
    let settings = ActorSettings {
        address_history: reboot::address_history(&kubelet.pods.last_known, &kubelet.paths.pods, &setup.data_dir),
        root_dir: setup.root_dir().to_owned(),
        default_config: setup.default_config(),
        uses_host_network: setup.network.is_none(),
        state_dir: setup.state_dir,
        static_pods_dir: setup.static_pods,
    };

    kubelet.network.cni.install();
    export::adopt_pods(&kubelet.node_info());
    host_files::refresh(&kubelet.node.info);
    log_links::repair_modes(&kubelet.paths.collected, &kubelet.paths.logs);

    actors::start(system, &kubelet, &settings)
}

fn kubelet_context(setup: &Setup) -> KubeletContext {
    let Setup { name, api, runtime, data_dir, .. } = setup;
    let paths = KubeletPaths::within(data_dir, &setup.logs);
    let node_info = node_info(setup, &paths);
    let disk_key = SealKey::from_bytes(setup.disk_key);
    let recorder = Recorder::start(api.clone(), name);
    let node = watch::Sender::new(None);

    let selector = format!("spec.nodeName={name}");
    let services = Informer::start(api.as_identity(ApiIdentity::Proxy), &SERVICE, "", &[]);
    let bound = Informer::start(api.clone(), &POD, "", &[("fieldSelector", &selector)]);
    let last_known = Arc::new(PodStore::open(data_dir, disk_key.clone()));
    let pods = Arc::new(PodManager::new(bound, last_known.clone()));

    let csi_handles = csi::Handles {
        name: name.clone(),
        api: api.clone(),
        recorder: recorder.clone(),
        node: node.subscribe(),
        pods: pods.clone(),
        pods_dir: paths.pods.clone(),
    };

    let pods = PodContext::new(api.clone(), pods, last_known, services);
    let certificates = CertificateManager::new(certificates::Handles {
        api: api.clone(),
        recorder: recorder.clone(),
        node: node.subscribe(),
        queue: pods.queue.clone(),
        pods_dir: paths.pods.clone(),
        disk_key: disk_key.clone(),
    });

    KubeletContext {
        runtime: RuntimeContext::new(runtime.clone(), &paths),
        images: ImageContext {
            dir: Arc::default(),
            records: setup.pulled.clone(),
            peers: Some(setup.peer_images.clone()),
            providers: CredentialProviders::new(setup.providers.clone()),
            pulls: Arc::default(),
        },
        network: NetworkContext::new(setup.network.clone(), Cni::new(setup.cni.clone(), data_dir)),
        volumes: VolumeContext { gate: setup.volume_gate.clone(), token_key: disk_key, certificates },
        plugins: PluginContext {
            csi: Arc::new(Csi::new(node_info.root.clone(), csi_handles)),
            claims: Arc::new(DraManager::new(data_dir.join("claims.json"))),
            devices: Arc::new(DeviceManager::new(setup.device_plugins.clone(), data_dir.join("device-resources"))),
        },
        pods,
        node: NodeContext {
            name: name.clone(),
            port: setup.port,
            membership: setup.membership.clone(),
            object: node,
            rejection: watch::Sender::new(None),
            info: SharedNodeInfo::new(node_info),
            host_checks: Arc::default(),
            pressure: watch::Sender::default(),
            shutting_down: watch::Sender::new(false),
        },
        counters: Counters::default(),
        api: api.clone(),
        recorder,
        paths,
    }
}

fn node_info(setup: &Setup, paths: &KubeletPaths) -> NodeInfo {
    let hostname = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    NodeInfo {
        name: setup.name.clone(),
        addresses: setup.addresses.clone(),
        pods_dir: paths.pods.clone(),
        volumes_dir: paths.volumes.clone(),
        root: Root::new(setup.root_dir()),
        logs_dir: paths.logs.clone(),
        cgroup_root: PathBuf::from("/mesh").join(&setup.name).join("pods"),
        pids_max: Some(PIDS_MAX),
        hostname,
        runtime: "containerd".to_owned(),
        config: setup.default_config(),
        ..NodeInfo::default()
    }
}
