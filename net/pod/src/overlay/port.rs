//! The overlay's UDP port. QUIC and encrypted datagrams share one socket, so that firewalls need only one rule.
//!
//! The receive thread reads everything and queues QUIC packets for quinn. It distinguishes them by QUIC's fixed bit,
//! which peers keep set unless greasing is negotiated (RFC 9287). Packets are batched with `UDP_SEGMENT` and `UDP_GRO`
//! where those work.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use net_cluster::router::{self, Router, is_virtual};
use net_cluster::socket::udp::{SendState, Writable, register_fd};
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::{info, warn};

/// Capacity of the queue for quinn, in GRO batches. Further packets are dropped, as by a full socket buffer.
const QUEUE: usize = 512;

/// How long to wait for space in the send buffer before dropping packets.
const SEND_TIMEOUT: Duration = Duration::from_millis(20);

/// The addresses for sending to a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct UdpPath {
    /// The peer's address.
    pub(super) to: SocketAddr,
    /// The local address that the peer sent to, if known. Its firewall or NAT accepts replies only from that address.
    pub(super) from: Option<IpAddr>,
}

/// A received QUIC datagram.
type QuicDatagram = (Vec<u8>, RecvMeta);

/// The overlay's UDP socket.
#[derive(Debug)]
pub(super) struct Port {
    shared: Arc<SendState>,
    state: UdpSocketState,
    /// Whether to send with GSO.
    offload: AtomicBool,
    /// Handles virtual addresses. It sends through this port in turn.
    router: OnceLock<Weak<Router>>,
    queue: mpsc::Sender<QuicDatagram>,
    arrived: Mutex<mpsc::Receiver<QuicDatagram>>,
}

impl Port {
    /// Wraps a bound socket. `offload` enables GSO and GRO.
    pub(super) fn new(socket: UdpSocket, offload: bool) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        if !offload {
            setsockopt(&socket, sockopt::UdpGroSegment, &false)?;
        }
        let (queue, arrived) = mpsc::channel(QUEUE);
        Ok(Self {
            shared: SendState::of(socket),
            state,
            offload: offload.into(),
            router: OnceLock::new(),
            queue,
            arrived: Mutex::new(arrived),
        })
    }

    pub(super) fn set_router(&self, router: &Arc<Router>) {
        let _ = self.router.set(Arc::downgrade(router));
    }

    /// Passes datagrams to the router if `to` is a virtual address, and returns whether it is.
    fn reroute(&self, to: SocketAddr, datagrams: &[u8], step: usize) -> bool {
        let is_virtual = is_virtual(to);
        if is_virtual && let Some(router) = self.router.get().and_then(Weak::upgrade) {
            router.send(to, datagrams, step);
        }
        is_virtual
    }

    /// Returns a readiness handle. Call this on the runtime that awaits it.
    pub(super) fn readable(&self) -> io::Result<AsyncFd<UdpSocket>> {
        register_fd(self.shared.socket.try_clone()?, Interest::READABLE)
    }

    /// Reads available datagrams without blocking.
    pub(super) fn receive(&self, buffers: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> io::Result<usize> {
        self.state.recv((&self.shared.socket).into(), buffers, meta)
    }

    /// Queues a datagram for quinn, or drops it if the queue is full.
    pub(super) fn forward_to_quic(&self, datagram: &[u8], meta: RecvMeta) {
        let _ = self.queue.try_send((datagram.to_vec(), meta));
    }

    /// Sends datagrams of `step` bytes each. The last may be shorter. Waits briefly if the send buffer is full.
    pub(super) async fn send(&self, path: UdpPath, datagrams: &[u8], step: usize) -> io::Result<()> {
        if self.reroute(path.to, datagrams, step) {
            return Ok(());
        }
        if datagrams.len() <= step || self.offload.load(Ordering::Relaxed) && self.state.max_gso_segments() > 1 {
            match self.send_one(path, datagrams, step).await {
                // The device does not support GSO, which the kernel reports only on send.
                Err(error)
                    if datagrams.len() > step && error.kind() != ErrorKind::WouldBlock && !is_too_long(&error) => {}
                sent => return sent,
            }
        }
        for datagram in datagrams.chunks(step) {
            self.send_one(path, datagram, step).await?;
        }
        Ok(())
    }

    /// Sends with one system call. `contents` is split into packets of `step` bytes.
    pub(super) async fn send_one(&self, path: UdpPath, contents: &[u8], step: usize) -> io::Result<()> {
        let transmit = Transmit {
            destination: path.to,
            ecn: None,
            contents,
            segment_size: (contents.len() > step).then_some(step),
            src_ip: path.from,
        };
        match self.state.try_send((&self.shared.socket).into(), &transmit) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                timeout(SEND_TIMEOUT, self.shared.writable()).await.map_err(|_| error)??;
                self.state.try_send((&self.shared.socket).into(), &transmit)
            }
            sent => sent,
        }
    }

    /// Sends one datagram without blocking, or drops it.
    pub(super) fn post(&self, path: UdpPath, contents: &[u8]) {
        if self.reroute(path.to, contents, contents.len()) {
            return;
        }
        let transmit = Transmit { destination: path.to, ecn: None, contents, segment_size: None, src_ip: path.from };
        let _ = self.state.try_send((&self.shared.socket).into(), &transmit);
    }

    /// Disables GSO.
    pub(super) fn disable_gso(&self) {
        if self.offload.swap(false, Ordering::Relaxed) {
            info!("the NIC drops GSO packets; sending packets individually from now on");
        }
    }

    /// Disables GRO.
    pub(super) fn disable_gro(&self) {
        let set = setsockopt(&self.shared.socket, sockopt::UdpGroSegment, &false);
        warn!(?set, "cannot decrypt packets coalesced by the kernel; disabling GRO");
    }
}

/// Returns whether a send failed because the packet exceeds the outgoing device's MTU.
pub(super) fn is_too_long(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::libc::EMSGSIZE)
}

impl router::Socket for Port {
    fn send(&self, transmit: &Transmit<'_>) {
        let _ = self.state.try_send((&self.shared.socket).into(), transmit);
    }

    fn max_segments(&self) -> usize {
        self.max_transmit_segments()
    }

    fn send_with_hop_limit(&self, to: SocketAddr, hops: u8) {
        self.shared.send_with_hop_limit(to, hops);
    }
}

impl AsyncUdpSocket for Port {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable::new(self.shared.clone()))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let step = transmit.segment_size.unwrap_or(transmit.contents.len());
        if self.reroute(transmit.destination, transmit.contents, step) {
            return Ok(());
        }
        self.shared.record(self.state.send((&self.shared.socket).into(), transmit))
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let (mut arrived, mut count) = (self.arrived.lock(), 0);
        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            let next = if count == 0 { ready!(arrived.poll_recv(context)) } else { arrived.try_recv().ok() };
            let Some((datagram, of)) = next else { break };
            let length = datagram.len().min(buffer.len());
            buffer[..length].copy_from_slice(&datagram[..length]);
            *meta = RecvMeta { len: length, ..of };
            count += 1;
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.shared.socket.local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        if self.offload.load(Ordering::Relaxed) { self.state.max_gso_segments() } else { 1 }
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}
