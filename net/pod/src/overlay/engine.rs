//! The overlay's shared state, and the task that keeps peers and routes in sync with the membership. Sibling modules
//! add tunnel setup and the send and receive paths, which run on their own threads.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use net_cluster::cipher::Cipher;
use net_cluster::router::Audience;
use net_cluster::tls::{self, Credentials};
use net_cluster::{NodeId, Peer, PeerTable, Role, Router};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::device::{self, Device};
use super::fences::SharedFences;
use super::path_mtu::PathMtus;
use super::peers::Directory;
use super::port::Port;
use super::quality::FitnessExchange;
use super::quic::Endpoint;
use super::sealed::Openers;
use super::tunnel::code;
use super::{Counters, OverlayConfig, OverlayError, OverlayPeer, TransportMode, transport};
use crate::netlink::RouteMonitor;

/// Retry interval after a route update fails.
const ROUTES_RETRY: Duration = Duration::from_secs(1);

/// How long to wait for peers to receive the close. After that, they rely on their timeouts.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The state shared by all overlay threads.
pub(super) struct Engine {
    pub(super) me: NodeId,
    /// Distinguishes this process from earlier ones on the same node.
    pub(super) instance: u64,
    addresses: Vec<IpAddr>,
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) credentials: Arc<Credentials>,
    pub(super) path_mtus: PathMtus,
    pub(super) table: Arc<PeerTable>,
    pub(super) directory: Directory,
    pub(super) fences: SharedFences,
    pub(super) fitness: FitnessExchange,
    pub(super) port: Arc<Port>,
    pub(super) router: Arc<Router>,
    pub(super) openers: Openers,
    pub(super) device: Device,
    route_monitor: RouteMonitor,
    pub(super) mode: TransportMode,
    pub(super) cipher: Cipher,
    /// The pod MTU.
    pub(super) mtu: u16,
    /// Maximum number of packets encrypted with one key.
    pub(super) packets_per_key: u64,
    pub(super) counters: Arc<Counters>,
}

impl Engine {
    /// Binds the port and creates the device. Call this on the runtime that will run the engine.
    pub(super) fn open(config: &OverlayConfig, packets_per_key: u64) -> Result<Arc<Self>, OverlayError> {
        let credentials = credentials(config)?;
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(tls::server(credentials.clone(), tls::PODS)?));
        server.transport_config(transport::config(config.mtu));

        let port = Port::new(transport::socket(config.listen)?, config.mode != TransportMode::Single);
        let port = Arc::new(port.map_err(OverlayError::Socket)?);
        let endpoint = Endpoint::new(transport::endpoint(&config.identity, config.mtu), server, port.clone())
            .map_err(OverlayError::Socket)?;
        let device = Device::open(config.mtu, &config.addresses).map_err(OverlayError::Device)?;

        let table = PeerTable::new();
        let router = port
            .local_address()
            .and_then(|local| Router::start(&config.identity, credentials.clone(), table.clone(), port.clone(), local))
            .map_err(OverlayError::Socket)?;
        port.set_router(&router);
        router.listen(Audience::Members);

        Ok(Arc::new(Self {
            me: config.identity.id(),
            instance: rand::random(),
            addresses: config.addresses.clone(),
            endpoint,
            credentials,
            path_mtus: PathMtus::new(config.mtu),
            table,
            router,
            directory: Directory::new(config.ranges.clone()),
            port,
            fences: config.fences.clone(),
            fitness: config.fitness.clone(),
            openers: Openers::default(),
            device,
            route_monitor: RouteMonitor::open().map_err(OverlayError::Device)?,
            mode: config.mode,
            cipher: config.cipher,
            mtu: config.mtu,
            packets_per_key,
            counters: Arc::default(),
        }))
    }

    /// Runs until the endpoint closes. Drop the future to stop it.
    pub(super) async fn run(self: Arc<Self>, peers: watch::Receiver<Vec<OverlayPeer>>) -> io::Error {
        tokio::select! {
            () = self.clone().accept() => io::Error::other("the endpoint closed"),
            () = self.clone().sync_peers(peers.clone()) => io::Error::other("the membership watch stopped"),
            never = self.evaluate_paths(peers) => match never {},
        }
    }

    /// Closes all connections. If `permanent` is set, also removes the routes.
    pub(super) async fn close(&self, permanent: bool) {
        if permanent {
            let ranges: BTreeSet<IpNet> =
                self.directory.slots().iter().flat_map(|slot| slot.peer.load().pod_ranges.clone()).collect();
            if let Err(error) = device::clear_routes(&ranges) {
                warn!(%error, "cannot remove the routes to other nodes' pods");
            }
        }

        let code = if permanent { code::LEFT } else { code::STOPPED };
        let _ = timeout(CLOSE_TIMEOUT, self.endpoint.close(code, "stopping")).await;
        self.router.stop();
    }

    /// Keeps peers and routes in sync with the membership. If the sender is dropped, the last state stays in effect.
    async fn sync_peers(self: Arc<Self>, mut peers: watch::Receiver<Vec<OverlayPeer>>) {
        let mut tasks: HashMap<NodeId, AbortHandle> = HashMap::new();
        let mut routed = BTreeSet::new();

        loop {
            let current = peers.borrow_and_update().clone();
            let desired = self.update(current, &mut tasks);

            let mut is_routed = true;
            match device::set_routes(&routed, &desired, &self.addresses) {
                Ok(()) => routed = desired,
                Err(error) => {
                    is_routed = false;
                    warn!(%error, "cannot set the routes to other nodes' pods, retrying in {ROUTES_RETRY:?}");
                }
            }

            let changed = async {
                if peers.changed().await.is_err() {
                    // The sender is gone, so the list will not change again.
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = changed => {}
                () = sleep(ROUTES_RETRY), if !is_routed => {}
                () = self.restore_routes(&routed) => {}
            }
        }
    }

    /// Restores the routes to `routed` whenever another program deletes one. Never returns.
    async fn restore_routes(&self, routed: &BTreeSet<IpNet>) {
        loop {
            let restored = self.route_monitor.deleted().await.and_then(|deleted| match deleted {
                Some(range) if !routed.contains(&range) => Ok(()),
                Some(range) => device::restore_routes([range].iter(), &self.addresses),
                // Notifications were lost, so any route may be missing.
                None => device::restore_routes(routed.iter(), &self.addresses),
            });
            if let Err(error) = restored {
                warn!(%error, "cannot restore the routes to other nodes' pods");
                sleep(ROUTES_RETRY).await;
            }
        }
    }

    /// Applies a new peer list and returns the peers' pod CIDRs.
    fn update(self: &Arc<Self>, peers: Vec<OverlayPeer>, tasks: &mut HashMap<NodeId, AbortHandle>) -> BTreeSet<IpNet> {
        for refused in self.table.replace(peers.iter().map(member).collect(), &[]) {
            warn!(%refused, "ignoring a peer");
        }

        // A peer that the table has rejected must get no tunnel or route either.
        let table = self.table.load();
        let is_known = |peer: &OverlayPeer| table.get(peer.id).is_some_and(|known| known.key == peer.key);
        let changed = self.directory.replace(self.me, peers.into_iter().filter(is_known).collect());

        changed.moved.into_iter().for_each(|slot| self.redial(slot));
        for id in changed.removed {
            if let Some(task) = tasks.remove(&id) {
                task.abort();
            }
        }
        for slot in changed.added {
            let id = slot.id;
            tasks.insert(id, tokio::spawn(self.clone().maintain_tunnel(slot)).abort_handle());
        }
        changed.ranges
    }
}

/// Converts a peer for the peer table. The role is irrelevant to the overlay.
fn member(peer: &OverlayPeer) -> Peer {
    let OverlayPeer { id, key, addresses, .. } = peer;
    Peer { id: *id, key: *key, addresses: addresses.clone(), role: Role::Worker, name: String::new() }
}

/// Creates a self-signed certificate. Peers check only the key.
fn credentials(config: &OverlayConfig) -> Result<Arc<Credentials>, OverlayError> {
    let key = config.identity.key();
    let certificate =
        rcgen::CertificateParams::default().self_signed(key.inner()).map_err(OverlayError::Certificate)?;
    Ok(Credentials::with_cipher(vec![certificate.der().to_vec()], key, config.cipher)?)
}
