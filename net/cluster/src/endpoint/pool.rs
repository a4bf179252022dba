//! The pool of connections to members, one per member and protocol. Concurrent callers share one dial, and a broken
//! connection is redialed.

mod durable;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use quinn::{AsyncUdpSocket, Connection, RecvStream, SendStream, VarInt};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

pub use self::durable::Durable;
pub use super::connect::{ConnectError, Unreachable, connect_any, race};
use super::connect::{client_config, connect, connect_member};
use crate::crypto::tls::{self, Credentials, Expect};
use crate::endpoint::accept::{close_outdated, code};
use crate::endpoint::transport;
use crate::hints::{Hints, canonical};
use crate::liveness::Monitor;
use crate::liveness::heartbeat::{Purpose, Sealer};
use crate::router::{Router, is_virtual};
use crate::{Channel, DialError, Method, NodeId, Peer, PeerTable, Protocol, Role, outdated};

/// Minimum interval between verifications of one member's addresses, which the member chooses freely.
const VERIFY_INTERVAL: Duration = Duration::from_millis(500);

/// A peer that grants no stream within this time is treated as unreachable.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a member's addresses could not be verified.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The node is not in the peer table.
    #[error("it is not a member")]
    NotMember,
    /// The member's previous verification was too recent.
    #[error("too many attempts")]
    TooFrequent,
    /// This node's credentials are unusable.
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    /// The member did not prove its key at this address.
    #[error("{0}: {1}")]
    Unreachable(SocketAddr, ConnectError),
}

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
    durable: durable::Slots,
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
            durable: durable::Slots::default(),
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
        let connection = self.connection(to, protocol).await?;
        Self::open_on(connection, to, method).await
    }

    /// Like [`Self::open`], on an RPC connection that closes with the stream.
    pub(crate) async fn open_unpooled(&self, to: NodeId, method: Method) -> Result<Channel, DialError> {
        let connection = self.connect_unpooled(to).await.ok_or_else(|| unreachable(to, "cannot connect"))?;
        Self::open_on(connection, to, method).await
    }

    async fn open_on(connection: Connection, to: NodeId, method: Method) -> Result<Channel, DialError> {
        let (writer, reader) = Self::open_stream(&connection, to, method).await?;
        Ok(Channel::new(reader, writer))
    }

    async fn open_stream(
        connection: &Connection,
        to: NodeId,
        method: Method,
    ) -> Result<(SendStream, RecvStream), DialError> {
        let opened = timeout(OPEN_TIMEOUT, async {
            let (mut writer, reader) = connection.open_bi().await.map_err(|error| unreachable(to, error))?;
            writer.write_all(&method.0.to_le_bytes()).await.map_err(|error| unreachable(to, error))?;
            Ok((writer, reader))
        });

        match opened.await {
            Ok(stream) => stream,
            Err(_) => Err(unreachable(to, format_args!("timed out opening a stream after {OPEN_TIMEOUT:?}"))),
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
            let is_member = peers.get(*node).is_some();
            if !is_member && let Some(Ok(dialed)) = slot.peek() {
                dialed.connection.close(VarInt::from_u32(0), b"no longer a member");
            }
            is_member
        });

        for (node, connection) in self.durable.connections() {
            if peers.get(node).is_none() {
                connection.close(VarInt::from_u32(0), b"no longer a member");
            }
        }
    }

    /// Closes one connection to a member, if it is established.
    pub(crate) fn disconnect(&self, member: NodeId, protocol: Protocol) {
        if let Some(Ok(dialed)) = self.slots.lock().get(&(member, protocol)).and_then(Shared::peek) {
            dialed.connection.close(code::TIMEOUT, b"no progress");
        }
    }

    /// Closes the connections to a member, except those to these addresses and those that the router keeps working.
    pub(crate) fn disconnect_except(&self, member: NodeId, addresses: &[SocketAddr]) {
        let mut connections = Vec::from_iter(self.durable.connections().remove(&member));
        for ((node, _), slot) in self.slots.lock().iter() {
            if *node == member
                && let Some(Ok(dialed)) = slot.peek()
            {
                connections.push(dialed.connection.clone());
            }
        }

        for connection in connections {
            let address = canonical(connection.remote_address());
            if !addresses.contains(&address) && !is_virtual(address) {
                connection.close(VarInt::from_u32(0), b"address changed");
            }
        }
    }

    /// Checks that a member authenticates with its key at each of these addresses.
    pub(crate) async fn verify(&self, member: NodeId, addresses: &[SocketAddr]) -> Result<(), VerifyError> {
        if addresses.is_empty() {
            return Ok(());
        }

        let key = self.table.load().get(member).ok_or(VerifyError::NotMember)?.key;
        self.limit_verification_rate(member)?;

        let config = client_config(self.credentials.clone(), Protocol::Rpc, Expect::Key(key))?;
        for &address in addresses {
            match connect(&self.endpoint, &config, address).await {
                Ok(connection) => connection.close(VarInt::from_u32(0), b"verified"),
                Err(error) => return Err(VerifyError::Unreachable(address, error)),
            }
        }
        Ok(())
    }

    /// Records a verification, or fails if the member had one within [`VERIFY_INTERVAL`].
    fn limit_verification_rate(&self, member: NodeId) -> Result<(), VerifyError> {
        let mut verified = self.verified.lock();
        verified.retain(|_, at| at.elapsed() < VERIFY_INTERVAL);
        if verified.contains_key(&member) {
            return Err(VerifyError::TooFrequent);
        }

        verified.insert(member, Instant::now());
        Ok(())
    }

    /// Opens a new RPC connection to a member, which closes when it is dropped.
    pub(crate) async fn connect_unpooled(&self, member: NodeId) -> Option<Connection> {
        let key = self.table.load().get(member)?.key;
        let config = client_config(self.credentials.clone(), Protocol::Rpc, Expect::Key(key)).ok()?;
        connect_member(&self.endpoint, &config, &self.table, &self.hints, &self.router, member).await.ok()
    }

    /// Finds out whether a member is outdated, and disconnects it if so. Does nothing if it does not respond.
    pub(crate) async fn check_release(&self, member: NodeId) {
        let Some(peer) = self.table.load().get(member).cloned() else { return };
        let Ok(config) = outdated::probe_config(self.credentials.clone(), peer.key) else { return };

        let probe = connect_member(&self.endpoint, &config, &self.table, &self.hints, &self.router, member).await;
        match probe.map(|probe| outdated::is_supported(&probe)) {
            Ok(true) => self.monitor.outdated.remove(member),
            Ok(false) => {
                self.monitor.outdated.insert(&peer);
                self.monitor.connections(member).iter().for_each(close_outdated);
            }
            Err(_) => {}
        }
    }

    /// Returns the pooled connection to a member, and dials if there is none.
    async fn connection(&self, to: NodeId, protocol: Protocol) -> Result<Connection, DialError> {
        let peer = self.table.load().get(to).cloned().ok_or(DialError::Unknown(to))?;
        if self.monitor.outdated.current().contains(&to) {
            return Err(unreachable(to, outdated::cause(&peer.name)));
        }

        let connection = self.reuse_or_dial(peer, protocol).await?.connection;

        // The member may have been removed during the dial.
        if self.table.load().get(to).is_none() {
            connection.close(VarInt::from_u32(0), b"no longer a member");
            return Err(DialError::Unknown(to));
        }
        Ok(connection)
    }

    fn reuse_or_dial(&self, peer: Arc<Peer>, protocol: Protocol) -> Dialing {
        let key = (peer.id, protocol);
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.get(&key)
            && is_usable(slot)
        {
            return slot.clone();
        }

        // The lock is held until the slot is filled, so that concurrent callers share this dial.
        let dialing = self.dial(peer, protocol);
        slots.insert(key, dialing.clone());
        dialing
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
            let crypto = crypto.map_err(|error| unreachable(id, error))?;
            let mut config = quinn::ClientConfig::new(Arc::new(crypto));
            config.transport_config(transport::dialing_monitored());
            let connection = connect_member(&endpoint, &config, &table, &hints, &router, id)
                .await
                .map_err(|error| unreachable(id, error))?;

            if !tls::is_monitored(connection.handshake_data()) {
                close_outdated(&connection);
                return Err(unreachable(id, outdated::cause(&peer.name)));
            }

            let sealer = Sealer::of(&connection, Purpose::Protocol(protocol));
            let heartbeats = if protocol.has_heartbeats() { sealer.map(Arc::new) } else { None };
            monitor.add(id, peer.key, &connection);

            // When the connection closes, count its traffic, and check whether the reason is this node's removal.
            let watched = connection.clone();
            tokio::spawn(async move {
                let end = watched.closed().await;
                *closed_traffic.lock().entry(protocol).or_default() += bytes(&watched);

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

fn unreachable(node: NodeId, reason: impl std::fmt::Display) -> DialError {
    DialError::Unreachable { node, reason: reason.to_string() }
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
