//! Keeps the chunks of a backend's response small, because several are in memory for each slow client.
//! Only a connection whose data leaves quickly gets larger chunks, which need fewer system calls.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::buffers::BATCH_BYTES;

/// hyper doubles its buffer when a read fills it, so this stays below 16 KiB. With its framing, a chunk also fits into
/// one TLS record.
const SLOW_READ_BYTES: usize = (16 << 10) - 16;

/// With its framing and the headers of TCP, a chunk fits into one batch and one offloaded segment.
const FAST_READ_BYTES: usize = BATCH_BYTES - 512;

/// A connection is fast while it reads this much in each period. That is more than the sockets buffer for a client that
/// does not read.
const FAST_BYTES: usize = 512 << 10;
const FAST_PERIOD: Duration = Duration::from_millis(100);

/// A stream that limits the size of each read. hyper's own setting would also limit the response head.
pub(crate) struct ShortReads<S> {
    stream: S,
    limit: usize,
    period_start: Instant,
    period_bytes: usize,
}

impl<S> ShortReads<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, limit: SLOW_READ_BYTES, period_start: Instant::now(), period_bytes: 0 }
    }

    /// Counts a read of `count` bytes. Raises the limit if a period's reads reach `FAST_BYTES`, and lowers it if not.
    fn record(&mut self, count: usize) {
        // Small responses need not read the clock.
        if count < SLOW_READ_BYTES / 2 {
            return;
        }

        let now = Instant::now();
        self.period_bytes += count;
        if now - self.period_start > FAST_PERIOD {
            self.limit = SLOW_READ_BYTES;
        } else if self.period_bytes >= FAST_BYTES {
            self.limit = FAST_READ_BYTES;
        } else {
            return;
        }

        self.period_start = now;
        self.period_bytes = 0;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ShortReads<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let limit = self.limit as u64;
        ready!(Pin::new(&mut (&mut self.stream).take(limit)).poll_read(context, into))?;

        self.record(into.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ShortReads<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match parts {
            // send(2) is cheaper than writev(2), and most requests have only a head.
            [only] => self.poll_write(context, only),
            _ => Pin::new(&mut self.stream).poll_write_vectored(context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn chunks_are_large_only_while_they_are_consumed_quickly() {
        let mut stream = ShortReads::new(tokio::io::repeat(0));
        let mut buffer = vec![0; FAST_BYTES];
        assert_eq!(stream.read(&mut buffer).await.unwrap(), SLOW_READ_BYTES);

        stream.read_exact(&mut buffer).await.unwrap();
        assert_eq!(stream.read(&mut buffer).await.unwrap(), FAST_READ_BYTES);

        tokio::time::advance(2 * FAST_PERIOD).await;
        stream.read_exact(&mut buffer[..FAST_READ_BYTES]).await.unwrap();
        assert_eq!(stream.read(&mut buffer).await.unwrap(), SLOW_READ_BYTES);
    }
}
