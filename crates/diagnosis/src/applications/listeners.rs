//! Checks that this node's pods listen on the target ports of their Services.
//!
//! Only a digest of the closed ports is gossiped, because they may not fit. Voters fetch them when it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::{condition, meta};
use api_client::Informer;
use api_views::{Pod, Service};
use container_runtime::ContainerState;
use controllers::verdict::sockets::{ClosedPort, ClosedPorts, Listener, Transport};
use controllers::verdict::{ServiceIndex, target_port};
use kubelet::KubeletContext;
use kubelet::pods::pod_manager::PodManager;
use kubelet::runtime::runtime_cache::RuntimeCache;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing::warn;

use super::{Applications, socket_tables};

/// The gossip section with the digest of a member's closed ports, or `null` if it has none.
pub(super) const SECTION: &str = "closed-ports";

const PERIOD: Duration = Duration::from_secs(10);

/// A listener can move without changing the number of sockets. So one pod's tables are read again at this interval.
const REREAD_INTERVAL: Duration = Duration::from_secs(30);

/// The parts of the kubelet that know the pods, their processes and the Services.
#[derive(Clone)]
pub struct KubeletHandles {
    pods: Arc<PodManager>,
    cache: Arc<RuntimeCache>,
    services: Informer,
}

impl KubeletHandles {
    /// Clones the handles from the kubelet.
    pub fn of(kubelet: &KubeletContext) -> Self {
        Self {
            pods: kubelet.pods.manager.clone(),
            cache: kubelet.runtime.cache.clone(),
            services: kubelet.pods.references.services().clone(),
        }
    }

    fn is_synced(&self) -> bool {
        self.pods.synced() && self.services.synced() && self.cache.is_known()
    }

    /// Returns the running pods whose sockets are visible, each with one of its processes.
    fn running(&self) -> Vec<(Pod, u32)> {
        let mut pids = BTreeMap::new();
        for container in self.cache.containers() {
            if let ContainerState::Running { pid, .. } = container.state {
                pids.insert((container.pod.namespace, container.pod.name), pid);
            }
        }

        // The lookup is by name, because a static pod has another UID in the API.
        let with_pod = |((namespace, name), pid): ((String, String), u32)| {
            Some((Pod::from(self.pods.bound().get(&namespace, &name)?), pid))
        };

        // A runtime such as gVisor or Kata has its own network stack.
        pids.into_iter().filter_map(with_pod).filter(|(pod, _)| pod.spec().runtime_class_name().is_empty()).collect()
    }

    /// Returns the ready pods that a Service leads to, by UID.
    fn targets(&self) -> BTreeMap<String, Target> {
        let mut pods = self.running();
        pods.retain(|(pod, _)| condition::holds(pod.as_value(), "Ready") && !meta::is_being_deleted(pod.as_value()));

        let namespaces: BTreeSet<&str> = pods.iter().map(|(pod, _)| pod.metadata().namespace()).collect();
        let services = self.services.list().into_iter().filter(|service| namespaces.contains(meta::namespace(service)));
        let index = ServiceIndex::new(services.map(Service::from));

        let mut targets = BTreeMap::new();
        for (pod, pid) in &pods {
            let mut ports: BTreeMap<Transport, BTreeSet<u16>> = BTreeMap::new();
            for port in index.selecting(pod).into_iter().flat_map(|service| service.spec().ports()) {
                if let Some(transport) = Transport::of(port.protocol()) {
                    ports.entry(transport).or_default().extend(target_port(port, pod));
                }
            }

            if !ports.is_empty() {
                let socket_counts = socket_tables::counts(*pid);
                let target = Target { pid: *pid, addresses: addresses(pod), ports, socket_counts };
                targets.insert(pod.metadata().uid().to_owned(), target);
            }
        }
        targets
    }
}

fn addresses(pod: &Pod) -> Vec<IpAddr> {
    pod.status().pod_ips().iter().filter_map(|address| address.ip().parse().ok()).collect()
}

/// A pod to check. While this stays the same, the last result is reused.
#[derive(Clone, PartialEq, Eq)]
struct Target {
    pid: u32,
    addresses: Vec<IpAddr>,
    ports: BTreeMap<Transport, BTreeSet<u16>>,
    socket_counts: String,
}

struct Reading {
    target: Target,
    closed: BTreeSet<ClosedPort>,
    taken: Instant,
}

impl Reading {
    fn take(target: Target) -> io::Result<Self> {
        let mut closed = BTreeSet::new();

        for (&transport, ports) in &target.ports {
            let sockets = socket_tables::listening(target.pid, transport)?;
            for &port in ports {
                let listener = Listener::find(&sockets, &target.addresses, port);
                if listener != Listener::Open {
                    closed.insert(ClosedPort { transport, port, listener });
                }
            }
        }
        Ok(Self { target, closed, taken: Instant::now() })
    }
}

/// The listeners of this node's pods.
#[derive(Default)]
pub(super) struct LocalListeners {
    kubelet: OnceLock<KubeletHandles>,
    /// `None` until the first check.
    closed_ports: Mutex<Option<ClosedPorts>>,
}

impl LocalListeners {
    pub(super) fn closed_ports(&self) -> Option<ClosedPorts> {
        self.closed_ports.lock().clone()
    }

    /// Reads the sockets of the pod with this address now. Returns `None` if there is no such pod here, or its sockets
    /// cannot be read.
    pub(super) async fn find(&self, transport: Transport, address: SocketAddr) -> Option<Listener> {
        // Any member can request this, so it gets one thread at most.
        static READERS: Semaphore = Semaphore::const_new(1);
        let _permit = READERS.acquire().await.ok()?;

        let mut pods = self.kubelet.get()?.running().into_iter();
        let (_, pid) = pods.find(|(pod, _)| !pod.spec().host_network() && addresses(pod).contains(&address.ip()))?;

        let sockets = spawn_blocking(move || socket_tables::listening(pid, transport)).await.ok()?.ok()?;
        Some(Listener::find(&sockets, &[address.ip()], address.port()))
    }
}

/// Checks the listeners periodically, and publishes the closed ports. A pod's sockets are read again only if its
/// `Target` has changed, or if its reading is the oldest when `REREAD_INTERVAL` has passed.
pub async fn run(handles: Applications, kubelet: KubeletHandles) {
    let kubelet = handles.state.listeners.kubelet.get_or_init(|| kubelet);
    let mut readings: BTreeMap<String, Reading> = BTreeMap::new();
    let mut last_reread = Instant::now();

    loop {
        clock::tick(PERIOD).await;
        if !kubelet.is_synced() {
            continue;
        }

        let mut targets = kubelet.targets();
        readings.retain(|uid, reading| targets.get(uid) == Some(&reading.target));

        if last_reread.elapsed() >= REREAD_INTERVAL {
            last_reread = Instant::now();
            let oldest = readings.values().map(|reading| reading.taken).min();
            readings.retain(|_, reading| Some(reading.taken) != oldest);
        }

        targets.retain(|uid, _| !readings.contains_key(uid));
        for (uid, target) in targets {
            // A pod whose process has just exited is not reported.
            if let Ok(Ok(reading)) = spawn_blocking(move || Reading::take(target)).await {
                readings.insert(uid, reading);
            }
        }

        let affected = readings.iter().filter(|(_, reading)| !reading.closed.is_empty());
        publish(&handles, affected.map(|(uid, reading)| (uid.clone(), reading.closed.clone())).collect());
    }
}

fn publish(handles: &Applications, closed: ClosedPorts) {
    let mut current = handles.state.listeners.closed_ports.lock();
    if current.as_ref() == Some(&closed) {
        return;
    }

    // Readers compare a digest only with earlier ones of the same node, so the hash function may change.
    let digest = (!closed.is_empty()).then(|| BuildHasherDefault::<DefaultHasher>::default().hash_one(&closed));
    match handles.gossip.publish(SECTION, &digest) {
        Ok(()) => *current = Some(closed),
        Err(error) => warn!(%error, "failed to announce the closed ports of this node's pods"),
    }
}
