//! Starts a node's kubelet and wires its parts. Main function: [`start`].

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::kinds::{node::NODE, pod::POD, service::SERVICE};
use ipnet::IpNet;
use kubelet::observed::NodeFacts;
use kubelet::{Config, config, root::Root};
use net_cluster::seal::SealKey;
use net_pod::pod::{Congestion, PodNetwork, PodNetworkConfig, packet_size};
use node_api::{Api, Face, Informer};
use parking_lot::{Mutex, RwLock};
use runtime::ContainerRuntime;
use supervisor::{ActorSystem, Handle};
use tokio::sync::{Notify, OnceCell, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::cache::RuntimeCache;
use super::claims::{self, Claims};
use super::context::{KubeletContext, Membership, Places};
use super::csi::Csi;
use super::devices::{self, Devices};
use super::events::Recorder;
use super::evictor::{self, Evictor};
use super::network::{Network, told};
use super::node_object::{self, NodeKeeper, Registration};
use super::pods::Pods;
use super::providers::Providers;
use super::pulled::{FetchImage, Pulled};
use super::references::Watched;
use super::store::{self, PodStore};
use super::users::UserRanges;
use super::{Kubelet, RULES, Uid, csi, feed, files, plugins, pod_resources, shutdown};

/// Pause before the network is opened again after it could not be.
const NETWORK_PAUSE: Duration = Duration::from_secs(5);

/// Most processes of a container: one container must not take the machine's last process id.
const PIDS_MAX: i64 = 32_768;

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// What systemd-resolved tells of the servers that it asks itself.
const BEHIND_STUB: &str = "/run/systemd/resolve/resolv.conf";

/// What a kubelet is given by its node.
pub struct Setup {
    /// The node's name.
    pub name: String,
    /// Where others reach it.
    pub addresses: Vec<IpAddr>,
    /// What outlives a reboot; an absolute path.
    pub data_dir: PathBuf,
    /// What a reboot ends; an absolute path.
    pub state_dir: PathBuf,
    /// Where logs are collected; an absolute path.
    pub logs: PathBuf,
    /// Programs that know credentials for registries; an absolute path.
    pub providers: PathBuf,
    /// Files in it are pods; an absolute path.
    pub static_pods: PathBuf,
    /// Where plugins register that offer devices; an absolute path. The folder around it is the kubelet's, where drivers of storage look.
    pub device_plugins: PathBuf,
    /// Where its own endpoint listens, if it does.
    pub port: Option<u16>,
    /// Seals what is written down of pods.
    pub disk_key: [u8; 32],
    /// The API, as this node.
    pub api: Api,
    /// Who runs containers.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Who attaches pods; none opens this machine's own network once the node's ranges are known.
    pub network: Option<Arc<dyn Network>>,
    /// How images came.
    pub pulled: Arc<Pulled>,
    /// Other nodes' images.
    pub peer_images: Arc<dyn FetchImage>,
    /// What the cluster says of this node and to all kubelets; none until it is known.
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
    /// What its parts share.
    pub context: Arc<KubeletContext>,
    /// Its pods.
    pub pods: Handle<Uid>,
    /// Its Node object.
    pub node: Handle<()>,
    /// What pods use.
    pub evictor: Handle<()>,
}

impl Running {
    /// Ends its parts; what runs in containers goes on.
    pub async fn stop(&self) {
        self.evictor.stop().await;
        self.pods.stop().await;
        self.node.stop().await;
    }
}

/// Starts a kubelet; its parts end with `tasks` and the system.
pub fn start(system: &ActorSystem, setup: Setup, tasks: &mut JoinSet<()>) -> Running {
    let (state_dir, static_pods) = (setup.state_dir.clone(), setup.static_pods.clone());
    let folder = setup.device_plugins.parent().unwrap_or(&setup.device_plugins).to_owned();
    let kubelet = Arc::new(kubelet_context(setup));
    let made = kubelet.clone();
    let pods = system.host(RULES, move || Kubelet::new(made.clone()));
    // Nobody else has it yet.
    let _ = kubelet.handle.set(pods.clone());
    kubelet.references.wake_by(pods.clone());
    let (registered, registration) = watch::channel(None);
    let selector = format!("metadata.name={}", kubelet.name);
    let own = Informer::start(kubelet.api.clone(), &NODE, "", &[("fieldSelector", &selector)]);
    let (made, informer) = (kubelet.clone(), own.clone());
    let node = system
        .host(node_object::rules(), move || NodeKeeper::new(made.clone(), registration.clone(), informer.clone()));
    let made = kubelet.clone();
    let evictor = system.host(evictor::rules(), move || Evictor::new(made.clone()));
    tasks.spawn(feed::run(kubelet.clone()));
    tasks.spawn(files::follow(kubelet.clone(), static_pods));
    tasks.spawn(devices::serve(kubelet.devices.clone()));
    tasks.spawn(plugins::follow(kubelet.clone()));
    tasks.spawn(csi::node::keep(kubelet.clone()));
    tasks.spawn(csi::again::follow(kubelet.clone()));
    tasks.spawn(csi::limits::follow(kubelet.clone()));
    tasks.spawn(csi::usage::follow(kubelet.clone()));
    tasks.spawn(claims::slices::keep(kubelet.clone()));
    tasks.spawn(shutdown::follow(kubelet.clone()));
    let told = kubelet.clone();
    tasks.spawn(async move { pod_resources::serve(told, &folder).await });
    tasks.spawn(follow_membership(state_dir, kubelet.clone(), registered, node.clone()));
    tasks.spawn(wake_node(kubelet.clone(), own, node.clone()));
    Running { context: kubelet, pods, node, evictor }
}

fn kubelet_context(setup: Setup) -> KubeletContext {
    let places = Places::within(&setup.data_dir, &setup.logs);
    let facts = facts(&setup, &places);
    let csi = Csi::new(facts.root.clone());
    let Setup { name, api, runtime, .. } = setup;
    let selector = format!("spec.nodeName={name}");
    let services = Informer::start(api.of(Face::Proxy), &SERVICE, "", &[]);
    let pods = Pods::new(Informer::start(api.clone(), &POD, "", &[("fieldSelector", &selector)]));
    let last_known = PodStore::open(setup.data_dir.join(store::NAME), SealKey::from_bytes(setup.disk_key));
    let last_known = Arc::new(last_known);
    KubeletContext {
        membership: setup.membership,
        cache: RuntimeCache::new(runtime.clone()),
        pulled: setup.pulled,
        peer_images: Some(setup.peer_images),
        providers: Providers::new(setup.providers),
        port: setup.port,
        csi,
        claims: Claims::new(setup.data_dir.join("claims.json")),
        devices: Arc::new(Devices::new(setup.device_plugins, setup.data_dir.join("device-resources"))),
        runtime,
        network: watch::Sender::new(setup.network),
        network_error: RwLock::default(),
        pods,
        references: Watched::new(api.clone(), services, last_known.clone()),
        last_known,
        recorder: Recorder::start(api.clone(), &name),
        node: watch::Sender::new(None),
        facts: RwLock::new(Arc::new(facts)),
        users: UserRanges::new(places.pods.clone()),
        features: OnceCell::new(),
        places,
        images_folder: OnceCell::new(),
        evictions: Mutex::default(),
        shutting_down: watch::Sender::new(false),
        planned: Notify::new(),
        handle: OnceLock::new(),
        ending: AtomicBool::new(false),
        api,
        name,
    }
}

fn facts(setup: &Setup, places: &Places) -> NodeFacts {
    let text = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let hostname = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    NodeFacts {
        name: setup.name.clone(),
        addresses: setup.addresses.clone(),
        pods_dir: places.pods.clone(),
        volumes_dir: places.volumes.clone(),
        root: Root::new(setup.device_plugins.parent().unwrap_or(&setup.device_plugins)),
        logs_dir: places.logs.clone(),
        cgroup_root: PathBuf::from("/mesh").join(&setup.name).join("pods"),
        pids_max: Some(PIDS_MAX),
        resolv_conf: resolv_conf(text),
        hosts: text("/etc/hosts"),
        hostname,
        runtime: "containerd".to_owned(),
        ..NodeFacts::default()
    }
}

/// Where this machine asks for names. A stub on a loopback address is no use in pods: behind it are the servers that it asks.
fn resolv_conf(read: impl Fn(&str) -> String) -> String {
    let own = read(RESOLV_CONF);
    let servers = own.lines().filter_map(|line| line.trim().strip_prefix("nameserver"));
    let mut servers = servers.filter_map(|server| server.trim().parse::<IpAddr>().ok()).peekable();
    let is_stub = servers.peek().is_some() && servers.all(|server| server.is_loopback());
    let behind = if is_stub { read(BEHIND_STUB) } else { String::new() };
    if behind.is_empty() { own } else { behind }
}

/// Takes over what the replicated membership says of this node, and opens the network once its ranges are known. More may follow.
async fn follow_membership(
    state_dir: PathBuf,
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
            note_cluster(&kubelet, &known);
            registered.send_replace(Some(known.registration.clone()));
            let ranges = &known.registration.pod_ranges;
            own = match own {
                _ if is_given => None,
                Some((network, before)) if before == *ranges => Some((network, before)),
                before => Some((open_network(&state_dir, &kubelet, before, ranges, &node).await, ranges.clone())),
            };
            own.iter().for_each(|(network, _)| set_congestion(network, &kubelet));
            node.refresh(());
        }
        if membership.changed().await.is_err() {
            return;
        }
    }
}

fn note_cluster(kubelet: &KubeletContext, cluster: &Membership) {
    let (config, wrong) = Config::read(cluster.kubelet_config.as_deref().unwrap_or_default());
    let mut facts = kubelet.facts.write();
    let mut changed = (**facts).clone();
    (changed.cluster_domain, changed.cluster_dns) = (cluster.domain.clone(), cluster.dns.clone());
    let mut addresses: Vec<IpAddr> = Vec::new();
    for address in cluster.registration.addresses.iter().chain(&changed.addresses) {
        if addresses.iter().all(|known| known.is_ipv4() != address.is_ipv4()) {
            addresses.push(*address);
        }
    }
    let moved = std::mem::replace(&mut changed.addresses, addresses) != changed.addresses;
    if changed.config != config {
        info!(?config, "the settings of all kubelets are others now");
        changed.config = config;
    }
    *facts = Arc::new(changed);
    drop(facts);
    if moved {
        // Their status has the node's address as `hostIP`, and as `podIP` with host networking.
        kubelet.pods.list().iter().for_each(|pod| kubelet.wake(api::meta::uid(pod)));
    }
    for why in wrong {
        let message = format!("ConfigMap kube-system/{}: {why}", config::NAME);
        warn!(message, "a setting of all kubelets is not used");
        kubelet.recorder.node(&kubelet.name, "Warning", "InvalidKubeletConfig", &message);
    }
}

fn set_congestion(network: &PodNetwork, kubelet: &KubeletContext) {
    let within = kubelet.membership.borrow().as_ref().map(|known| known.ranges.clone()).unwrap_or_default();
    let congestion = Congestion { control: kubelet.facts().config.congestion.clone(), within };
    if let (Err(error), Some(control)) = (network.set_congestion(&congestion), &congestion.control) {
        let message =
            format!("podCongestionControl: the kernel refuses {control} ({error}), so pods have this machine's own");
        warn!(message, "a setting of all kubelets is not used");
        kubelet.recorder.node(&kubelet.name, "Warning", "CongestionControlUnavailable", &message);
    }
}

/// Opens the network, or has the one that is open take up more ranges.
async fn open_network(
    state_dir: &Path,
    kubelet: &KubeletContext,
    before: Option<(PodNetwork, Vec<IpNet>)>,
    ranges: &[IpNet],
    node: &Handle<()>,
) -> PodNetwork {
    let mtu = u32::from(packet_size(&kubelet.facts.read().addresses));
    loop {
        let config = PodNetworkConfig { ranges: ranges.to_vec(), state_dir: state_dir.to_owned(), mtu };
        let opened = match &before {
            Some((network, _)) => Ok(network.add_ranges(config.ranges).await.map(|()| network.clone())),
            None => tokio::task::spawn_blocking(move || PodNetwork::open(config)).await,
        };
        let why = match opened {
            Ok(Ok(network)) => {
                set_congestion(&network, kubelet);
                *kubelet.network_error.write() = None;
                kubelet.network.send_replace(Some(Arc::new(network.clone()) as Arc<dyn Network>));
                return network;
            }
            Ok(Err(error)) => told(&error),
            Err(panic) => panic.to_string(),
        };
        if kubelet.network_error.write().replace(why.clone()).is_none() {
            warn!(error = why, "the pods' network is not ready, trying on");
        }
        node.refresh(());
        tokio::time::sleep(NETWORK_PAUSE).await;
    }
}

/// Looks at the Node object when it or what it tells of has changed.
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
    let network = async {
        let mut network = kubelet.network.subscribe();
        while network.changed().await.is_ok() {
            node.refresh(());
        }
    };
    let runtime = async {
        let mut told = kubelet.cache.told();
        while told.changed().await.is_ok() {
            node.refresh(());
        }
    };
    let devices = async {
        let mut offered = kubelet.devices.changes();
        while offered.changed().await.is_ok() {
            node.refresh(());
        }
    };
    let volumes = async {
        let mut mounted = kubelet.csi.changes();
        while mounted.changed().await.is_ok() {
            node.refresh(());
        }
    };
    let shutdown = async {
        let mut told = kubelet.shutting_down.subscribe();
        while told.changed().await.is_ok() {
            node.refresh(());
        }
    };
    tokio::join!(synced, changes, network, runtime, devices, volumes, shutdown);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_ask_the_servers_behind_a_stub() {
        let check = |own: &str, behind: &str, expect: &str| {
            let read = |path: &str| if path == RESOLV_CONF { own.to_owned() } else { behind.to_owned() };
            assert_eq!(resolv_conf(read), expect);
        };
        check("nameserver 127.0.0.53\n", "nameserver 192.0.2.1\n", "nameserver 192.0.2.1\n");
        check("nameserver 192.0.2.2\n", "nameserver 192.0.2.1\n", "nameserver 192.0.2.2\n");
        check("nameserver 127.0.0.1\n", "", "nameserver 127.0.0.1\n");
        check("", "nameserver 192.0.2.1\n", "");
    }
}
