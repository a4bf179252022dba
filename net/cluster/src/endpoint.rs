//! The control endpoint: one UDP socket on which this node dials and serves other members.

pub(crate) mod accept;
pub(crate) mod connect;
pub mod dial_back;
pub(crate) mod driver;
pub mod pool;
pub mod transport;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quinn::VarInt;
use tokio::runtime::Handle;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::accept::Acceptor;
use self::driver::Driver;
use self::pool::{Durable, Pool, Traffic, VerifyError};
pub use crate::crypto::tls::TlsError;
use crate::crypto::tls::{self, Credentials};
use crate::duplicate::{Detector, Duplicate, Search};
pub use crate::endpoint::transport::{BindError, bind};
use crate::hints::discovery::Announcement;
use crate::hints::{Hints, Source};
use crate::join::admit::Admission;
use crate::liveness::{Monitor, Pace};
use crate::os::socket::demux::DemuxSocket;
use crate::os::socket::udp::Udp;
use crate::os::socket::{Adapter, Datagrams};
use crate::outdated::OutdatedMembers;
use crate::router::{self, Router};
use crate::rpc::{Call, End, Handlers};
use crate::{BootstrapToken, Channel, Dial, DialError, Identity, KeyFingerprint, Method, NodeId, PeerTable, Protocol};

/// How long to wait for peers to receive the close. After that, they notice the missing heartbeats.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Kernel socket buffer size in each direction, in bytes. Absorbs a burst from a thousand members.
const SOCKET_BUFFER: usize = 4 << 20;

/// Maximum number of announcements queued for verification. Older ones are dropped; their senders repeat them.
const ANNOUNCEMENTS: usize = 64;

/// Configuration of an [`Endpoint`].
#[derive(Clone, Debug)]
pub struct EndpointConfig {
    /// This node's identity.
    pub identity: Arc<Identity>,
    /// The DER certificate for the identity's key.
    pub certificate: Vec<u8>,
    /// The DER certificate of the node CA that signed it. Joining nodes verify it against their token.
    pub authority: Vec<u8>,
    /// The cluster's members.
    pub peers: Arc<PeerTable>,
}

/// An error from starting an endpoint.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The certificate does not match the key.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The socket cannot be used.
    #[error("the control socket cannot be used")]
    Socket(#[source] io::Error),
}

/// A handle to the endpoint. The endpoint closes when the last clone is dropped.
#[derive(Clone)]
pub struct Endpoint {
    shared: Arc<Shared>,
}

struct Shared {
    identity: Arc<Identity>,
    credentials: Arc<Credentials>,
    endpoint: quinn::Endpoint,
    pool: Arc<Pool>,
    acceptor: Arc<Acceptor>,
    hints: Arc<Hints>,
    router: Arc<Router>,
    announcements: broadcast::Sender<(Announcement, IpAddr)>,
    tasks: [JoinHandle<()>; 3],
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Endpoint({})", self.shared.identity.id())
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn stop(&self) {
        self.endpoint.close(VarInt::from_u32(0), b"closing");
        self.tasks.iter().for_each(JoinHandle::abort);
        self.acceptor.monitor.stop();
        self.router.stop();
    }
}

impl Endpoint {
    /// Starts the endpoint on a bound socket; see [`bind`]. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// See [`EndpointError`].
    pub fn start(config: EndpointConfig, socket: std::net::UdpSocket) -> Result<Self, EndpointError> {
        // The kernel's limit is enough for small clusters.
        let _ = transport::set_buffer_size(&socket, SOCKET_BUFFER);
        Self::start_on(config, Arc::new(Udp::new(socket).map_err(EndpointError::Socket)?))
    }

    /// Starts on any datagram transport, such as a simulated network.
    ///
    /// # Errors
    /// See [`EndpointError`].
    pub fn start_over(config: EndpointConfig, datagrams: Arc<dyn Datagrams>) -> Result<Self, EndpointError> {
        Self::start_on(config, Arc::new(Adapter(datagrams)))
    }

    /// Builds the router, the acceptor and the pool around a socket, and starts their tasks.
    fn start_on(
        config: EndpointConfig,
        socket: Arc<impl quinn::AsyncUdpSocket + router::Socket>,
    ) -> Result<Self, EndpointError> {
        let credentials = Credentials::new(vec![config.certificate, config.authority], config.identity.key())?;
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(tls::server(credentials.clone(), tls::CONTROL)?));
        server.transport_config(transport::accepting());

        let hints = Hints::new(config.peers.clone());
        let local = socket.local_addr().map_err(EndpointError::Socket)?;
        let router = Router::start(&config.identity, credentials.clone(), config.peers.clone(), socket.clone(), local)
            .map_err(EndpointError::Socket)?;

        let duplicates = Detector::new(&config.identity, credentials.clone(), config.peers.clone());
        router.delay_searches();
        let monitor = Monitor::new(config.identity.id(), config.peers.clone(), router.clone());
        let acceptor = Arc::new(Acceptor::new(
            config.peers.clone(),
            hints.clone(),
            router.clone(),
            credentials.clone(),
            duplicates,
            monitor.clone(),
        ));

        let announcements = broadcast::Sender::new(ANNOUNCEMENTS);
        let on_datagram = datagram_handler(acceptor.clone(), announcements.clone());
        let socket = DemuxSocket::new(socket, router.clone(), on_datagram);

        let endpoint = quinn::Endpoint::new_with_abstract_socket(
            transport::endpoint_config(&config.identity),
            Some(server),
            socket.clone(),
            Arc::new(Driver(Handle::current())),
        )
        .map_err(EndpointError::Socket)?;

        let pool = Arc::new(Pool::new(
            endpoint.clone(),
            socket.clone(),
            config.peers.clone(),
            hints.clone(),
            router.clone(),
            credentials.clone(),
            monitor.clone(),
        ));
        acceptor.duplicates.set_pool(&pool);

        let tasks = [
            tokio::spawn(monitor.run(socket)),
            tokio::spawn(acceptor.clone().run(endpoint.clone())),
            tokio::spawn(follow_members(config.peers, pool.clone(), hints.clone())),
        ];
        let shared = Shared {
            identity: config.identity,
            credentials,
            endpoint,
            pool,
            acceptor,
            hints,
            router,
            announcements,
            tasks,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.shared.identity.id()
    }

    /// Returns the listen address.
    ///
    /// # Errors
    /// Fails if the socket cannot report its address.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.shared.endpoint.local_addr()
    }

    /// Returns the registry in which each actor registers the calls that it serves.
    pub fn handlers(&self) -> &Handlers {
        &self.shared.acceptor.handlers
    }

    /// Starts sending heartbeats. Call it once the handlers are registered.
    pub fn set_serving(&self) {
        self.shared.acceptor.monitor.set_serving();
    }

    /// Starts serving join requests.
    pub fn admit(&self, admission: Arc<dyn Admission>) {
        self.shared.acceptor.admit(admission);
    }

    /// Lets new machines that have this token authenticate the cluster. Only the first call has an effect.
    pub fn set_bootstrap_token(&self, token: BootstrapToken) {
        let _ = self.shared.acceptor.bootstrap_token.set(token);
    }

    /// Uses a renewed certificate for new handshakes. Existing connections stay open.
    ///
    /// # Errors
    /// [`TlsError`] if the certificate is not for this node's key. The old certificate then stays in use.
    pub fn set_certificate(&self, certificate: Vec<u8>, authority: Vec<u8>) -> Result<(), TlsError> {
        self.shared.credentials.replace(vec![certificate, authority], self.shared.identity.key())
    }

    /// Returns the bytes sent and received on connections that this node opened, by protocol.
    pub fn traffic(&self) -> Traffic {
        self.shared.pool.traffic()
    }

    /// Watches for the member that reports this node's removal from the cluster. Removal is permanent.
    pub fn removed_by(&self) -> watch::Receiver<Option<NodeId>> {
        self.shared.pool.removed_by()
    }

    /// Trusts `successor`, which took over this node's vote, to report this node's removal. A leaving node may never
    /// learn that its successor became a voter.
    pub fn trust_successor(&self, successor: NodeId) {
        self.shared.pool.trust_successor(successor);
    }

    /// Watches the latest caller that has a node certificate from the cluster's CA but is not in the peer table. It was
    /// either removed or is not yet known here.
    pub fn certified_non_members(&self) -> watch::Receiver<Option<KeyFingerprint>> {
        self.shared.acceptor.certified_non_members.subscribe()
    }

    /// Addresses that are dialed in addition to the members' recorded ones.
    pub fn hints(&self) -> &Hints {
        &self.shared.hints
    }

    /// The monitor, which knows whether the connected members respond.
    pub fn liveness(&self) -> &Monitor {
        &self.shared.acceptor.monitor
    }

    /// The members that this node rejects because their release is too old.
    pub fn outdated(&self) -> &OutdatedMembers {
        &self.shared.acceptor.monitor.outdated
    }

    /// Updates [`Self::outdated`] for one member with a handshake. Does nothing if the member does not respond.
    pub async fn check_release(&self, member: NodeId) {
        self.shared.pool.check_release(member).await;
    }

    /// The router, which reaches members that cannot be dialed.
    pub fn router(&self) -> &Arc<Router> {
        &self.shared.router
    }

    /// Unverified announcements from the local subnet, each with its source.
    pub(crate) fn announcements(&self) -> broadcast::Receiver<(Announcement, IpAddr)> {
        self.shared.announcements.subscribe()
    }

    /// Closes this node's connections to a member, except those to these addresses. The next call dials again, and does not
    /// have to wait for the timeout of a connection to an address that the member has left.
    pub fn disconnect_except(&self, member: NodeId, addresses: &[SocketAddr]) {
        self.shared.pool.disconnect_except(member, addresses);
    }

    /// Dials each address and checks that the member authenticates with its key there.
    ///
    /// # Errors
    /// Returns the first address that fails, with the reason. Also fails if called too often for the same member.
    pub async fn verify_addresses(&self, member: NodeId, addresses: &[SocketAddr]) -> Result<(), VerifyError> {
        self.shared.pool.verify(member, addresses).await
    }

    /// Searches for another running machine that has this node's key. Needs no quorum.
    pub fn find_duplicate<'a>(&'a self, search: Search<'a>) -> BoxFuture<'a, Option<Duplicate>> {
        self.shared.acceptor.duplicates.search(search).boxed()
    }

    /// Closes all connections and cancels all exchanges. The endpoint is unusable afterwards.
    pub async fn close(&self) {
        self.shared.stop();
        let _ = timeout(CLOSE_TIMEOUT, self.shared.endpoint.wait_idle()).await;
    }

    /// Returns a transport for calls that must survive a short network drop, because they cannot be repeated.
    pub fn durable(&self) -> Durable {
        Durable { pool: self.shared.pool.clone(), redial_for: Duration::ZERO }
    }

    /// Makes a rare call on a connection of its own. A pooled connection would stay open and cost heartbeats.
    ///
    /// # Errors
    /// Fails if the member is unreachable.
    pub async fn open_unpooled<Q, R>(&self, to: NodeId, call: Call<Q, R>) -> Result<End<Q, R>, DialError> {
        let channel = self.shared.pool.open_unpooled(to, call.method).await?;
        Ok(call.caller_end(channel))
    }
}

impl Dial for Endpoint {
    fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>> {
        self.shared.pool.open(to, protocol, method).boxed()
    }

    fn send_heartbeat(&self, to: NodeId, protocol: Protocol, payload: u64) -> bool {
        self.shared.pool.send_heartbeat(to, protocol, payload)
    }

    fn disconnect(&self, to: NodeId, protocol: Protocol) {
        self.shared.pool.disconnect(to, protocol);
    }

    fn pace(&self, to: NodeId) -> Pace {
        self.shared.router.pace(to)
    }
}

/// Returns the handler for datagrams that belong neither to QUIC nor to the router.
fn datagram_handler(
    acceptor: Arc<Acceptor>,
    announcements: broadcast::Sender<(Announcement, IpAddr)>,
) -> impl Fn(&[u8], SocketAddr) {
    move |datagram, source| match Announcement::parse(datagram) {
        Some(announcement) => {
            // This fails if discovery is not running.
            let _ = announcements.send((announcement, source.ip()));
        }
        None => acceptor.on_heartbeat(datagram),
    }
}

/// Drops the connections to members that were removed, and to addresses that a member's record no longer has.
fn follow_members(peers: Arc<PeerTable>, pool: Arc<Pool>, hints: Arc<Hints>) -> impl Future<Output = ()> {
    // Subscribe before the task first runs, so that it misses no change.
    let mut changes = peers.changes();
    let mut before = peers.load();

    async move {
        while changes.changed().await.is_ok() {
            pool.sweep();
            hints.sweep();

            let current = peers.load();
            for (old, new) in current.moved_since(&before) {
                // A record without addresses says nothing about where the member is.
                if !new.addresses.is_empty() {
                    pool.disconnect_except(new.id, &new.addresses);
                }
                hints.add(new.id, Source::Previous, &old.addresses);
            }
            before = current;
        }
    }
}

#[cfg(test)]
mod tests;
