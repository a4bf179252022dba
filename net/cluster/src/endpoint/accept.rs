//! Accepts connections: completes handshakes, authorizes each connection and stream against the peer and caller tables,
//! and dispatches them to handlers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use quinn::{Connection, Incoming, RecvStream, SendStream, VarInt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, error, warn};

use crate::crypto::tls::{self, Credentials};
use crate::duplicate::Detector;
use crate::endpoint::dial_back::DialBack;
use crate::endpoint::transport::{CONNECTION_WINDOW, INITIAL_STREAMS, STREAMS};
use crate::hints::{Hints, Source};
use crate::join::admit::{self, Admission, Arrival};
use crate::liveness::Monitor;
use crate::liveness::heartbeat::Purpose;
use crate::router::{Router, Via};
use crate::rpc::callers::{allowed, may_connect};
use crate::rpc::calls::{CHALLENGE, DIAL_BACK, FORWARD_CHALLENGE, FORWARD_JOIN};
use crate::rpc::limit::PerKeyLimit;
use crate::{Caller, Channel, KeyFingerprint, Method, PeerTable, Protocol, Serve};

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

    /// Denied by the caller table.
    pub(super) const REFUSED: VarInt = VarInt::from_u32(1);
    /// No handler is registered yet.
    pub(super) const NOT_SERVED: VarInt = VarInt::from_u32(2);
    /// Timed out.
    pub(crate) const TIMEOUT: VarInt = VarInt::from_u32(3);
    /// A concurrency limit was reached.
    pub(super) const BUSY: VarInt = VarInt::from_u32(4);
    /// The caller was permanently removed from the cluster.
    pub(crate) const REMOVED: VarInt = VarInt::from_u32(5);
}

/// Accepts incoming connections and dispatches their streams.
pub(crate) struct Acceptor {
    table: Arc<PeerTable>,
    hints: Arc<Hints>,
    router: Arc<Router>,
    dial_back: DialBack,
    pub(crate) duplicates: Detector,
    credentials: Arc<Credentials>,
    handlers: ArcSwap<HashMap<Protocol, Arc<dyn Serve>>>,
    admission: ArcSwapOption<admit::Gate>,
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
        Self {
            duplicates,
            table,
            hints,
            dial_back: DialBack::new(router.clone(), credentials.clone()),
            router,
            credentials,
            handlers: ArcSwap::default(),
            admission: ArcSwapOption::empty(),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES)),
            join_permits: Arc::new(Semaphore::new(JOIN_CONNECTIONS)),
            members: PerKeyLimit::new(CONNECTIONS_PER_MEMBER),
            monitor,
            certified_non_members: watch::Sender::default(),
        }
    }

    pub(crate) fn serve(&self, protocol: Protocol, handler: Arc<dyn Serve>) {
        self.handlers.rcu(|handlers| {
            let mut handlers = HashMap::clone(handlers);
            handlers.insert(protocol, handler.clone());
            handlers
        });

        if protocol == Protocol::Rpc {
            self.monitor.set_serving();
        }
    }

    pub(crate) fn admit(&self, admission: Arc<dyn Admission>) {
        self.admission.store(Some(Arc::new(admit::Gate::new(admission, self.table.clone()))));
    }

    /// Passes a member's heartbeat to the monitor, and to its protocol's handler if the member may use that protocol.
    pub(crate) fn on_heartbeat(&self, datagram: &[u8]) {
        let Some(heartbeat) = self.monitor.openers.open(datagram) else { return };
        let caller = self.table.load().caller(&heartbeat.from);
        let Caller::Member(node, _) = caller else { return };

        self.monitor.on_heartbeat_received(node, &heartbeat);

        if let Purpose::Protocol(protocol) = heartbeat.purpose
            && may_connect(protocol, caller)
            && let Some(handler) = self.handlers.load().get(&protocol)
        {
            handler.on_heartbeat(node, heartbeat.payload);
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

    fn receive(self: &Arc<Self>, incoming: Incoming, connections: &mut JoinSet<()>) {
        let in_progress = HANDSHAKES - self.handshakes.available_permits();
        let busy = in_progress > HANDSHAKES_UNVALIDATED;
        if busy && !incoming.remote_address_validated() && incoming.may_retry() {
            let _ = incoming.retry();
            return;
        }

        match self.handshakes.clone().try_acquire_owned() {
            Ok(permit) => {
                connections.spawn(self.clone().connection(incoming, permit));
            }
            Err(_) => incoming.refuse(),
        }
    }

    async fn connection(self: Arc<Self>, incoming: Incoming, permit: OwnedSemaphorePermit) {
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

    /// Serves one join request, from a member or a non-member.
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
            let method = read_method(&mut reader).await;
            if method.is_some_and(|method| allowed(Protocol::Join, method, Caller::Anonymous)) {
                gate.handle(Channel::new(reader, writer), Arrival { key, from, over_tcp, details: None }).await;
            }
            connection.closed().await;
        });
        if served.await.is_err() {
            connection.close(code::TIMEOUT, b"no question within the time for it");
        }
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
                self.on_authorized(&connection, protocol, key, caller);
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
                        let address = connection.remote_address();
                        exchanges.spawn(self.clone().exchange(protocol, key, address, writer, reader));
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
    fn on_authorized(&self, connection: &Connection, protocol: Protocol, key: KeyFingerprint, caller: Caller) {
        connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW));

        if let Caller::Member(id, _) = caller
            && tls::is_monitored(connection.handshake_data())
        {
            self.monitor.add(id, key, connection, protocol, None);
        }
    }

    /// Authorizes one stream and serves it. The endpoint handles a few calls itself.
    async fn exchange(
        self: Arc<Self>,
        protocol: Protocol,
        key: KeyFingerprint,
        address: SocketAddr,
        writer: SendStream,
        mut reader: RecvStream,
    ) {
        let Some(method) = read_method(&mut reader).await else { return reject_stream(writer, reader, code::TIMEOUT) };
        let caller = self.table.load().caller(&key);
        if !allowed(protocol, method, caller) {
            warn!(%address, ?protocol, method = method.0, ?caller, "call rejected");
            return reject_stream(writer, reader, code::REFUSED);
        }

        let is_call = |call: Method| protocol == Protocol::Rpc && method == call;
        if is_call(CHALLENGE) {
            return self.duplicates.respond(Channel::new(reader, writer)).await;
        }
        if is_call(FORWARD_CHALLENGE)
            && let Caller::Member(id, _) = caller
        {
            return self.duplicates.forward(id, key, Channel::new(reader, writer)).await;
        }

        // Each connection yields one hint. Challenges yield none, because they come from temporary sockets.
        if let Caller::Member(id, _) = caller
            && reader.id().index() == 0
        {
            self.hints.add(id, Source::Observed, &[address]);
        }

        if is_call(FORWARD_JOIN)
            && let Caller::Member(id, _) = caller
        {
            let Some(gate) = self.admission.load_full() else { return reject_stream(writer, reader, code::NOT_SERVED) };
            return gate.handle_forwarded(Channel::new(reader, writer), id).await;
        }

        // The only call that depends on the caller's address.
        if is_call(DIAL_BACK)
            && let Caller::Member(id, _) = caller
        {
            let Some(peer) = self.table.load().get(id).cloned() else { return };
            return self.dial_back.serve(&peer, address, Channel::new(reader, writer)).await;
        }

        match self.handlers.load().get(&protocol).cloned() {
            Some(handler) => handler.serve(caller, method, Channel::new(reader, writer)).await,
            None => reject_stream(writer, reader, code::NOT_SERVED),
        }
    }
}

/// Returns a limit of at least twice the streams in use, so that it is raised before it is exhausted.
fn stream_limit(in_use: usize) -> u32 {
    let in_use = u32::try_from(in_use).unwrap_or(STREAMS);
    in_use.saturating_mul(2).next_power_of_two().clamp(INITIAL_STREAMS, STREAMS)
}

fn reject_stream(mut writer: SendStream, mut reader: RecvStream, code: VarInt) {
    let _ = writer.reset(code);
    let _ = reader.stop(code);
}

async fn read_method(reader: &mut RecvStream) -> Option<Method> {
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
