//! Fails a connection to a backend whose machine stops acknowledging data.
//!
//! `TCP_USER_TIMEOUT` does that too, but it also fails a live backend that is too busy to read, although its kernel
//! answers every window probe. Keep-alive covers only connections without unacknowledged data. For the others, this
//! module reads the kernel's count of unanswered packets through sock_diag(7).

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Once;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BufMut;
use nix::libc;
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tracing::warn;

/// The interval of keep-alive probes, and of checks while data is unacknowledged.
const INTERVAL: Duration = Duration::from_secs(5);

/// An idle connection fails after this many unanswered keep-alive probes, which take 25 s. Like the limits below,
/// this outlasts a network drop of 8 s and the recovery of the overlay.
const KEEP_ALIVE_PROBES: u32 = 4;

/// The kernel sends this many retransmissions or window probes in 26 s, and takes longer on a slow or stalled path.
const MAX_UNANSWERED: u8 = 7;

/// The intervals between window probes grow up to two minutes, so a few unanswered ones must be enough.
const MAX_UNANSWERED_PROBES: u8 = 2;

/// The window probes must stay unanswered for this many checks in a row.
const MAX_SUSPECT_CHECKS: u8 = 5;

/// `TCP_USER_TIMEOUT` on a kernel without sock_diag, which cannot tell a busy backend from a dead one.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(180);

/// A TCP connection that fails when its peer's machine is unreachable.
pub(crate) struct WatchedStream {
    stream: TcpStream,
    /// Runs from a write until a check finds that all data is acknowledged.
    next_check: Option<Pin<Box<Sleep>>>,
    /// How many checks in a row have found unanswered window probes.
    suspect_checks: u8,
}

impl WatchedStream {
    pub(super) fn new(stream: TcpStream) -> io::Result<Self> {
        let keep_alive =
            TcpKeepalive::new().with_time(INTERVAL).with_interval(INTERVAL).with_retries(KEEP_ALIVE_PROBES);
        SockRef::from(&stream).set_tcp_keepalive(&keep_alive)?;

        Ok(Self { stream, next_check: None, suspect_checks: 0 })
    }

    fn start_checking(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.next_check.get_or_insert_with(|| Box::pin(sleep(INTERVAL)));
        self.check_if_due(cx)
    }

    /// Checks the socket's unacknowledged data each time the timer fires. Fails if the peer has stopped answering.
    fn check_if_due(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while let Some(timer) = &mut self.next_check
            && timer.as_mut().poll(cx).is_ready()
        {
            let Some(queue) = SendQueue::of(&self.stream).filter(|queue| !queue.is_empty) else {
                self.next_check = None;
                self.suspect_checks = 0;
                break;
            };

            let is_suspect = queue.is_probing && queue.unanswered >= MAX_UNANSWERED_PROBES;
            self.suspect_checks = if is_suspect { self.suspect_checks.saturating_add(1) } else { 0 };
            if queue.unanswered >= MAX_UNANSWERED || self.suspect_checks >= MAX_SUSPECT_CHECKS {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the backend's machine is unreachable"));
            }

            timer.as_mut().reset(Instant::now() + INTERVAL);
        }
        Ok(())
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, into);
        if read.is_pending() {
            self.check_if_due(cx)?;
        }
        read
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.start_checking(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.start_checking(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Whether the kernel still holds data for the peer of a connection. Returns false on a kernel without sock_diag.
pub(crate) fn has_undelivered_data(local: SocketAddr, peer: SocketAddr) -> bool {
    SendQueue::query(local, peer).is_ok_and(|queue| !queue.is_empty)
}

/// The state of a socket's unacknowledged data.
#[derive(Debug)]
struct SendQueue {
    is_empty: bool,
    /// Whether the peer's receive window is closed.
    is_probing: bool,
    /// The retransmissions or probes since the peer last answered.
    unanswered: u8,
}

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const ZERO_WINDOW_TIMER: u8 = 4;

/// The sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;
const REPLY_BYTES: usize = 72;

/// The position of `nlmsg_type` in `nlmsghdr`.
const MESSAGE_TYPE: std::ops::Range<usize> = 4..6;

/// The positions of `idiag_timer`, `idiag_retrans` and `idiag_wqueue` in `inet_diag_msg`.
const TIMER: usize = 2;
const RETRANSMISSIONS: usize = 3;
const QUEUED_BYTES: std::ops::Range<usize> = 60..64;

impl SendQueue {
    /// Returns `None` if the kernel cannot report the queue. If sock_diag fails, the socket gets `FALLBACK_TIMEOUT`
    /// instead.
    fn of(stream: &TcpStream) -> Option<Self> {
        static WARNING: Once = Once::new();

        let queue = Self::query(stream.local_addr().ok()?, stream.peer_addr().ok()?);
        if let Err(error) = &queue {
            // If this fails too, the kernel gives up after about 15 minutes.
            let _ = SockRef::from(stream).set_tcp_user_timeout(Some(FALLBACK_TIMEOUT));
            WARNING.call_once(
                || warn!(%error, "failed to check a backend connection; is the kernel module tcp_diag missing?"),
            );
        }
        queue.ok()
    }

    /// Asks the kernel about one TCP connection, with sock_diag(7).
    fn query(local: SocketAddr, peer: SocketAddr) -> io::Result<Self> {
        let netlink = socket::socket(
            AddressFamily::Netlink,
            SockType::Datagram,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::NetlinkSockDiag,
        )?;

        // The kernel queues its reply before `send` returns.
        let mut reply = [0; HEADER_BYTES + REPLY_BYTES];
        socket::send(netlink.as_raw_fd(), &encode_query(local, peer), MsgFlags::MSG_DONTWAIT)?;
        socket::recv(netlink.as_raw_fd(), &mut reply, MsgFlags::MSG_DONTWAIT)?;

        let (header, message) = reply.split_at(HEADER_BYTES);
        // A reply that reports an error has another type.
        if header[MESSAGE_TYPE] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
            return Err(io::ErrorKind::NotFound.into());
        }

        Ok(Self {
            is_empty: message[QUEUED_BYTES] == [0; 4],
            is_probing: message[TIMER] == ZERO_WINDOW_TIMER,
            unanswered: message[RETRANSMISSIONS],
        })
    }
}

/// Encodes an `nlmsghdr` and an `inet_diag_req_v2` that select one connection.
fn encode_query(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    // The header ends with a sequence number and a port ID, which may be zero.
    let mut query = Vec::with_capacity(HEADER_BYTES + REQUEST_BYTES);
    query.put_u32_ne((HEADER_BYTES + REQUEST_BYTES) as u32);
    query.put_u16_ne(SOCK_DIAG_BY_FAMILY);
    query.put_u16_ne(libc::NLM_F_REQUEST as u16);
    query.put_u64(0);

    // No extensions, and any TCP state.
    let family = if local.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    query.put_slice(&[family as u8, libc::IPPROTO_TCP as u8, 0, 0]);
    query.put_u32(u32::MAX);

    query.put_u16(local.port());
    query.put_u16(peer.port());
    for address in [local.ip(), peer.ip()] {
        // An IPv4 address takes the first 4 of the field's 16 bytes.
        query.put_u128(match address {
            IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
            IpAddr::V6(address) => address.to_bits(),
        });
    }

    // Any interface, and no socket cookie.
    query.put_u32(0);
    query.put_u64(u64::MAX);
    query
}

#[cfg(test)]
mod tests {
    use socket2::SockFilter;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::pool::Endpoint;

    #[tokio::test]
    async fn a_backend_that_acknowledges_nothing_fails() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut watched = Endpoint::new(listener.local_addr().unwrap(), None, None).connect().await.unwrap();

        let (backend, _) = listener.accept().await.unwrap();
        let drop_every_packet = SockFilter::new(libc::BPF_RET as u16, 0, 0, 0);
        SockRef::from(&backend).attach_filter(&[drop_every_packet]).unwrap();

        watched.write_all(b"request").await.unwrap();
        let error = timeout(INTERVAL * 12, watched.read_u8()).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn a_backend_that_does_not_read_stays_connected() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let listener = TcpListener::bind(address).await.unwrap();
            let mut watched = Endpoint::new(listener.local_addr().unwrap(), None, None).connect().await.unwrap();
            assert!(SendQueue::of(&watched.stream).unwrap().is_empty);

            let upload = timeout(INTERVAL * 100, watched.write_all(&vec![0; 64 << 20])).await;
            assert!(upload.is_err(), "{upload:?}");
            assert!(!SendQueue::of(&watched.stream).unwrap().is_empty);

            // The kernel's clock is not paused, so this option would not have taken effect yet.
            assert_eq!(SockRef::from(&watched.stream).tcp_user_timeout().unwrap(), None);
        }
    }
}
