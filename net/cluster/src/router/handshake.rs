//! Authenticates the two ends of a link with a QUIC handshake, on any path. The connection carries no data: it only
//! yields the link's keys.

use std::io::{self, IoSliceMut};
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Connection, Incoming, UdpPoller};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

use super::link::Link;
use super::paths::{Route, Via};
use super::session::Session;
use super::wire::HANDSHAKE;
use super::{Router, address};
use crate::crypto::tls::{self, Expect};
use crate::endpoint::connect::client_config;
use crate::hints::canonical;
use crate::os::socket::AlwaysWritable;
use crate::{Caller, NodeId, Protocol};

/// Packets that wait for the QUIC endpoint. Further ones are dropped, and their senders repeat them.
const QUEUE: usize = 256;

/// Maximum concurrent incoming handshakes. Above half of this, a peer must first prove its address.
const HANDSHAKES: usize = 128;

/// After this long, QUIC's retransmissions are so far apart that a new attempt is quicker.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The limit where nothing needs retransmitting, or the peer decides when to start again. It allows for a busy machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(10);

/// Why an outgoing handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("it is not a member")]
    NotMember,
    #[error("not started")]
    NotStarted,
    #[error("no response")]
    TimedOut,
    #[error(transparent)]
    Tcp(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    #[error(transparent)]
    Start(#[from] quinn::ConnectError),
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
}

/// The QUIC endpoint for handshakes, and its socket, which stands for all paths.
#[derive(Debug)]
pub(super) struct Handshakes {
    router: Weak<Router>,
    queue: mpsc::Sender<(Vec<u8>, RecvMeta)>,
    arrived: Mutex<mpsc::Receiver<(Vec<u8>, RecvMeta)>>,
    pub(super) endpoint: OnceLock<quinn::Endpoint>,
}

impl Handshakes {
    pub(super) fn new(router: Weak<Router>) -> Arc<Self> {
        let (queue, arrived) = mpsc::channel(QUEUE);
        Arc::new(Self { router, queue, arrived: Mutex::new(arrived), endpoint: OnceLock::new() })
    }

    /// Passes a packet to the endpoint. `origin` is set if it came through a relay.
    pub(super) fn enqueue(&self, route: Route, origin: Option<NodeId>, packet: &[u8]) {
        let addr = address_of(origin.unwrap_or_default(), route.via);
        let meta = RecvMeta { addr, len: packet.len(), stride: packet.len(), ecn: None, dst_ip: route.source };
        let _ = self.queue.try_send((packet.to_vec(), meta));
    }
}

/// Returns the address by which the endpoint knows a path.
fn address_of(peer: NodeId, via: Via) -> SocketAddr {
    match via {
        Via::Direct(address) | Via::Tcp(address) => address::mapped(address),
        Via::Relay(relay) => address::through_relay(peer, relay),
    }
}

/// The inverse of [`address_of`]. The peer is known only for a relayed path.
fn path_at(address: SocketAddr) -> (Option<NodeId>, Via) {
    match address::peer_and_relay(address) {
        Some((peer, relay)) => (Some(peer), Via::Relay(relay)),
        None if address::is_stream(address) => (None, Via::Tcp(canonical(address))),
        None => (None, Via::Direct(canonical(address))),
    }
}

/// The endpoint's handle to [`Handshakes`], which must not keep it alive.
#[derive(Debug)]
pub(super) struct HandshakeSocket(pub(super) Weak<Handshakes>);

impl AsyncUdpSocket for HandshakeSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some(router) = self.0.upgrade().and_then(|handshakes| handshakes.router.upgrade()) {
            let (peer, via) = path_at(transmit.destination);
            let route = Route { via, source: transmit.src_ip };
            router.send_own(peer.unwrap_or_default(), route, &[&[HANDSHAKE], transmit.contents].concat());
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Some(handshakes) = self.0.upgrade() else { return Poll::Pending };
        let mut packets = Vec::new();
        let limit = buffers.len().min(meta.len());
        ready!(handshakes.arrived.lock().poll_recv_many(context, &mut packets, limit));

        for (index, (packet, packet_meta)) in packets.iter().enumerate() {
            let len = packet.len().min(buffers[index].len());
            buffers[index][..len].copy_from_slice(&packet[..len]);
            meta[index] = RecvMeta { len, ..*packet_meta };
        }
        Poll::Ready(Ok(packets.len()))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv6Addr::UNSPECIFIED, 1).into())
    }
}

impl Router {
    /// Makes a handshake on one path. `Via::Tcp` names the address to connect to.
    pub(super) async fn shake_hands(self: &Arc<Self>, link: &Arc<Link>, via: Via) -> Result<(), HandshakeError> {
        let key = self.peers.load().get(link.peer).ok_or(HandshakeError::NotMember)?.key;
        let via = match via {
            Via::Tcp(address) => Via::Tcp(self.connect_stream(address, key).await?),
            other => other,
        };

        let config = client_config(self.credentials.clone(), Protocol::Link, Expect::Key(key))?;
        let endpoint = self.handshakes.endpoint.get().ok_or(HandshakeError::NotStarted)?;
        let connecting = endpoint.connect_with(config, address_of(link.peer, via), tls::SERVER_NAME)?;

        let limit = if matches!(via, Via::Tcp(_)) { LONG_TIMEOUT } else { TIMEOUT };
        let connection = timeout(limit, connecting).await.map_err(|_| HandshakeError::TimedOut)??;
        self.install(link, connection);
        Ok(())
    }

    /// Accepts handshakes until the endpoint closes.
    pub(super) async fn accept(self: Arc<Self>, endpoint: quinn::Endpoint) {
        let permits = Arc::new(Semaphore::new(HANDSHAKES));
        while let Some(incoming) = endpoint.accept().await {
            let is_busy = permits.available_permits() < HANDSHAKES / 2;
            if is_busy && !incoming.remote_address_validated() && incoming.may_retry() {
                let _ = incoming.retry();
            } else if let Ok(permit) = permits.clone().try_acquire_owned() {
                let router = self.clone();
                self.spawn(async move {
                    router.authorize(incoming).await;
                    drop(permit);
                });
            }
        }
    }

    /// Completes an incoming handshake, and installs its keys if the peer is a member.
    async fn authorize(self: &Arc<Self>, incoming: Incoming) {
        let Ok(connecting) = incoming.accept() else { return };
        let Ok(Ok(connection)) = timeout(LONG_TIMEOUT, connecting).await else { return };

        let Some(key) = tls::peer_key(connection.peer_identity()) else { return };
        let Caller::Member(peer, _) = self.peers.load().caller(&key) else { return };
        let Some(link) = self.link(peer) else { return };

        // The origin that a relay names must be the member that proved its key.
        let (named_origin, _) = path_at(connection.remote_address());
        if named_origin.is_some_and(|origin| origin != peer) {
            return;
        }

        link.state.lock().peer_used_at = Some(Instant::now());
        self.install(&link, connection);
    }

    /// Starts using the keys of a completed handshake, and probes its path.
    fn install(&self, link: &Arc<Link>, connection: Connection) {
        let Some(session) = Session::of(&connection).map(Arc::new) else { return };

        let is_added = self.update_links(|links| links.add_session(link, session.clone()));
        if is_added {
            link.session.store(Some(session));

            let (_, via) = path_at(connection.remote_address());
            let route = Route { via, source: connection.local_ip() };
            link.state.lock().paths.learn(route, Instant::now());
            link.wake.notify_one();
        }

        self.linger(connection);
    }
}
