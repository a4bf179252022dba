//! The pods' UDP port: one socket for QUIC and for sealed packets, so that firewalls need to know of one only. Main type: [`Port`].
//!
//! What arrives is read in one place ([`arrivals`](super::arrivals)), which leaves QUIC's datagrams in a queue for quinn. Both kinds are told
//! apart by QUIC's fixed bit, which peers leave as it is unless told that they need not (RFC 9287). Many packets travel as one datagram
//! through the kernel (`UDP_SEGMENT`, `UDP_GRO`), where that works.

use std::{
    io::{self, ErrorKind, IoSliceMut},
    net::{IpAddr, SocketAddr, UdpSocket},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit, UdpSocketState},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::mpsc,
    time::timeout,
};
use tracing::{info, warn};

use net_cluster::socket::udp::{Room, Writable, awaited};

/// Datagrams for QUIC that wait to be read, each as the kernel joined them. More are lost, as in a socket.
const QUEUE: usize = 512;

/// The kernel takes no more for now: so long is waited, then packets are lost.
const PATIENCE: Duration = Duration::from_millis(20);

/// Where datagrams go.
#[derive(Clone, Copy, Debug)]
pub(super) struct Way {
    /// The peer's address.
    pub(super) to: SocketAddr,
    /// Ours, where the peer chose one: what it is behind lets no other in.
    pub(super) from: Option<IpAddr>,
}

/// What arrived for QUIC.
type Arrived = (Vec<u8>, RecvMeta);

/// See the module.
#[derive(Debug)]
pub(super) struct Port {
    room: Arc<Room>,
    state: UdpSocketState,
    /// Whether many packets are sent as one datagram.
    joins: AtomicBool,
    queue: mpsc::Sender<Arrived>,
    arrived: Mutex<mpsc::Receiver<Arrived>>,
}

impl Port {
    /// Over a bound socket. `joins`: whether many packets may pass the kernel as one datagram.
    pub(super) fn new(socket: UdpSocket, joins: bool) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        if !joins {
            setsockopt(&socket, sockopt::UdpGroSegment, &false)?;
        }
        let (queue, arrived) = mpsc::channel(QUEUE);
        Ok(Self { room: Room::of(socket), state, joins: joins.into(), queue, arrived: Mutex::new(arrived) })
    }

    /// Wakes whenever something arrived; to be made where it is awaited.
    pub(super) fn readable(&self) -> io::Result<AsyncFd<UdpSocket>> {
        awaited(self.room.socket.try_clone()?, Interest::READABLE)
    }

    /// Reads what is there, without waiting.
    pub(super) fn receive(&self, buffers: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> io::Result<usize> {
        self.state.recv((&self.room.socket).into(), buffers, meta)
    }

    /// Leaves a datagram to QUIC; lost where too many wait.
    pub(super) fn leave_to_quic(&self, datagram: &[u8], meta: RecvMeta) {
        let _ = self.queue.try_send((datagram.to_vec(), meta));
    }

    /// Sends datagrams of `step` bytes each, the last one may be shorter, waiting a little while the kernel is busy.
    pub(super) async fn send(&self, way: Way, datagrams: &[u8], step: usize) -> io::Result<()> {
        if datagrams.len() <= step || self.joins.load(Ordering::Relaxed) && self.state.max_gso_segments() > 1 {
            match self.send_one(way, datagrams, step).await {
                // The device cannot take them apart, and the kernel told us so only now.
                Err(error)
                    if datagrams.len() > step && error.kind() != ErrorKind::WouldBlock && !is_too_long(&error) => {}
                sent => return sent,
            }
        }
        for datagram in datagrams.chunks(step) {
            self.send_one(way, datagram, step).await?;
        }
        Ok(())
    }

    /// Sends what has to arrive in single packets.
    pub(super) async fn send_one(&self, way: Way, contents: &[u8], step: usize) -> io::Result<()> {
        let transmit = Transmit {
            destination: way.to,
            ecn: None,
            contents,
            segment_size: (contents.len() > step).then_some(step),
            src_ip: way.from,
        };
        match self.state.try_send((&self.room.socket).into(), &transmit) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                timeout(PATIENCE, self.room.more()).await.map_err(|_| error)??;
                self.state.try_send((&self.room.socket).into(), &transmit)
            }
            sent => sent,
        }
    }

    /// Sends one without waiting, or loses it.
    pub(super) fn post(&self, way: Way, contents: &[u8]) {
        let transmit = Transmit { destination: way.to, ecn: None, contents, segment_size: None, src_ip: way.from };
        let _ = self.state.try_send((&self.room.socket).into(), &transmit);
    }

    /// Sends single packets from now on.
    pub(super) fn send_apart(&self) {
        if self.joins.swap(false, Ordering::Relaxed) {
            info!("packets that the network card is to take apart are lost; they are sent one by one from now on");
        }
    }

    /// Has the kernel join no arriving packets from now on.
    pub(super) fn receive_apart(&self) {
        let set = setsockopt(&self.room.socket, sockopt::UdpGroSegment, &false);
        warn!(?set, "packets that the kernel joined cannot be opened; it joins them no more");
    }
}

/// Whether the first device on the way takes no packet so long.
pub(super) fn is_too_long(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::libc::EMSGSIZE)
}

impl AsyncUdpSocket for Port {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable::new(self.room.clone()))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.room.note(self.state.send((&self.room.socket).into(), transmit))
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
        self.room.socket.local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        if self.joins.load(Ordering::Relaxed) { self.state.max_gso_segments() } else { 1 }
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}
