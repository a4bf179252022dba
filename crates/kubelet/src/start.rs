//! Starts a node's kubelet and connects its components.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::service::SERVICE;
use api_client::{Api, ApiIdentity, Informer};
use container_runtime::ContainerRuntime;
use ipnet::IpNet;
use kubelet_core::observed::NodeInfo;
use kubelet_core::root_dir::Root;
use kubelet_core::{Config, config};
use net_cluster::seal::SealKey;
use net_pod::pod::{AddressHistory, Congestion, PodNetwork, PodNetworkConfig, pod_mtu};
use parking_lot::{Mutex, RwLock};
use supervisor::{ActorSystem, Handle};
use tokio::sync::{Notify, OnceCell, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};

use crate::context::{KubeletContext, KubeletPaths, Membership};
use crate::events::Recorder;
use crate::images::credential_providers::CredentialProviders;
use crate::images::pull_records::{FetchImage, PullRecords};
use crate::logs::log_links;
use crate::network::cni::{Cni, CniSettings};
use crate::network::{Network, error_chain};
use crate::node::host_checks::{self, HostChecks};
use crate::node::node_status::{self, NodeStatusManager, Registration};
use crate::node::{host_files, node_shutdown};
use crate::plugins::csi::Csi;
use crate::plugins::devices::{self, DeviceManager};
use crate::plugins::dra::{self, DraManager};
use crate::plugins::{csi, plugin_watcher, pod_resources};
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_store::PodStore;
use crate::pods::references::ReferenceCache;
use crate::pods::{reboot, static_pods, sync_triggers};
use crate::resources::eviction::{self, EvictionManager};
use crate::runtime::runtime_cache::RuntimeCache;
use crate::runtime::user_namespaces::UserRanges;
use crate::{Kubelet, RULES, Uid};

/// The retry delay after the pod network fails to open.
const NETWORK_RETRY_DELAY: Duration = Duration::from_secs(5);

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
    /// This node's membership and the cluster-wide settings. `None` until they are known.
    pub membership: watch::Receiver<Option<Arc<Membership>>>,
}

impl std::fmt::Debug for Setup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Setup").field("name", &self.name).field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

/// A running kubelet.
#[derive(Debug)]
pub struct Running {
    /// The shared state.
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

/// Starts a kubelet. Its components stop with `tasks` and `system`.
pub fn start(system: &ActorSystem, setup: Setup, tasks: &mut JoinSet<()>) -> Running {
    let (state_dir, static_pods) = (setup.state_dir.clone(), setup.static_pods.clone());
    let dir = setup.device_plugins.parent().unwrap_or(&setup.device_plugins).to_owned();
    let uses_host_network = setup.network.is_none();
    let data_dir = setup.data_dir.clone();
    let kubelet = Arc::new(kubelet_context(setup));
    let history = reboot::address_history(&kubelet, &data_dir);
    tasks.spawn(host_checks::run(kubelet.clone(), uses_host_network));

    kubelet.cni.install();
    crate::volumes::export::adopt_pods(&kubelet.node_info());
    host_files::refresh(&kubelet.node_info);
    log_links::repair_modes(&kubelet.paths.collected, &kubelet.paths.logs);
    let made = kubelet.clone();
    let pods = system.host(RULES, move || Kubelet::new(made.clone()));
    // This cannot fail, because nothing else has set the handle yet.
    let _ = kubelet.handle.set(pods.clone());
    kubelet.references.wake_by(pods.clone());
    let (registered, registration) = watch::channel(None);
    let selector = format!("metadata.name={}", kubelet.name);
    let own = Informer::start(kubelet.api.clone(), &NODE, "", &[("fieldSelector", &selector)]);
    let (made, informer) = (kubelet.clone(), own.clone());
    let node = system.host(node_status::rules(), move || {
        NodeStatusManager::new(made.clone(), registration.clone(), informer.clone())
    });
    let made = kubelet.clone();
    let evictor = system.host(eviction::rules(), move || EvictionManager::new(made.clone()));
    tasks.spawn(sync_triggers::run(kubelet.clone()));
    tasks.spawn(static_pods::run(kubelet.clone(), static_pods));
    tasks.spawn(devices::serve(kubelet.devices.clone()));
    tasks.spawn(plugin_watcher::run(kubelet.clone()));
    tasks.spawn(csi::csi_node::run(kubelet.clone()));
    tasks.spawn(csi::republish::run(kubelet.clone()));
    tasks.spawn(csi::unmount::retry_unstage(kubelet.clone()));
    tasks.spawn(csi::limits::run(kubelet.clone()));
    tasks.spawn(csi::volume_stats::run(kubelet.clone()));
    tasks.spawn(dra::resource_slices::run(kubelet.clone()));
    tasks.spawn(node_shutdown::run(kubelet.clone()));
    let context = kubelet.clone();
    tasks.spawn(async move { pod_resources::serve(context, &dir).await });
    tasks.spawn(crate::runtime::cri::serve(kubelet.clone(), state_dir.clone()));
    tasks.spawn(follow_membership(state_dir, history, kubelet.clone(), registered, node.clone()));
    tasks.spawn(wake_node(kubelet.clone(), own, node.clone()));
    Running { context: kubelet, pods, node, evictor }
}

fn kubelet_context(setup: Setup) -> KubeletContext {
    let paths = KubeletPaths::within(&setup.data_dir, &setup.logs);
    let node_info = node_info(&setup, &paths);
    let csi = Csi::new(node_info.root.clone());
    let Setup { name, api, runtime, .. } = setup;
    let selector = format!("spec.nodeName={name}");
    let services = Informer::start(api.as_identity(ApiIdentity::Proxy), &SERVICE, "", &[]);
    let pods = PodManager::new(Informer::start(api.clone(), &POD, "", &[("fieldSelector", &selector)]));
    let last_known = PodStore::open(&setup.data_dir, SealKey::from_bytes(setup.disk_key));
    let last_known = Arc::new(last_known);
    KubeletContext {
        cni: Cni::new(setup.cni.clone(), &setup.data_dir),
        membership: setup.membership,
        cache: RuntimeCache::new(runtime.clone()),
        pulled: setup.pulled,
        peer_images: Some(setup.peer_images),
        providers: CredentialProviders::new(setup.providers),
        port: setup.port,
        csi,
        claims: DraManager::new(setup.data_dir.join("claims.json")),
        devices: Arc::new(DeviceManager::new(setup.device_plugins, setup.data_dir.join("device-resources"))),
        runtime,
        // A simulated network has no policies.
        policies_enforced: watch::Sender::new(setup.network.is_some()),
        readiness: Default::default(),
        disk_key: SealKey::from_bytes(setup.disk_key),
        network: watch::Sender::new(setup.network),
        network_error: RwLock::default(),
        host_checks: HostChecks::default(),
        pods,
        references: ReferenceCache::new(api.clone(), services, last_known.clone()),
        last_known,
        recorder: Recorder::start(api.clone(), &name),
        node: watch::Sender::new(None),
        node_info: RwLock::new(Arc::new(node_info)),
        users: UserRanges::new(paths.pods.clone()),
        features: OnceCell::new(),
        paths,
        images_dir: OnceCell::new(),
        evictions: Mutex::default(),
        counters: Mutex::default(),
        probes: Mutex::default(),
        pauses: Default::default(),
        shutting_down: watch::Sender::new(false),
        planned: Notify::new(),
        handle: OnceLock::new(),
        leaving: AtomicBool::new(false),
        api,
        name,
    }
}

fn node_info(setup: &Setup, paths: &KubeletPaths) -> NodeInfo {
    let hostname = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    NodeInfo {
        name: setup.name.clone(),
        addresses: setup.addresses.clone(),
        pods_dir: paths.pods.clone(),
        volumes_dir: paths.volumes.clone(),
        root: Root::new(setup.device_plugins.parent().unwrap_or(&setup.device_plugins)),
        logs_dir: paths.logs.clone(),
        cgroup_root: PathBuf::from("/mesh").join(&setup.name).join("pods"),
        pids_max: Some(PIDS_MAX),
        hostname,
        runtime: "containerd".to_owned(),
        ..NodeInfo::default()
    }
}

/// Applies membership changes for this node. Opens the pod network once its CIDRs are known, and adds CIDRs that appear
/// later.
async fn follow_membership(
    state_dir: PathBuf,
    history: AddressHistory,
    kubelet: Arc<KubeletContext>,
    registered: watch::Sender<Option<Registration>>,
    node: Handle<()>,
) {
    let mut membership = kubelet.membership.clone();
    let is_given = kubelet.network.borrow().is_some();
    let mut own: Option<(PodNetwork, Vec<IpNet>)> = None;
    loop {
        let known = membership.borrow_and_update().clone();
        if let Some(known) = known {
            apply_cluster_settings(&kubelet, &known);
            reboot::estimate_allocatable(&kubelet);
            // The Node must exist to report that the network cannot be opened.
            if own.is_none() {
                registered.send_replace(Some(known.registration.clone()));
            }
            let ranges = &known.registration.pod_ranges;
            own = match own {
                _ if is_given => None,
                Some((network, before)) if before == *ranges => Some((network, before)),
                before => {
                    Some((open_network(&state_dir, &history, &kubelet, before, ranges, &node).await, ranges.clone()))
                }
            };
            own.iter().for_each(|(network, _)| set_congestion(network, &kubelet));
            // A new CIDR appears in the Node only now, so that every pod created afterwards gets an address from it.
            registered.send_replace(Some(known.registration.clone()));
            node.refresh(());
        }
        tokio::select! {
            changed = membership.changed() => if changed.is_err() { return },
            () = guard_routes(own.as_ref().map(|(network, _)| network)) => {}
        }
    }
}

/// Restores the pod network's routes whenever another program deletes them. Never returns.
async fn guard_routes(network: Option<&PodNetwork>) {
    let Some(network) = network else { return std::future::pending().await };
    loop {
        let Err(error) = network.guard_routes().await;
        warn!(error = error_chain(&error), "cannot guard the pod routes; retrying");
        tokio::time::sleep(NETWORK_RETRY_DELAY).await;
    }
}

fn apply_cluster_settings(kubelet: &KubeletContext, cluster: &Membership) {
    let (config, errors) = Config::read(cluster.kubelet_config.as_deref().unwrap_or_default());
    let mut node_info = kubelet.node_info.write();
    let mut changed = (**node_info).clone();
    (changed.cluster_domain, changed.cluster_dns) = (cluster.domain.clone(), cluster.dns.clone());
    let mut addresses: Vec<IpAddr> = Vec::new();
    for address in cluster.registration.addresses.iter().chain(&changed.addresses) {
        if addresses.iter().all(|known| known.is_ipv4() != address.is_ipv4()) {
            addresses.push(*address);
        }
    }
    let moved = std::mem::replace(&mut changed.addresses, addresses) != changed.addresses;
    if changed.config != config {
        info!(?config, "the kubelet configuration changed");
        changed.config = config;
    }
    *node_info = Arc::new(changed);
    drop(node_info);
    if moved {
        // Pod statuses contain the node's address as `hostIP`, and as `podIP` with host networking.
        kubelet.pods.list().iter().for_each(|pod| kubelet.wake(api::meta::uid(pod)));
    }
    for why in errors {
        let message = format!("ConfigMap kube-system/{}: {why}", config::NAME);
        warn!(message, "ignoring an invalid kubelet setting");
        kubelet.recorder.node(&kubelet.name, "Warning", "InvalidKubeletConfig", &message);
    }
}

fn set_congestion(network: &PodNetwork, kubelet: &KubeletContext) {
    let within = kubelet.membership.borrow().as_ref().map(|known| known.ranges.clone()).unwrap_or_default();
    let congestion = Congestion { control: kubelet.node_info().config.congestion.clone(), within };
    if let (Err(error), Some(control)) = (network.set_congestion(&congestion), &congestion.control) {
        let message =
            format!("podCongestionControl: the kernel rejected {control} ({error}); pods use the host's default");
        warn!(message, "ignoring an unsupported kubelet setting");
        kubelet.recorder.node(&kubelet.name, "Warning", "CongestionControlUnavailable", &message);
    }
}

/// Opens the pod network or adds CIDRs to the open one, retrying until it succeeds.
async fn open_network(
    state_dir: &Path,
    history: &AddressHistory,
    kubelet: &KubeletContext,
    before: Option<(PodNetwork, Vec<IpNet>)>,
    ranges: &[IpNet],
    node: &Handle<()>,
) -> PodNetwork {
    let mtu = u32::from(pod_mtu(&kubelet.node_info.read().addresses));
    loop {
        let config = PodNetworkConfig { ranges: ranges.to_vec(), state_dir: state_dir.to_owned(), mtu };
        let history = history.clone();
        let opened = match &before {
            Some((network, _)) => Ok(network.add_ranges(config.ranges).await.map(|()| network.clone())),
            None => tokio::task::spawn_blocking(move || PodNetwork::resume(config, history)).await,
        };
        let why = match opened {
            Ok(Ok(network)) => {
                set_congestion(&network, kubelet);
                *kubelet.network_error.write() = None;
                kubelet.network.send_replace(Some(Arc::new(network.clone()) as Arc<dyn Network>));
                return network;
            }
            Ok(Err(error)) => error_chain(&error),
            Err(panic) => panic.to_string(),
        };
        if kubelet.network_error.write().replace(why.clone()).is_none() {
            warn!(error = why, "the pod network is not ready; retrying");
        }
        node.refresh(());
        tokio::time::sleep(NETWORK_RETRY_DELAY).await;
    }
}

/// Triggers a Node status update whenever the Node object or anything that it reports changes.
async fn wake_node(kubelet: Arc<KubeletContext>, own: Informer, node: Handle<()>) {
    let synced = async {
        own.wait_synced().await;
        node.refresh(());
    };
    let changes = async {
        let mut changes = own.changes();
        loop {
            changes.next().await;
            node.refresh(());
        }
    };

    tokio::join!(
        synced,
        changes,
        wake_on_change(kubelet.network.subscribe(), &node),
        wake_on_change(kubelet.cache.watch_outage(), &node),
        wake_on_change(kubelet.host_checks.changes(), &node),
        wake_on_change(kubelet.devices.changes(), &node),
        wake_on_change(kubelet.csi.changes(), &node),
        wake_on_change(kubelet.shutting_down.subscribe(), &node),
    );
}

async fn wake_on_change<T>(mut changes: watch::Receiver<T>, node: &Handle<()>) {
    while changes.changed().await.is_ok() {
        node.refresh(());
    }
}
