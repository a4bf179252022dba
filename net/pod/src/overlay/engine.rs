//! What all parts share, and what follows the membership. Main type: [`Engine`]; how it comes by tunnels is in
//! [`connect`](super::connect), packets go out in [`uplink`](super::uplink) and come in by [`arrivals`](super::arrivals), a thread each.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use tokio::{
    sync::watch,
    task::AbortHandle,
    time::{sleep, timeout},
};
use tracing::warn;

use super::{
    Carriage, Counters, OverlayConfig, OverlayError, OverlayPeer,
    device::{self, Device},
    join::Piece,
    peers::{Directory, Slot},
    port::Port,
    sealed::Openers,
    transport,
    tunnel::{BATCH, Tunnel, code},
    width::Widths,
};
use net_cluster::{
    NodeId, Peer, PeerTable, Role,
    tls::{self, Credentials},
};

/// Routes that the kernel refused are tried again after so long.
const ROUTES_RETRY: Duration = Duration::from_secs(1);

/// Peers hear of a close within so long, or find out by themselves.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// See the module.
pub(super) struct Engine {
    pub(super) me: NodeId,
    /// Tells peers this process from the ones before.
    pub(super) instance: u64,
    addresses: Vec<IpAddr>,
    pub(super) endpoint: quinn::Endpoint,
    pub(super) credentials: Arc<Credentials>,
    /// Settings for those who dial, but for how long packets are.
    pub(super) server: quinn::ServerConfig,
    pub(super) widths: Widths,
    pub(super) table: Arc<PeerTable>,
    pub(super) directory: Directory,
    pub(super) port: Arc<Port>,
    pub(super) openers: Openers,
    pub(super) device: Device,
    pub(super) carriage: Carriage,
    /// Longest packet of a pod.
    pub(super) mtu: u16,
    /// Packets that one key seals at most.
    pub(super) packets_per_key: u64,
    pub(super) counters: Arc<Counters>,
}

impl Engine {
    /// Binds the port and makes the device. Must run within the runtime that is to run it.
    pub(super) fn open(config: &OverlayConfig, packets_per_key: u64) -> Result<Arc<Self>, OverlayError> {
        let credentials = credentials(config)?;
        let server = quinn::ServerConfig::with_crypto(Arc::new(tls::server(credentials.clone(), tls::PODS)?));
        let port = Port::new(transport::socket(config.listen)?, config.carriage != Carriage::Single);
        let port = Arc::new(port.map_err(OverlayError::Socket)?);
        let endpoint = quinn::Endpoint::new_with_abstract_socket(
            transport::endpoint(&config.identity, config.mtu),
            Some(server.clone()),
            port.clone(),
            Arc::new(quinn::TokioRuntime),
        )
        .map_err(OverlayError::Socket)?;
        let device = Device::open(config.mtu, &config.addresses).map_err(OverlayError::Device)?;
        Ok(Arc::new(Self {
            me: config.identity.id(),
            instance: rand::random(),
            addresses: config.addresses.clone(),
            endpoint,
            credentials,
            server,
            widths: Widths::new(config.mtu),
            table: PeerTable::new(),
            directory: Directory::new(config.ranges.clone()),
            port,
            openers: Openers::default(),
            device,
            carriage: config.carriage,
            mtu: config.mtu,
            packets_per_key,
            counters: Arc::default(),
        }))
    }

    /// Runs until the endpoint closes; whoever stops it drops this.
    pub(super) async fn run(self: Arc<Self>, peers: watch::Receiver<Vec<OverlayPeer>>) -> io::Error {
        tokio::select! {
            () = self.clone().accept() => io::Error::other("the endpoint closed"),
            () = self.clone().follow(peers) => io::Error::other("the membership is followed no more"),
        }
    }

    /// Says goodbye, and takes the routes away where nobody is to come after.
    pub(super) async fn close(&self, for_good: bool) {
        if for_good {
            let ranges: BTreeSet<IpNet> =
                self.directory.slots().iter().flat_map(|slot| slot.peer.load().pod_ranges.clone()).collect();
            if let Err(error) = device::clear_routes(&ranges) {
                warn!(%error, "routes to other nodes' pods stay behind");
            }
        }
        self.endpoint.close(if for_good { code::LEFT } else { code::STOPPED }, b"stopping");
        let _ = timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
    }

    /// Packets that a peer sends as QUIC datagrams, until its tunnel ends.
    pub(super) async fn downlink(self: Arc<Self>, slot: Arc<Slot>, tunnel: Arc<Tunnel>) {
        let (mut batch, mut buffer, mut pieces) = (Vec::with_capacity(BATCH), Vec::new(), Vec::new());
        while tunnel.receive(&mut batch).await.is_ok() {
            slot.hear();
            // The peer asked whether this node lives.
            batch.retain(|packet| !packet.is_empty());
            let mut admitted = None;
            for packet in batch.drain(..).filter(|packet| self.admits(&slot, packet, &mut admitted)) {
                pieces.push(Piece { at: buffer.len(), length: packet.len(), is_partial: false });
                buffer.extend_from_slice(&packet);
            }
            self.deliver(&mut buffer, &pieces);
            buffer.clear();
            pieces.clear();
        }
        self.openers.remove(&tunnel);
    }

    /// Keeps peers and routes those of the membership; where nobody tells any more, what is known stays.
    async fn follow(self: Arc<Self>, mut peers: watch::Receiver<Vec<OverlayPeer>>) {
        let mut keepers: HashMap<NodeId, AbortHandle> = HashMap::new();
        let mut routed = BTreeSet::new();
        loop {
            let now = peers.borrow_and_update().clone();
            let wanted = self.update(now, &mut keepers);
            let mut is_routed = true;
            match device::set_routes(&routed, &wanted, &self.addresses) {
                Ok(()) => routed = wanted,
                Err(error) => {
                    is_routed = false;
                    warn!(%error, "routes to other nodes' pods not set, next try in {ROUTES_RETRY:?}");
                }
            }
            tokio::select! {
                changed = peers.changed() => if changed.is_err() && is_routed {
                    std::future::pending::<()>().await;
                },
                () = sleep(ROUTES_RETRY), if !is_routed => {}
            }
        }
    }

    /// Tells all parts who the peers are; returns their ranges.
    fn update(
        self: &Arc<Self>,
        peers: Vec<OverlayPeer>,
        keepers: &mut HashMap<NodeId, AbortHandle>,
    ) -> BTreeSet<IpNet> {
        for refused in self.table.replace(peers.iter().map(member).collect(), &[]) {
            warn!(%refused, "a peer is not taken");
        }
        let table = self.table.load();
        let is_known = |peer: &OverlayPeer| table.get(peer.id).is_some_and(|known| known.key == peer.key);
        let changed = self.directory.replace(self.me, peers.into_iter().filter(is_known).collect());
        changed.moved.into_iter().for_each(|slot| self.redial(slot));
        for id in changed.removed {
            if let Some(keeper) = keepers.remove(&id) {
                keeper.abort();
            }
        }
        for slot in changed.added {
            let id = slot.id;
            keepers.insert(id, tokio::spawn(self.clone().keep(slot)).abort_handle());
        }
        changed.ranges
    }
}

/// A peer as the table wants it. What it is to the quorum does not matter here.
fn member(peer: &OverlayPeer) -> Peer {
    let OverlayPeer { id, key, addresses, .. } = peer;
    Peer { id: *id, key: *key, addresses: addresses.clone(), role: Role::Worker, name: String::new() }
}

/// Peers know the key; what is said around it nobody reads.
fn credentials(config: &OverlayConfig) -> Result<Arc<Credentials>, OverlayError> {
    let key = config.identity.key();
    let certificate =
        rcgen::CertificateParams::default().self_signed(key.inner()).map_err(OverlayError::Certificate)?;
    Ok(Credentials::new(vec![certificate.der().to_vec()], key)?)
}
