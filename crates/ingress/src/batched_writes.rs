//! Joins the HTTP/2 frames that are ready together into one write.
//!
//! hyper flushes after every DATA frame, which costs a TLS record, a system call and a packet each. [`BatchedWrites`]
//! ignores those flushes, and sends the frames when hyper yields. Nothing waits for a timer or for further frames.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use connection_budget::{Busy, Cost, Permit};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::buffers::BATCH_BYTES;

thread_local! {
    /// A connection holds a buffer only while it is polled or blocked, so the connections of a thread share one.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A stream that hyper shares with the task that polls hyper. That task must call [`Self::poll_send`] after each poll.
pub(crate) struct BatchedWrites<S>(Arc<Mutex<Batch<S>>>);

struct Batch<S> {
    stream: S,
    unsent: Vec<u8>,
    permit: Permit,
    /// Charges a batch that did not fit into the socket. No further output is accepted meanwhile.
    blocked: Option<Busy>,
}

impl<S> Clone for BatchedWrites<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: AsyncWrite + Unpin> BatchedWrites<S> {
    pub(crate) fn new(stream: S, permit: Permit) -> Self {
        Self(Arc::new(Mutex::new(Batch { stream, unsent: Vec::new(), permit, blocked: None })))
    }

    /// Sends everything that was written.
    pub(crate) fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut batch = self.0.lock();
        let was_blocked = batch.blocked.is_some();
        ready!(batch.poll_send(cx))?;

        // hyper may be waiting to write, and the socket will not wake it again.
        if was_blocked {
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> Batch<S> {
    /// Writes the batch to the socket. While the socket is full, the batch counts against the connection's budget.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let size = self.unsent.len();
        let sent = self.poll_write_and_flush(cx);

        if sent.is_ready() {
            self.blocked = None;
        } else if self.blocked.is_none() {
            // rustls holds the encrypted copy.
            self.blocked = Some(self.permit.busy(Cost::memory(size + self.unsent.capacity())));
        }
        sent
    }

    fn poll_write_and_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let count = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent.drain(..count);
        }

        if self.unsent.capacity() > 0 {
            SPARE_BUFFER.set(std::mem::take(&mut self.unsent));
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BatchedWrites<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BatchedWrites<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut batch = self.0.lock();
        if batch.blocked.is_some() || batch.unsent.len() == BATCH_BYTES {
            ready!(batch.poll_send(cx))?;
        }

        if batch.unsent.capacity() == 0 {
            batch.unsent = SPARE_BUFFER.take();
            batch.unsent.reserve_exact(BATCH_BYTES);
        }

        let before = batch.unsent.len();
        for part in parts {
            let count = part.len().min(BATCH_BYTES - batch.unsent.len());
            batch.unsent.extend_from_slice(&part[..count]);
        }
        Poll::Ready(Ok(batch.unsent.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A client can negotiate HTTP/2, speak HTTP/1 and upgrade. Its tunnel then outlives the task that sends batches.
        if Arc::strong_count(&self.0) == 1 {
            return self.0.lock().poll_send(cx);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut batch = self.0.lock();
        ready!(batch.poll_send(cx))?;
        Pin::new(&mut batch.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use connection_budget::{Budget, Source};
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn joins_frames_and_holds_one_batch_for_a_slow_client() {
        let permit = Budget::fixed("test", Cost { bytes: 1 << 20, files: 8 }).admit(Source::of([127, 0, 0, 1].into()));
        let (stream, mut client) = duplex(4);
        let mut stream = BatchedWrites::new(stream, permit.clone());
        let sender = stream.clone();

        for frame in [b"one", b"two"] {
            stream.write_all(frame).await.unwrap();
            stream.flush().await.unwrap();
        }
        assert!(client.read_u8().now_or_never().is_none());

        assert!(poll_fn(|cx| sender.poll_send(cx)).now_or_never().is_none());
        assert!(stream.write(b"three").now_or_never().is_none());
        assert_eq!(permit.idle_time(), None);

        let mut received = String::new();
        tokio::try_join!(stream.shutdown(), client.read_to_string(&mut received)).unwrap();
        assert_eq!(received, "onetwo");
        assert!(permit.idle_time().is_some());
    }
}
