//! Demultiplexes a socket that QUIC shares with other datagrams.

use std::collections::VecDeque;
use std::fmt::{self, Debug, Formatter};
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use crate::crypto::cipher::is_quic;
use crate::router::{Router, is_virtual};

/// Batches from TCP connections that one poll handles. On a busy runtime, quinn yields after every poll, so this must
/// be comparable to what one system call returns over UDP.
const BATCHES_PER_POLL: usize = 64;

/// Handles a non-QUIC datagram and its source. Must not block.
type OtherHandler = Box<dyn Fn(&[u8], SocketAddr) + Send + Sync>;

/// A socket wrapper that passes only QUIC packets to quinn, and lets the router handle virtual addresses and detours.
pub(crate) struct DemuxSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    router: Arc<Router>,
    other: OtherHandler,
    /// QUIC packets that the router unwrapped. It is drained before the socket is read again.
    unwrapped: Mutex<VecDeque<(Vec<u8>, RecvMeta)>>,
}

impl DemuxSocket {
    pub(crate) fn new(
        socket: Arc<dyn AsyncUdpSocket>,
        router: Arc<Router>,
        other: impl Fn(&[u8], SocketAddr) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { socket, router, other: Box::new(other), unwrapped: Mutex::default() })
    }

    /// Takes datagrams from the router. Queues the QUIC packets for quinn, and passes the rest to the other handler.
    fn enqueue(&self, datagrams: &mut [u8], meta: RecvMeta) {
        let len = demux(datagrams, meta.stride, |datagram| (self.other)(datagram, meta.addr));
        if len > 0 {
            self.unwrapped.lock().push_back((datagrams[..len].to_vec(), RecvMeta { len, ..meta }));
        }
    }

    /// Moves queued packets to quinn's buffers, and returns how many it filled.
    fn dequeue(&self, buffers: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> usize {
        let mut unwrapped = self.unwrapped.lock();
        let mut count = 0;

        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            let Some((mut datagrams, queued_meta)) = unwrapped.pop_front() else { break };

            // Without GRO, a buffer holds only one datagram.
            let capacity = (buffer.len() / queued_meta.stride).max(1) * queued_meta.stride;
            if datagrams.len() > capacity {
                unwrapped.push_front((datagrams.split_off(capacity), queued_meta));
            }

            let len = datagrams.len().min(buffer.len());
            buffer[..len].copy_from_slice(&datagrams[..len]);
            *meta = RecvMeta { len, ..queued_meta };
            count += 1;
        }
        count
    }
}

/// Passes the non-QUIC datagrams of a GRO batch to `other` and compacts the rest. Returns the remaining length.
fn demux(datagrams: &mut [u8], stride: usize, other: impl Fn(&[u8])) -> usize {
    let stride = stride.max(1);
    let mut retained = 0;

    for start in (0..datagrams.len()).step_by(stride) {
        let end = datagrams.len().min(start + stride);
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
        let stride = transmit.segment_size.unwrap_or(transmit.contents.len());
        if is_virtual(transmit.destination) {
            self.router.send(transmit.destination, transmit.contents, stride);
            return Ok(());
        }
        if self.router.divert(transmit.destination, transmit.contents, stride) {
            return Ok(());
        }

        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let dequeued = self.dequeue(buffers, meta);
        if dequeued > 0 {
            return Poll::Ready(Ok(dequeued));
        }

        let enqueue = &mut |datagrams: &mut [u8], meta| self.enqueue(datagrams, meta);
        let mut batches = 0;
        while batches < BATCHES_PER_POLL
            && let Poll::Ready(batch) = self.router.poll_batch(context)
        {
            self.router.receive_batch(batch, enqueue);
            batches += 1;
        }

        let Poll::Ready(count) = self.socket.poll_recv(context, buffers, meta)? else {
            // Quinn polls again after any `Ready`.
            return if batches > 0 { Poll::Ready(Ok(0)) } else { Poll::Pending };
        };

        for (buffer, meta) in buffers.iter_mut().zip(meta).take(count) {
            let buffer = &mut buffer[..meta.len];
            if Router::claims(buffer, meta) {
                // Quinn gets its share from the queue, at the next poll.
                self.router.receive(buffer, meta, enqueue);
                meta.len = 0;
            } else {
                meta.len = demux(buffer, meta.stride, |datagram| (self.other)(datagram, meta.addr));
            }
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
