//! Demultiplexes a socket that QUIC shares with other datagrams.

use std::fmt::{self, Debug, Formatter};
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use crate::cipher::is_quic;

/// Handles a non-QUIC datagram and its source. Must not block.
type OtherHandler = Box<dyn Fn(&[u8], SocketAddr) + Send + Sync>;

/// A socket wrapper that passes only QUIC packets to quinn.
pub(crate) struct DemuxSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    other: OtherHandler,
}

impl DemuxSocket {
    pub(crate) fn new(
        socket: Arc<dyn AsyncUdpSocket>,
        other: impl Fn(&[u8], SocketAddr) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { socket, other: Box::new(other) })
    }
}

/// Passes the non-QUIC datagrams of a GRO batch to `other` and compacts the rest. Returns the remaining length.
fn demux(datagrams: &mut [u8], stride: usize, other: impl Fn(&[u8])) -> usize {
    let mut retained = 0;
    for start in (0..datagrams.len()).step_by(stride.max(1)) {
        let end = datagrams.len().min(start + stride.max(1));
        if is_quic(&datagrams[start..end]) {
            datagrams.copy_within(start..end, retained);
            retained += end - start;
        } else {
            other(&datagrams[start..end]);
        }
    }
    retained
}

impl Debug for DemuxSocket {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DemuxSocket").field(&self.socket).finish()
    }
}

impl AsyncUdpSocket for DemuxSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.socket.poll_recv(context, buffers, meta))?;
        for (buffer, meta) in buffers.iter_mut().zip(meta).take(count) {
            meta.len = demux(&mut buffer[..meta.len], meta.stride, |datagram| (self.other)(datagram, meta.addr));
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// Each datagram is identified by its first letter. Lower-case ones are not QUIC.
    fn check(datagrams: &str, stride: usize, retained: &str, others: &[&str]) {
        let taken = Arc::new(Mutex::new(Vec::new()));
        let taker = taken.clone();
        let other = move |one: &[u8]| taker.lock().unwrap().push(String::from_utf8_lossy(one).into_owned());
        let code = |letter: u8| if letter.is_ascii_lowercase() { letter - b'a' } else { letter };
        let letter = |code: u8| if code < 0x40 { code + b'a' } else { code };
        let mut bytes: Vec<u8> = datagrams.bytes().map(code).collect();
        let left = demux(&mut bytes, stride, other);
        assert_eq!(bytes[..left].iter().copied().map(letter).collect::<Vec<_>>(), retained.as_bytes(), "{datagrams}");
        let taken: Vec<String> =
            taken.lock().unwrap().iter().map(|one| one.bytes().map(letter).map(char::from).collect()).collect();
        assert_eq!(taken, others, "{datagrams}");
    }

    #[test]
    fn separates_non_quic_datagrams_at_any_position() {
        check("", 0, "", &[]);
        check("AAA", 3, "AAA", &[]);
        check("aaa", 3, "", &["aaa"]);
        check("AAABBBC", 3, "AAABBBC", &[]);
        check("AAAbbbCCCd", 3, "AAACCC", &["bbb", "d"]);
        check("aaaBBBC", 3, "BBBC", &["aaa"]);
    }
}
