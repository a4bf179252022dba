//! The pool of connections to members, one per member and protocol. Concurrent callers share one dial, and a broken
//! connection is redialed.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use quinn::{AsyncUdpSocket, Connection, VarInt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::crypto::tls::{self, Credentials, Expect};
use crate::endpoint::accept::code;
use crate::endpoint::transport;
use crate::hints::{Hints, canonical};
use crate::liveness::Monitor;
use crate::liveness::heartbeat::{Purpose, Sealer};
use crate::router::{Router, is_virtual};
use crate::{Channel, DialError, Method, NodeId, Peer, PeerTable, Protocol, Role};

/// Delay before the next address is tried in parallel (the connection attempt delay of RFC 8305).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(150);

/// Connect timeout per address. A reachable peer needs one round trip.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum addresses that one dial tries, however often the hints change meanwhile.
const ATTEMPTS_MAX: usize = 16;

/// Minimum interval between verifications of one member's addresses, which the member chooses freely.
const VERIFY_INTERVAL: Duration = Duration::from_millis(500);

/// A peer that grants no stream within this time is treated as unreachable.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

type Dialing = Shared<BoxFuture<'static, Result<Dialed, DialError>>>;

/// A connection that this node opened.
#[derive(Clone)]
struct Dialed {
    connection: Connection,
    /// Encrypts the heartbeats sent alongside the connection.
    heartbeats: Option<Arc<Sealer>>,
}

/// The outgoing connections of an endpoint.
pub(crate) struct Pool {
    endpoint: quinn::Endpoint,
    socket: Arc<dyn AsyncUdpSocket>,
    table: Arc<PeerTable>,
    hints: Arc<Hints>,
    router: Arc<Router>,
    credentials: Arc<Credentials>,
    /// Members whose addresses were verified within [`VERIFY_INTERVAL`].
    verified: Mutex<HashMap<NodeId, Instant>>,
    /// At most one entry per member and protocol; entries of former members are swept.
    slots: Mutex<HashMap<(NodeId, Protocol), Dialing>>,
    /// The member that reported this node's removal.
    removed_by: Arc<watch::Sender<Option<NodeId>>>,
    /// The member that took over this node's vote.
    successor: Arc<Mutex<Option<NodeId>>>,
    /// Bytes sent and received on closed connections.
    closed_traffic: Arc<Mutex<Traffic>>,
    monitor: Arc<Monitor>,
}

/// Bytes on the wire by protocol.
pub type Traffic = HashMap<Protocol, u64>;

impl Pool {
    pub(crate) fn new(
        endpoint: quinn::Endpoint,
        socket: Arc<dyn AsyncUdpSocket>,
        table: Arc<PeerTable>,
        hints: Arc<Hints>,
        router: Arc<Router>,
        credentials: Arc<Credentials>,
        monitor: Arc<Monitor>,
    ) -> Self {
        Self {
            endpoint,
            socket,
            table,
            hints,
            router,
            credentials,
            monitor,
            verified: Mutex::default(),
            slots: Mutex::default(),
            removed_by: Arc::default(),
            successor: Arc::default(),
            closed_traffic: Arc::default(),
        }
    }

    /// Returns the bytes sent and received on connections that this node opened. Each connection is thus counted at one
    /// end only.
    pub(crate) fn traffic(&self) -> Traffic {
        let mut traffic = self.closed_traffic.lock().clone();
        for ((_, protocol), slot) in self.slots.lock().iter().filter(|(_, slot)| is_usable(slot)) {
            if let Some(Ok(dialed)) = slot.peek() {
                *traffic.entry(*protocol).or_default() += bytes(&dialed.connection);
            }
        }
        traffic
    }

    /// Opens a stream and sends the method.
    pub(crate) async fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> Result<Channel, DialError> {
        Self::open_on(self.connection(to, protocol).await?, to, method).await
    }

    /// Like [`Self::open`], on an RPC connection that closes with the stream.
    pub(crate) async fn open_unpooled(&self, to: NodeId, method: Method) -> Result<Channel, DialError> {
        let unreachable = || DialError::Unreachable { node: to, reason: "cannot connect".to_owned() };
        Self::open_on(self.connect_unpooled(to).await.ok_or_else(unreachable)?, to, method).await
    }

    async fn open_on(connection: Connection, to: NodeId, method: Method) -> Result<Channel, DialError> {
        let unreachable = |reason: String| DialError::Unreachable { node: to, reason };
        let opened = timeout(OPEN_TIMEOUT, async {
            let (mut writer, reader) = connection.open_bi().await.map_err(|error| error.to_string())?;
            writer.write_all(&method.0.to_le_bytes()).await.map_err(|error| error.to_string())?;
            Ok(Channel::new(reader, writer))
        });
        match opened.await {
            Ok(channel) => channel.map_err(unreachable),
            Err(_) => Err(unreachable(format!("timed out opening a stream after {OPEN_TIMEOUT:?}"))),
        }
    }

    /// Sends a heartbeat alongside an open connection. Returns whether there is one.
    pub(crate) fn send_heartbeat(&self, to: NodeId, protocol: Protocol, payload: u64) -> bool {
        let slot = self.slots.lock().get(&(to, protocol)).filter(|slot| is_usable(slot)).cloned();
        let Some(Ok(Dialed { connection, heartbeats: Some(heartbeats) })) = slot.as_ref().and_then(Shared::peek) else {
            return false;
        };

        heartbeats.send(&*self.socket, connection, payload);
        self.monitor.on_heartbeat_sent(to);
        true
    }

    /// Watches for the member that reports this node's removal.
    pub(crate) fn removed_by(&self) -> watch::Receiver<Option<NodeId>> {
        self.removed_by.subscribe()
    }

    /// Treats this member as a voter, even if the peer table never says so.
    pub(crate) fn trust_successor(&self, successor: NodeId) {
        *self.successor.lock() = Some(successor);
    }

    /// Closes the connections to former members.
    pub(crate) fn sweep(&self) {
        let peers = self.table.load();
        self.slots.lock().retain(|(node, _), slot| {
            let stays = peers.get(*node).is_some();
            if !stays && let Some(Ok(dialed)) = slot.peek() {
                dialed.connection.close(VarInt::from_u32(0), b"no longer a member");
            }
            stays
        });
    }

    /// Closes the connections to a member, except those to these addresses and those that the router keeps working.
    pub(crate) fn disconnect_except(&self, member: NodeId, addresses: &[SocketAddr]) {
        let slots = self.slots.lock();
        let of_member = slots.iter().filter(|((node, _), _)| *node == member);
        for dialed in of_member.filter_map(|(_, slot)| slot.peek()?.as_ref().ok()) {
            let address = canonical(dialed.connection.remote_address());
            if !addresses.contains(&address) && !is_virtual(address) {
                dialed.connection.close(VarInt::from_u32(0), b"address changed");
            }
        }
    }

    /// Checks that a member authenticates with its key at each of these addresses.
    pub(crate) async fn verify(&self, member: NodeId, addresses: &[SocketAddr]) -> Result<(), String> {
        if addresses.is_empty() {
            return Ok(());
        }
        let key = self.table.load().get(member).ok_or("it is not a member")?.key;
        {
            let mut verified = self.verified.lock();
            verified.retain(|_, at| at.elapsed() < VERIFY_INTERVAL);
            if verified.contains_key(&member) {
                return Err("too many attempts".into());
            }
            verified.insert(member, Instant::now());
        }
        let config = client_config(self.credentials.clone(), Protocol::Rpc, Expect::Key(key));
        let config = config.map_err(|error| error.to_string())?;
        for address in addresses {
            let connected = connect(&self.endpoint, &config, *address).await;
            connected.map_err(|reason| format!("{address}: {reason}"))?.close(VarInt::from_u32(0), b"verified");
        }
        Ok(())
    }

    /// Opens a new RPC connection to a member, which closes when it is dropped.
    pub(crate) async fn connect_unpooled(&self, member: NodeId) -> Option<Connection> {
        let key = self.table.load().get(member)?.key;
        let config = client_config(self.credentials.clone(), Protocol::Rpc, Expect::Key(key)).ok()?;
        connect_member(&self.endpoint, &config, &self.table, &self.hints, &self.router, member).await.ok()
    }

    async fn connection(&self, to: NodeId, protocol: Protocol) -> Result<Connection, DialError> {
        let peer = self.table.load().get(to).cloned().ok_or(DialError::Unknown(to))?;
        let dialing = {
            let mut slots = self.slots.lock();
            match slots.get(&(to, protocol)).filter(|slot| is_usable(slot)) {
                Some(slot) => slot.clone(),
                None => {
                    let dialing = self.dial(peer, protocol);
                    slots.insert((to, protocol), dialing.clone());
                    dialing
                }
            }
        };
        let connection = dialing.await?.connection;
        // The member may have been removed during the dial.
        match self.table.load().get(to) {
            Some(_) => Ok(connection),
            None => {
                connection.close(VarInt::from_u32(0), b"no longer a member");
                Err(DialError::Unknown(to))
            }
        }
    }

    /// Starts a dial that continues even if its first caller is cancelled, because others may be waiting for it.
    fn dial(&self, peer: Arc<Peer>, protocol: Protocol) -> Dialing {
        let crypto = tls::monitored_client(self.credentials.clone(), protocol, Expect::Key(peer.key));
        let endpoint = self.endpoint.clone();
        let table = self.table.clone();
        let successor = self.successor.clone();
        let removed_by = self.removed_by.clone();
        let closed_traffic = self.closed_traffic.clone();
        let hints = self.hints.clone();
        let router = self.router.clone();
        let monitor = self.monitor.clone();

        let dialing = async move {
            let id = peer.id;
            let unreachable = |reason| DialError::Unreachable { node: id, reason };
            let crypto = crypto.map_err(|error| unreachable(error.to_string()))?;
            let mut config = quinn::ClientConfig::new(Arc::new(crypto));
            config.transport_config(transport::dialing_monitored());
            let connection =
                connect_member(&endpoint, &config, &table, &hints, &router, id).await.map_err(unreachable)?;

            let sealer = Sealer::of(&connection, Purpose::Protocol(protocol));
            let heartbeats = sealer.filter(|_| protocol.has_heartbeats()).map(Arc::new);
            monitor.add(id, peer.key, &connection, protocol, heartbeats.clone());

            let closed = connection.clone();
            tokio::spawn(async move {
                let end = closed.closed().await;
                *closed_traffic.lock().entry(protocol).or_default() += bytes(&closed);
                let role = table.load().get(id).map_or(peer.role, |peer| peer.role);
                // Trust only voters, so that a compromised worker cannot stop other nodes.
                if is_removal(&end) && (role == Role::Voter || *successor.lock() == Some(id)) {
                    removed_by.send_replace(Some(id));
                }
            });

            Ok(Dialed { connection, heartbeats })
        };
        let dialing = dialing.boxed().shared();
        tokio::spawn(dialing.clone());
        dialing
    }
}

/// Returns the bytes sent and received on a connection.
fn bytes(connection: &Connection) -> u64 {
    let stats = connection.stats();
    stats.udp_tx.bytes + stats.udp_rx.bytes
}

/// Returns whether the peer closed the connection because this node was removed.
fn is_removal(end: &quinn::ConnectionError) -> bool {
    matches!(end, quinn::ConnectionError::ApplicationClosed(close) if close.error_code == code::REMOVED)
}

/// Returns whether a slot is still dialing or holds an open connection.
fn is_usable(slot: &Dialing) -> bool {
    match slot.peek() {
        None => true,
        Some(Ok(dialed)) => dialed.connection.close_reason().is_none(),
        Some(Err(_)) => false,
    }
}

/// Builds the QUIC configuration for a connection outside the pool.
pub(crate) fn client_config(
    credentials: Arc<Credentials>,
    protocol: Protocol,
    expect: Expect,
) -> Result<quinn::ClientConfig, tls::TlsError> {
    let mut config = quinn::ClientConfig::new(Arc::new(tls::client(credentials, protocol, expect)?));
    config.transport_config(transport::dialing());
    Ok(config)
}

/// Like [`connect_any`] for a member's recorded addresses and then its hints. An address that is learned during the dial is
/// tried too, so a caller does not wait for the old address to time out.
async fn connect_member(
    endpoint: &quinn::Endpoint,
    config: &quinn::ClientConfig,
    table: &PeerTable,
    hints: &Hints,
    router: &Arc<Router>,
    member: NodeId,
) -> Result<Connection, String> {
    let (mut new_records, mut new_hints, mut new_topology) = (table.changes(), hints.changes(), router.changes());
    let (mut attempts, mut tried, mut reasons) = (FuturesUnordered::new(), Vec::new(), Vec::new());
    let mut next_start = Instant::now();
    loop {
        let recorded = table.load().get(member).map(|peer| peer.addresses.clone()).unwrap_or_default();
        let addresses = router.addresses(member, &recorded, &hints.of(member));
        for address in addresses.into_iter().chain(router.last_resort(member)) {
            if tried.len() < ATTEMPTS_MAX && !tried.contains(&address) {
                tried.push(address);
                let start = next_start.max(Instant::now());
                next_start = start + NEXT_ADDRESS_AFTER;
                attempts.push(async move {
                    sleep_until(start).await;
                    (address, connect(endpoint, config, address).await)
                });
            }
        }
        tokio::select! {
            biased;
            outcome = attempts.next() => match outcome {
                Some((address, Ok(connection))) => {
                    if recorded.contains(&address) {
                        hints.clear(member);
                    }
                    return Ok(connection);
                }
                Some((address, Err(reason))) if is_virtual(address) => reasons.push(format!("through relays: {reason}")),
                Some((address, Err(reason))) => reasons.push(format!("{address}: {reason}")),
                None if reasons.is_empty() => return Err("it has no address".into()),
                None => return Err(reasons.join("; ")),
            },
            Ok(()) = new_records.changed() => {}
            Ok(()) = new_hints.changed() => {}
            Ok(()) = new_topology.changed() => {}
        }
    }
}

/// Tries the addresses in order with staggered starts. The first to respond wins.
pub async fn connect_any(
    endpoint: &quinn::Endpoint,
    config: &quinn::ClientConfig,
    addresses: &[SocketAddr],
) -> Result<Connection, String> {
    let attempt = |(index, address): (usize, &SocketAddr)| {
        let address = *address;
        async move {
            sleep(NEXT_ADDRESS_AFTER * index as u32).await;
            connect(endpoint, config, address).await.map_err(|reason| format!("{address}: {reason}"))
        }
    };
    let mut attempts: FuturesUnordered<_> = addresses.iter().enumerate().map(attempt).collect();
    let mut reasons = Vec::new();
    while let Some(outcome) = attempts.next().await {
        match outcome {
            Ok(connection) => return Ok(connection),
            Err(reason) => reasons.push(reason),
        }
    }
    Err(if reasons.is_empty() { "it has no address".into() } else { reasons.join("; ") })
}

pub(crate) async fn connect(
    endpoint: &quinn::Endpoint,
    config: &quinn::ClientConfig,
    address: SocketAddr,
) -> Result<Connection, String> {
    let connecting =
        endpoint.connect_with(config.clone(), address, tls::SERVER_NAME).map_err(|error| error.to_string())?;
    match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(connected) => connected.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no response within {CONNECT_TIMEOUT:?}")),
    }
}
