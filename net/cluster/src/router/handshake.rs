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
use crate::endpoint::pool::client_config;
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
        let (addr, len) = (address_of(origin.unwrap_or_default(), route.via), packet.len());
        let _ = self
            .queue
            .try_send((packet.to_vec(), RecvMeta { addr, len, stride: len, ecn: None, dst_ip: route.source }));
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
        ready!(handshakes.arrived.lock().poll_recv_many(context, &mut packets, buffers.len().min(meta.len())));
        for ((packet, from), (buffer, meta)) in packets.iter().zip(buffers.iter_mut().zip(meta)) {
            let len = packet.len().min(buffer.len());
            buffer[..len].copy_from_slice(&packet[..len]);
            *meta = RecvMeta { len, ..*from };
        }
        Poll::Ready(Ok(packets.len()))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv6Addr::UNSPECIFIED, 1).into())
    }
}

impl Router {
    /// Makes a handshake on one path. `Via::Tcp` names the address to connect to.
    pub(super) async fn shake_hands(self: &Arc<Self>, link: &Arc<Link>, via: Via) -> Result<(), String> {
        let key = self.peers.load().get(link.peer).ok_or("it is not a member")?.key;
        let via = match via {
            Via::Tcp(address) => Via::Tcp(self.connect_stream(address, key).await.map_err(|error| error.to_string())?),
            other => other,
        };
        let config = client_config(self.credentials.clone(), Protocol::Link, Expect::Key(key));
        let (config, endpoint) = (config.map_err(|error| error.to_string())?, self.handshakes.endpoint.get());
        let connecting =
            endpoint.ok_or("not started")?.connect_with(config, address_of(link.peer, via), tls::SERVER_NAME);
        let limit = if matches!(via, Via::Tcp(_)) { LONG_TIMEOUT } else { TIMEOUT };
        let connected = timeout(limit, connecting.map_err(|error| error.to_string())?).await;
        self.install(link, connected.map_err(|_| "no response")?.map_err(|error| error.to_string())?);
        Ok(())
    }

    /// Accepts handshakes until the endpoint closes.
    pub(super) async fn accept(self: Arc<Self>, endpoint: quinn::Endpoint) {
        let permits = Arc::new(Semaphore::new(HANDSHAKES));
        while let Some(incoming) = endpoint.accept().await {
            if permits.available_permits() < HANDSHAKES / 2
                && !incoming.remote_address_validated()
                && incoming.may_retry()
            {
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

    async fn authorize(self: &Arc<Self>, incoming: Incoming) -> Option<()> {
        let connection = timeout(LONG_TIMEOUT, incoming.accept().ok()?).await.ok()?.ok()?;
        let Caller::Member(peer, _) = self.peers.load().caller(&tls::peer_key(connection.peer_identity())?) else {
            return None;
        };
        let link =
            self.link(peer).filter(|_| path_at(connection.remote_address()).0.is_none_or(|named| named == peer))?;
        link.state.lock().peer_used_at = Some(Instant::now());
        self.install(&link, connection);
        Some(())
    }

    /// Starts using the keys of a completed handshake, and probes its path.
    fn install(&self, link: &Arc<Link>, connection: Connection) {
        let Some(session) = Session::of(&connection).map(Arc::new) else { return };
        if self.update_links(|links| links.add_session(link, session.clone())) {
            link.session.store(Some(session));
            let route = Route { via: path_at(connection.remote_address()).1, source: connection.local_ip() };
            link.state.lock().paths.learn(route, Instant::now());
            link.wake.notify_one();
        }
        self.linger(connection);
    }
}
