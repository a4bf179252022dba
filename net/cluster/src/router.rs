//! Reaches members that cannot be dialed: through relays, through holes punched in NATs, or over TCP (ADR 104).
//!
//! The router sits between a QUIC endpoint and its UDP socket, and gives each peer a *virtual address*. Datagrams to
//! that address take the best path that works, so connections survive a change of path. The control endpoint and the
//! overlay each have their own router.
//!
//! A *link* holds the keys and paths of one peer. It comes up with the first datagram and goes idle when neither end
//! uses it. Between two open members, and on a shared LAN, the router is involved only if plain UDP fails; see `detour`.

mod address;
mod detour;
pub(crate) mod fuzz;
mod handshake;
mod last_direct;
mod link;
mod listen;
mod maintain;
mod packets;
mod paths;
mod punch;
mod rate;
mod session;
mod signals;
pub(crate) mod tcp;
#[cfg(test)]
mod tests;
mod topology;
mod usage;
mod wire;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use address::is_virtual;
use arc_swap::ArcSwap;
pub use detour::DetourFlag;
use detour::Detours;
use futures::FutureExt;
use handshake::{HandshakeSocket, Handshakes};
use ipnet::IpNet;
pub use last_direct::DirectPaths;
use link::{Link, Links};
pub use listen::Audience;
pub use membership_types::path::{Path, Via};
use parking_lot::Mutex;
use quinn::udp::Transmit;
pub use tcp::Batch;
use tcp::Streams;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
pub use topology::{Topology, is_on_link};

use crate::crypto::tls::{self, Credentials};
use crate::endpoint::driver::Driver;
use crate::endpoint::transport;
use crate::hints::canonical;
use crate::{Identity, NodeId, Pace, PeerTable, Protocol};

/// How long the machine's addresses are cached. Listing them is slow on a node with many pods.
const NETWORKS_TTL: Duration = Duration::from_secs(1);

/// The UDP socket under a router. Sending never blocks, and failures count as loss.
pub trait Socket: Debug + Send + Sync + 'static {
    /// Sends one datagram, or a batch of at most [`Socket::max_segments`].
    fn send(&self, transmit: &Transmit<'_>);

    /// Returns how many datagrams can be sent at once.
    fn max_segments(&self) -> usize;

    /// Sends a meaningless datagram that expires after this many hops.
    fn send_with_hop_limit(&self, to: SocketAddr, hops: u8);

    /// Returns the machine's addresses with their prefix lengths.
    fn local_networks(&self) -> Vec<IpNet> {
        crate::os::host::local_networks()
    }
}

#[derive(Debug)]
struct CachedNetworks {
    listed_at: Instant,
    networks: Arc<[IpNet]>,
}

/// The router of one endpoint. It runs until [`Router::stop`].
#[derive(Debug)]
pub struct Router {
    me: NodeId,
    /// The socket's address.
    local: SocketAddr,
    socket: Arc<dyn Socket>,
    credentials: Arc<Credentials>,
    peers: Arc<PeerTable>,
    topology: ArcSwap<Topology>,
    topology_changed: watch::Sender<()>,
    links: ArcSwap<Links>,
    detours: Detours,
    last_direct: watch::Sender<DirectPaths>,
    moved_to_tcp: Notify,
    /// Serializes updates of `links` and `detours`.
    updating: Mutex<()>,
    handshakes: Arc<Handshakes>,
    streams: Arc<Streams>,
    networks: Mutex<Option<CachedNetworks>>,
    runtime: Handle,
    stopped: watch::Sender<bool>,
}

impl Router {
    /// Starts a router on the current tokio runtime, for a socket that is bound to `local`.
    ///
    /// # Errors
    /// Fails if the credentials cannot be used.
    pub fn start(
        identity: &Identity,
        credentials: Arc<Credentials>,
        peers: Arc<PeerTable>,
        socket: Arc<dyn Socket>,
        local: SocketAddr,
    ) -> io::Result<Arc<Self>> {
        let crypto = tls::server(credentials.clone(), &[Protocol::Link]).map_err(io::Error::other)?;
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
        server.transport_config(transport::accepting()).migration(false);

        let router = Arc::new_cyclic(|router| Self {
            me: identity.id(),
            local,
            socket,
            credentials,
            peers,
            topology: ArcSwap::default(),
            topology_changed: watch::Sender::default(),
            links: ArcSwap::default(),
            detours: Detours::default(),
            last_direct: watch::Sender::default(),
            moved_to_tcp: Notify::new(),
            updating: Mutex::default(),
            handshakes: Handshakes::new(router.clone()),
            streams: Streams::new(),
            networks: Mutex::default(),
            runtime: Handle::current(),
            stopped: watch::Sender::new(false),
        });

        let endpoint = quinn::Endpoint::new_with_abstract_socket(
            transport::endpoint_config(identity),
            Some(server),
            Arc::new(HandshakeSocket(Arc::downgrade(&router.handshakes))),
            Arc::new(Driver(Handle::current())),
        )?;
        let endpoint = router.handshakes.endpoint.get_or_init(|| endpoint).clone();

        router.spawn(router.clone().accept(endpoint));
        router.spawn(router.clone().supervise());
        Ok(router)
    }

    /// Ends all tasks. Datagrams still take the paths that are in use, so that connections can be closed.
    pub fn stop(&self) {
        self.stopped.send_replace(true);
    }

    /// Sets the topology, with immediate effect.
    pub fn set_topology(&self, topology: Topology) {
        if **self.topology.load() != topology {
            self.topology.store(Arc::new(topology));
            self.topology_changed.send_replace(());
        }
    }

    /// Notifies of each change of the topology, which may add addresses to [`Router::addresses`].
    pub fn changes(&self) -> watch::Receiver<()> {
        self.topology_changed.subscribe()
    }

    /// Returns the addresses at which to dial a member, in order of preference, given its recorded ones and any hints.
    pub fn addresses(self: &Arc<Self>, peer: NodeId, recorded: &[SocketAddr], hints: &[SocketAddr]) -> Vec<SocketAddr> {
        let topology = self.topology.load();
        let mut addresses = [recorded, hints].concat();

        if topology.separates(self.me, peer) {
            // A plain connection through a NAT would not survive the loss of its mapping.
            let networks = self.local_networks();
            addresses.retain(|address| is_on_link(*address, &networks));
            if let Some(link) = self.link(peer) {
                addresses.push(link.address);
            }
            return addresses;
        }

        // Any other link is temporary, and a connection to its virtual address would never return to plain UDP.
        if let Some(link) = self.links.load().by_peer.get(&peer)
            && link.suggests_barrier()
        {
            addresses.push(link.address);
        }
        addresses
    }

    /// Returns the address at which to dial a relay if it does not respond over plain UDP. That link falls back to TCP,
    /// which lets an open node that has lost UDP record that it is now closed.
    pub(crate) fn last_resort(self: &Arc<Self>, peer: NodeId) -> Option<SocketAddr> {
        if !self.topology.load().relays.contains_key(&peer) {
            return None;
        }
        self.link(peer).map(|link| link.address)
    }

    /// Waits until a link has moved to TCP. A move since the last call counts too.
    pub async fn moved_to_tcp(&self) {
        self.moved_to_tcp.notified().await;
    }

    /// Returns how much idle traffic the line to a member can afford.
    pub fn pace(&self, member: NodeId) -> Pace {
        self.topology.load().pace(self.me, member)
    }

    /// Returns whether a NAT or a firewall may lie between this node and a member.
    pub fn separates(&self, member: NodeId) -> bool {
        self.topology.load().separates(self.me, member)
    }

    /// Returns whether a member's recorded addresses are dialed as they are.
    pub(crate) fn is_verified(&self, member: NodeId) -> bool {
        !self.topology.load().is_translated(member)
    }

    /// Returns the path to each member whose link is up.
    pub fn paths(&self) -> BTreeMap<NodeId, Path> {
        let now = Instant::now();
        let mut paths = BTreeMap::new();

        for link in self.links.load().by_peer.values() {
            let state = link.state.lock();
            let Some(route) = state.paths.active() else { continue };

            let path = Path {
                via: self.with_real_address(route.via),
                round_trip: state.paths.round_trip(route.via, now),
                punch_failed: state.punch.has_failed(now),
            };
            paths.insert(link.peer, path);
        }
        paths
    }

    /// Returns where the datagrams from an address of the endpoint really come from, if that is known.
    pub fn origin(&self, address: SocketAddr) -> Option<Via> {
        let address = canonical(address);
        if address::is_stream(address) {
            return self.streams.peer_address(address).map(Via::Tcp);
        }
        if !is_virtual(address) {
            return Some(Via::Direct(address));
        }

        let route = self.links.load().by_address.get(&address)?.active_route()?;
        Some(self.with_real_address(route.via))
    }

    /// Returns this node's address as each peer with a direct path sees it.
    pub fn observations(&self, now: Instant) -> Vec<(NodeId, SocketAddr)> {
        let mut observations = Vec::new();
        for link in self.links.load().by_peer.values() {
            if let Some(address) = link.state.lock().observed(now) {
                observations.push((link.peer, address));
            }
        }
        observations
    }

    /// Returns the machine's addresses with their prefix lengths.
    pub fn local_networks(&self) -> Arc<[IpNet]> {
        let mut cached = self.networks.lock();
        if let Some(cached) = &*cached
            && cached.listed_at.elapsed() < NETWORKS_TTL
        {
            return cached.networks.clone();
        }

        let fresh = CachedNetworks { listed_at: Instant::now(), networks: self.socket.local_networks().into() };
        cached.insert(fresh).networks.clone()
    }

    /// Replaces the virtual address of a TCP connection with the real one.
    fn with_real_address(&self, via: Via) -> Via {
        match via {
            Via::Tcp(stream) => Via::Tcp(self.streams.peer_address(stream).unwrap_or(stream)),
            other => other,
        }
    }

    /// Returns whether the socket can send to this address. An IPv6 socket also reaches IPv4.
    fn supports_family(&self, address: SocketAddr) -> bool {
        self.local.is_ipv6() || address.is_ipv4()
    }

    /// Returns an address in the form that the socket's family uses.
    fn for_socket(&self, address: SocketAddr) -> SocketAddr {
        if self.local.is_ipv6() { address::mapped(address) } else { address }
    }

    /// Returns the link to another member, which is created idle if there is none. Returns `None` for this node and for
    /// non-members.
    fn link(self: &Arc<Self>, peer: NodeId) -> Option<Arc<Link>> {
        if let Some(link) = self.links.load().by_peer.get(&peer) {
            return Some(link.clone());
        }
        if peer == self.me || self.peers.load().get(peer).is_none() {
            return None;
        }

        let (link, is_new) = self.update_links(|links| {
            // Another thread may have added it since the check above.
            if let Some(link) = links.by_peer.get(&peer) {
                return (link.clone(), false);
            }

            let link = Arc::new(Link::new(peer, address::of_member(links.links_added)));
            links.links_added = links.links_added.wrapping_add(1);
            links.by_peer.insert(peer, link.clone());
            links.by_address.insert(link.address, link.clone());
            (link, true)
        });

        if is_new {
            self.spawn(self.clone().maintain(link.clone()));
        }
        Some(link)
    }

    /// Changes a copy of the links and publishes it, so that readers need no lock.
    fn update_links<T>(&self, change: impl FnOnce(&mut Links) -> T) -> T {
        let _updating = self.updating.lock();
        let mut links = Links::clone(&self.links.load());
        let outcome = change(&mut links);
        self.links.store(Arc::new(links));
        outcome
    }

    /// Runs a task until the router stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut stopped = self.stopped.subscribe();
        let task = task.boxed();

        self.runtime.spawn(async move {
            tokio::select! {
                () = task => {}
                _ = stopped.wait_for(|stopped| *stopped) => {}
            }
        });
    }
}
