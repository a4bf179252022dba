//! The UDP socket under QUIC.
//!
//! The kernel signals writability after every sent packet. Quinn's own socket always subscribes to that, which doubles
//! the events per packet. This socket waits for writability only after a send would block.

use std::future::Future;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmsg};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Registers a file or socket with the calling runtime's reactor.
#[expect(
    deprecated,
    reason = "the replacement is unsafe, which is forbidden here; files and sockets own their descriptors"
)]
pub fn register_fd<T: AsRawFd>(owner: T, interest: Interest) -> io::Result<AsyncFd<T>> {
    AsyncFd::with_interest(owner, interest)
}

/// A socket with a flag for whether its send buffer is full.
#[derive(Debug)]
pub struct SendState {
    /// The socket that packets are sent on.
    pub socket: UdpSocket,
    full: AtomicBool,
}

impl SendState {
    /// Wraps a socket whose send buffer is not full.
    pub fn of(socket: UdpSocket) -> Arc<Self> {
        Arc::new(Self { socket, full: false.into() })
    }

    /// Records whether a send would have blocked, and passes the result on.
    pub fn record(&self, sent: io::Result<()>) -> io::Result<()> {
        if sent.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            self.full.store(true, Ordering::Relaxed);
        }
        sent
    }

    /// Sends one byte that no receiver accepts, with a TTL of `hops`. Errors count as loss.
    pub fn send_with_hop_limit(&self, to: SocketAddr, hops: u8) {
        let hops = i32::from(hops);

        // An IPv6 socket sends to a mapped address with its IPv4 settings.
        let is_ipv4 = to.ip().to_canonical().is_ipv4();
        let limit = if is_ipv4 { ControlMessage::Ipv4Ttl(&hops) } else { ControlMessage::Ipv6HopLimit(&hops) };

        let to = SockaddrStorage::from(to);
        let _ = sendmsg(self.as_raw_fd(), &[IoSlice::new(&[0])], &[limit], MsgFlags::MSG_DONTWAIT, Some(&to));
    }

    /// Waits until the socket is writable.
    pub async fn writable(&self) -> io::Result<()> {
        // A descriptor can be registered with the reactor only once, and the original is registered for reading.
        let _ = register_fd(self.socket.try_clone()?, Interest::WRITABLE)?.writable().await?;
        self.full.store(false, Ordering::Relaxed);
        Ok(())
    }
}

impl AsRawFd for SendState {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

/// A UDP socket for quinn.
#[derive(Debug)]
pub(crate) struct Udp {
    socket: AsyncFd<Arc<SendState>>,
    state: UdpSocketState,
}

impl Udp {
    /// Wraps a bound socket. Call this on the runtime that will read it.
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self { socket: register_fd(SendState::of(socket), Interest::READABLE)?, state })
    }

    fn socket(&self) -> &UdpSocket {
        &self.socket.get_ref().socket
    }
}

impl AsyncUdpSocket for Udp {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable::new(self.socket.get_ref().clone()))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let sent = self.state.send(self.socket().into(), transmit);
        self.socket.get_ref().record(sent)
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.socket.poll_read_ready(context))?;
            let attempt = guard.try_io(|_| self.state.recv(self.socket().into(), buffers, meta));
            // An error from `try_io` only means that the socket was not readable after all.
            if let Ok(received) = attempt {
                return Poll::Ready(received);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket().local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}

impl crate::router::Socket for Udp {
    fn send(&self, transmit: &Transmit<'_>) {
        let _ = self.state.try_send(self.socket().into(), transmit);
    }

    fn max_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn send_with_hop_limit(&self, to: SocketAddr, hops: u8) {
        self.socket.get_ref().send_with_hop_limit(to, hops);
    }
}

/// Polled before each packet. Waits for writability only after a send would have blocked.
pub struct Writable {
    send_state: Arc<SendState>,
    waiting: Option<Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>>,
}

impl Writable {
    /// Creates a poller for this socket.
    pub fn new(send_state: Arc<SendState>) -> Self {
        Self { send_state, waiting: None }
    }
}

impl std::fmt::Debug for Writable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writable").finish_non_exhaustive()
    }
}

impl UdpPoller for Writable {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.waiting.is_none() && !self.send_state.full.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }

        let send_state = self.send_state.clone();
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(async move { send_state.writable().await }));
        let result = ready!(waiting.as_mut().poll(context));

        self.waiting = None;
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waits_for_writability_only_after_would_block() {
        let [near, far] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").expect("a port"));
        let to = far.local_addr().expect("an address");
        let near = Arc::new(Udp::new(near).expect("a socket"));

        let transmit = Transmit { destination: to, ecn: None, contents: b"word", segment_size: None, src_ip: None };
        near.try_send(&transmit).expect("sent");
        let mut buffer = [0; 8];
        assert_eq!(far.recv(&mut buffer).expect("arrives"), 4);

        let mut poller = near.clone().create_io_poller();
        let mut idle = Context::from_waker(std::task::Waker::noop());
        assert!(poller.as_mut().poll_writable(&mut idle).is_ready(), "ready without a system call");

        let full = Err(io::Error::from(ErrorKind::WouldBlock));
        near.socket.get_ref().record(full).expect_err("the error is propagated");
        std::future::poll_fn(|context| poller.as_mut().poll_writable(context)).await.expect("writable again");
        assert!(!near.socket.get_ref().full.load(Ordering::Relaxed));

        let near_address = near.local_addr().expect("an address");
        far.send_to(b"answer", near_address).expect("sent");
        let mut meta = [RecvMeta::default()];
        let received =
            std::future::poll_fn(|context| near.poll_recv(context, &mut [IoSliceMut::new(&mut buffer)], &mut meta));
        assert_eq!(received.await.expect("received"), 1);
        assert_eq!((&buffer[..meta[0].len], meta[0].addr), (&b"answer"[..], to));
    }
}
