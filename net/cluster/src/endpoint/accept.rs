//! Accepts connections: completes handshakes, authorizes each connection and stream, and passes streams to handlers.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use membership_core::seeds::SeedState;
use quinn::{Connection, Incoming, RecvStream, SendStream, VarInt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, error, warn};

use crate::crypto::tls::{self, Credentials};
use crate::duplicate::{CHALLENGE, Detector, FORWARD_CHALLENGE};
use crate::endpoint::dial_back::DialBack;
use crate::endpoint::transport::{CONNECTION_WINDOW, INITIAL_STREAMS, STREAMS};
use crate::hints::{Hints, Source};
use crate::join::JOIN;
use crate::join::admit::{self, Admission, FORWARD_JOIN};
use crate::join::probe::{self, PROBE};
use crate::liveness::Monitor;
use crate::liveness::heartbeat::Purpose;
use crate::router::{Router, Via};
use crate::rpc::callers::may_connect;
use crate::rpc::limit::PerKeyLimit;
use crate::rpc::{Handlers, Rejection};
use crate::{BootstrapToken, Caller, Channel, KeyFingerprint, Method, PeerTable, Protocol, outdated};

/// Maximum concurrent handshakes. Each costs tens of KiB and a signature. Large enough for 200 nodes that reconnect at
/// once.
const HANDSHAKES: usize = 512;

/// Above this many concurrent handshakes, a peer must first pass address validation (RFC 9000 §8.1.2).
const HANDSHAKES_UNVALIDATED: usize = 128;

/// A handshake takes one or two round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum concurrent join connections. Allows 200 machines to join at the same time.
const JOIN_CONNECTIONS: usize = 256;

/// A join connection is closed if its exchange takes longer than this.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum connections per member: one per protocol, plus dead ones that have not been detected yet.
const CONNECTIONS_PER_MEMBER: usize = 32;

/// The client sends the method immediately after it opens a stream.
const METHOD_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that exchanges get to notice a broken connection before they are dropped.
const EXCHANGE_GRACE: Duration = Duration::from_secs(5);

/// QUIC error codes for closed connections and streams. The values are part of the wire protocol.
pub(crate) mod code {
    use quinn::VarInt;

    /// The caller's role does not allow the connection or call.
    pub(super) const REFUSED: VarInt = VarInt::from_u32(1);
    /// No handler is registered.
    pub(super) const NOT_SERVED: VarInt = VarInt::from_u32(2);
    /// Timed out.
    pub(crate) const TIMEOUT: VarInt = VarInt::from_u32(3);
    /// A concurrency limit was reached.
    pub(super) const BUSY: VarInt = VarInt::from_u32(4);
    /// The caller was permanently removed from the cluster.
    pub(crate) const REMOVED: VarInt = VarInt::from_u32(5);
    /// The peer's release is too old.
    pub(crate) const OUTDATED: VarInt = VarInt::from_u32(6);
}

/// Accepts incoming connections and dispatches their streams.
pub(crate) struct Acceptor {
    table: Arc<PeerTable>,
    hints: Arc<Hints>,
    router: Arc<Router>,
    pub(crate) duplicates: Arc<Detector>,
    credentials: Arc<Credentials>,
    pub(crate) handlers: Handlers,
    admission: ArcSwapOption<admit::Gate>,
    pub(crate) bootstrap_token: OnceLock<BootstrapToken>,
    handshakes: Arc<Semaphore>,
    join_permits: Arc<Semaphore>,
    members: Arc<PerKeyLimit>,
    pub(crate) monitor: Arc<Monitor>,
    /// The latest caller that has a node certificate from the cluster's CA but is not in the local peer table.
    pub(crate) certified_non_members: watch::Sender<Option<KeyFingerprint>>,
}

impl Acceptor {
    pub(crate) fn new(
        table: Arc<PeerTable>,
        hints: Arc<Hints>,
        router: Arc<Router>,
        credentials: Arc<Credentials>,
        duplicates: Detector,
        monitor: Arc<Monitor>,
    ) -> Self {
        let handlers = Handlers::default();
        let duplicates = Arc::new(duplicates);
        duplicates.register(&handlers);
        DialBack::new(router.clone(), credentials.clone()).register(table.clone(), &handlers);

        Self {
            duplicates,
            table,
            hints,
            router,
            credentials,
            handlers,
            admission: ArcSwapOption::empty(),
            bootstrap_token: OnceLock::new(),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES)),
            join_permits: Arc::new(Semaphore::new(JOIN_CONNECTIONS)),
            members: PerKeyLimit::new(CONNECTIONS_PER_MEMBER),
            monitor,
            certified_non_members: watch::Sender::default(),
        }
    }

    pub(crate) fn admit(&self, admission: Arc<dyn Admission>) {
        let gate = Arc::new(admit::Gate::new(admission, self.table.clone()));
        self.admission.store(Some(gate.clone()));

        self.handlers.stream(FORWARD_JOIN, gate, |gate, caller, sender, receiver| async move {
            gate.handle_forwarded((sender, receiver), caller).await;
            Ok(())
        });
    }

    /// Passes a member's heartbeat to the monitor, and to its protocol's handler if the member may use that protocol.
    pub(crate) fn on_heartbeat(&self, datagram: &[u8]) {
        let Some(heartbeat) = self.monitor.openers.open(datagram) else { return };
        let caller = self.table.load().caller(&heartbeat.from);
        let Caller::Member(node, _) = caller else { return };

        self.monitor.on_heartbeat_received(node, &heartbeat);

        if let Purpose::Protocol(protocol) = heartbeat.purpose {
            self.handlers.on_heartbeat(caller, protocol, heartbeat.payload);
        }
    }

    /// Accepts connections until the endpoint closes. Dropping the future cancels all exchanges.
    pub(crate) async fn run(self: Arc<Self>, endpoint: quinn::Endpoint) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                incoming = endpoint.accept() => match incoming {
                    Some(incoming) => self.receive(incoming, &mut connections),
                    None => return,
                },
                Some(result) = connections.join_next() => report_panic(result),
            }
        }
    }

    /// Starts a task for an incoming connection. Under load, asks the peer to prove its address first, or rejects it.
    fn receive(self: &Arc<Self>, incoming: Incoming, connections: &mut JoinSet<()>) {
        let in_progress = HANDSHAKES - self.handshakes.available_permits();
        let busy = in_progress > HANDSHAKES_UNVALIDATED;

        // A Retry packet costs no state, and spoofed sources cannot answer it, so they cannot use up the permits (RFC
        // 9000 §8.1.2).
        if busy && !incoming.remote_address_validated() && incoming.may_retry() {
            let _ = incoming.retry();
            return;
        }

        match self.handshakes.clone().try_acquire_owned() {
            Ok(permit) => {
                connections.spawn(self.clone().serve_connection(incoming, permit));
            }
            Err(_) => incoming.refuse(),
        }
    }

    /// Completes a handshake, which releases `permit`, and serves the connection until it closes.
    async fn serve_connection(self: Arc<Self>, incoming: Incoming, permit: OwnedSemaphorePermit) {
        let address = incoming.remote_address();
        let connecting = match incoming.accept() {
            Ok(connecting) => connecting,
            Err(reason) => return debug!(%address, %reason, "cannot start handshake"),
        };
        let connection = match timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(reason)) => return debug!(%address, %reason, "handshake failed"),
            Err(_) => return debug!(%address, "handshake timed out"),
        };
        drop(permit);

        let protocol = tls::negotiated_protocol(connection.handshake_data());
        let key = tls::peer_key(connection.peer_identity());
        let (Some(protocol), Some(key)) = (protocol, key) else {
            return connection.close(code::REFUSED, b"no protocol or no key");
        };

        match protocol {
            Protocol::Join => self.serve_join(connection, key).await,
            _ => self.serve_member(connection, protocol, key).await,
        }
    }

    /// Serves one join request or probe, from a member or a non-member.
    async fn serve_join(self: Arc<Self>, connection: Connection, key: KeyFingerprint) {
        let Ok(_permit) = self.join_permits.clone().try_acquire_owned() else {
            return connection.close(code::BUSY, b"too many join at once");
        };
        let Some(gate) = self.admission.load_full() else {
            return connection.close(code::NOT_SERVED, b"this node admits nobody yet");
        };
        let (from, over_tcp) = match self.router.origin(connection.remote_address()) {
            Some(Via::Direct(address)) => (address, false),
            Some(Via::Tcp(address)) => (address, true),
            _ => return connection.close(code::REFUSED, b"joins are not relayed"),
        };

        let served = timeout(JOIN_TIMEOUT, async {
            let Ok((writer, mut reader)) = connection.accept_bi().await else { return };
            match read_method(&mut reader).await {
                Some(JOIN) => gate.handle(Channel::new(reader, writer), key, from, over_tcp).await,
                Some(PROBE) => self.serve_probe(&connection, Channel::new(reader, writer)).await,
                _ => {}
            }

            // Leave the close to the joining node. Dropping the connection here could discard the unsent response.
            connection.closed().await;
        });
        if served.await.is_err() {
            connection.close(code::TIMEOUT, b"no question within the time for it");
        }
    }

    async fn serve_probe(&self, connection: &Connection, channel: Channel) {
        let Some(authority) = self.credentials.authority() else { return };

        let state = |name: &str, addresses: &[SocketAddr]| {
            let peers = self.table.load();
            let holder = peers.iter().find(|peer| peer.name == name);
            let has_predecessor = holder.is_some_and(|peer| addresses.iter().any(|new| peer.addresses.contains(new)));
            SeedState::Member { authority, has_predecessor }
        };
        probe::respond(connection, channel, self.bootstrap_token.get(), state).await;
    }

    /// Serves a connection's streams. The caller is authorized again whenever the peer table changes.
    async fn serve_member(self: Arc<Self>, connection: Connection, protocol: Protocol, key: KeyFingerprint) {
        let Some(_permit) = self.members.take(key) else {
            return connection.close(code::BUSY, b"too many connections of this node");
        };

        let _heartbeats =
            protocol.has_heartbeats().then(|| self.monitor.openers.add(&connection, Purpose::Protocol(protocol), key));
        let mut changes = self.table.changes();
        let mut exchanges = JoinSet::new();
        let mut granted_streams = 0;

        loop {
            let Some(caller) = self.authorize(&connection, protocol, key) else { return };

            let is_first_authorization = granted_streams == 0;
            if is_first_authorization {
                self.on_authorized(&connection, key, caller);
            }

            let limit = stream_limit(exchanges.len());
            if granted_streams < limit {
                connection.set_max_concurrent_bi_streams(VarInt::from_u32(limit));
                granted_streams = limit;
            }

            tokio::select! {
                // The table's sender lives as long as `self`.
                _ = changes.changed() => {}
                stream = connection.accept_bi() => match stream {
                    Ok((writer, reader)) => {
                        exchanges.spawn(self.clone().exchange(protocol, key, connection.clone(), writer, reader));
                    }
                    Err(reason) => {
                        debug!(?caller, ?protocol, %reason, "connection closed");
                        break;
                    }
                },
                Some(result) = exchanges.join_next() => report_panic(result),
            }
        }

        let finish_exchanges = async {
            while let Some(result) = exchanges.join_next().await {
                report_panic(result);
            }
        };
        let _ = timeout(EXCHANGE_GRACE, finish_exchanges).await;
    }

    /// Returns the caller with this key if it may use the protocol, and otherwise closes the connection.
    fn authorize(&self, connection: &Connection, protocol: Protocol, key: KeyFingerprint) -> Option<Caller> {
        let caller = self.table.load().caller(&key);
        if self.table.load().is_removed_key(&key) {
            connection.close(code::REMOVED, b"removed from the cluster");
            return None;
        }
        if may_connect(protocol, caller) {
            return Some(caller);
        }

        debug!(address = %connection.remote_address(), ?protocol, ?caller, %key, "caller rejected");
        if caller == Caller::Anonymous && self.credentials.shares_ca_with(connection.peer_identity()) {
            self.certified_non_members.send_replace(Some(key));
        }
        connection.close(code::REFUSED, b"not a member in a role for this");
        None
    }

    /// Widens a member's receive window, and starts monitoring its connection.
    fn on_authorized(&self, connection: &Connection, key: KeyFingerprint, caller: Caller) {
        connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW));

        if let Caller::Member(id, _) = caller
            && tls::is_monitored(connection.handshake_data())
        {
            self.monitor.add(id, key, connection);
        }
    }

    /// Authorizes one stream and serves it.
    async fn exchange(
        self: Arc<Self>,
        protocol: Protocol,
        key: KeyFingerprint,
        connection: Connection,
        writer: SendStream,
        mut reader: RecvStream,
    ) {
        let address = connection.remote_address();
        let Some(method) = read_method(&mut reader).await else { return reject_stream(writer, reader, code::TIMEOUT) };

        // Look the caller up for each stream, because its role can change while the connection stays open.
        let caller = self.table.load().caller(&key);

        // Challenges come from temporary sockets, and an upgraded member sends them before it opens a pooled connection.
        let is_challenge = protocol == Protocol::Rpc && [CHALLENGE.method, FORWARD_CHALLENGE.method].contains(&method);
        if !is_challenge && let Caller::Member(id, _) = caller {
            // Each connection yields one hint.
            if reader.id().index() == 0 {
                self.hints.add(id, Source::Observed, &[address]);
            }
            if self.monitor.outdated.current().contains(&id) {
                return close_outdated(&connection);
            }
        }

        match self.handlers.authorize(caller, protocol, method.0) {
            Ok(call) => {
                let mut channel = Channel::new(reader, writer);
                channel.remote_address = Some(address);
                call.serve(channel).await;
            }
            Err(Rejection::Denied(method)) => {
                warn!(%address, ?protocol, method, ?caller, "call rejected");
                reject_stream(writer, reader, code::REFUSED);
            }
            Err(Rejection::NotServed) => {
                debug!(?protocol, method = method.0, ?caller, "call has no handler");
                reject_stream(writer, reader, code::NOT_SERVED);
            }
        }
    }
}

/// Returns a limit of at least twice the streams in use, so that it is raised before it is exhausted.
fn stream_limit(in_use: usize) -> u32 {
    let in_use = u32::try_from(in_use).unwrap_or(STREAMS);
    in_use.saturating_mul(2).next_power_of_two().clamp(INITIAL_STREAMS, STREAMS)
}

/// Closes a connection with a reason that is worded for the outdated member's log.
pub(super) fn close_outdated(connection: &Connection) {
    let reason = format!("{}: {}", outdated::cause("this node"), outdated::suggested_fix("this node"));
    connection.close(code::OUTDATED, reason.as_bytes());
}

fn reject_stream(mut writer: SendStream, mut reader: RecvStream, code: VarInt) {
    let _ = writer.reset(code);
    let _ = reader.stop(code);
}

/// Reads the method number that starts a stream. Returns `None` if it does not arrive in time.
pub(crate) async fn read_method(reader: &mut RecvStream) -> Option<Method> {
    let mut method = [0; 2];
    match timeout(METHOD_TIMEOUT, reader.read_exact(&mut method)).await {
        Ok(Ok(())) => Some(Method(u16::from_le_bytes(method))),
        _ => None,
    }
}

fn report_panic(result: Result<(), tokio::task::JoinError>) {
    if let Err(reason) = result
        && reason.is_panic()
    {
        error!(%reason, "request handler panicked");
    }
}
