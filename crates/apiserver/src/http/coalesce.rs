//! Coalesces a connection's writes into few TLS records and system calls.
//!
//! The HTTP/2 library flushes after each data frame, so one event for a hundred watches on a connection would cost a
//! hundred system calls. Here a flush is deferred, and [`drive`] sends once the connection has nothing more to write.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum number of buffered bytes: four full TLS records.
const MAX_BUFFERED: usize = 64 << 10;

/// A stream that buffers writes. The connection and its driver each hold a clone.
#[derive(Debug)]
pub(super) struct CoalescingStream<S>(Arc<Mutex<Inner<S>>>);

#[derive(Debug)]
struct Inner<S> {
    stream: S,
    buffer: BytesMut,
    /// Set when the connection has been upgraded and is no longer driven. A flush then sends immediately.
    direct: bool,
    shutdown: Shutdown,
}

/// What happens when a driven connection shuts the stream down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shutdown {
    Immediate,
    /// It is left to [`CoalescingStream::finish`].
    Deferred,
    /// A deferred shutdown is due. Nothing is sent until then.
    Due,
}

impl<S> Clone for CoalescingStream<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S> CoalescingStream<S> {
    pub(super) fn new(stream: S) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            stream,
            buffer: BytesMut::new(),
            direct: false,
            shutdown: Shutdown::Immediate,
        })))
    }

    /// Holds back the connection's last output, so that it can be edited once the connection's outcome is known. The
    /// caller must call [`Self::finish`].
    pub(super) fn defer_shutdown(&self) {
        self.0.lock().shutdown = Shutdown::Deferred;
    }

    /// Edits the output that has not been sent.
    pub(super) fn edit_unsent(&self, edit: impl FnOnce(&mut BytesMut)) {
        edit(&mut self.0.lock().buffer);
    }
}

impl<S: AsyncWrite + Unpin> CoalescingStream<S> {
    /// Completes a deferred shutdown after [`drive`] has returned. An upgraded connection stays open.
    pub(super) async fn finish(&self) -> io::Result<()> {
        let is_due = self.0.lock().shutdown == Shutdown::Due;
        if is_due { poll_fn(|context| self.0.lock().poll_closed(context)).await } else { Ok(()) }
    }
}

/// Runs a connection to completion. After each wake-up it yields once, so that all ready streams write before the
/// buffer is sent.
pub(super) async fn drive<S, F, E>(mut connection: Pin<&mut F>, gather: &CoalescingStream<S>) -> Result<(), E>
where
    S: AsyncWrite + Unpin,
    F: Future<Output = Result<(), E>>,
    E: From<io::Error>,
{
    let mut waited = false;
    let turn = poll_fn(move |context| {
        // Every other poll only reschedules this task, which lets the other ready tasks run first.
        waited = !waited;
        if waited {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let ended = connection.as_mut().poll(context);
        let mut inner = gather.0.lock();
        inner.direct = ended.is_ready();
        if inner.shutdown == Shutdown::Due && ended.is_ready() {
            return ended;
        }

        match (ended, inner.poll_sent(context)) {
            // The connection cannot see that a deferred write failed, so the error ends it here.
            (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error.into())),
            (ended, _) => ended,
        }
    });
    turn.await
}

impl<S: AsyncWrite + Unpin> Inner<S> {
    /// Writes the whole buffer to the stream, without flushing the stream.
    fn poll_drained(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, &self.buffer))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.buffer.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Writes the whole buffer, frees its memory and flushes the stream.
    fn poll_sent(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drained(context))?;
        self.buffer = BytesMut::new();
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Writes the whole buffer and shuts the stream down.
    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drained(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    /// Buffers as much of `parts` as fits, and returns that number of bytes. A full buffer is written out first.
    fn poll_gather(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if self.buffer.len() >= MAX_BUFFERED {
            ready!(self.poll_drained(context))?;
        }

        let before = self.buffer.len();
        for part in parts {
            let space = MAX_BUFFERED - self.buffer.len();
            self.buffer.extend_from_slice(&part[..part.len().min(space)]);
        }
        Poll::Ready(Ok(self.buffer.len() - before))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().poll_gather(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_gather(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        if inner.direct { inner.poll_sent(context) } else { Poll::Ready(Ok(())) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        if inner.direct || inner.shutdown == Shutdown::Immediate {
            return inner.poll_closed(context);
        }

        inner.shutdown = Shutdown::Due;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(context, into)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    async fn check(writes: usize, size: usize) {
        let (near, mut far) = duplex(1 << 10);
        let gather = CoalescingStream::new(near);
        let mut stream = gather.clone();
        let connection = async move {
            for n in 0..writes {
                stream.write_all(&vec![n as u8; size]).await?;
                stream.flush().await?;
            }
            stream.shutdown().await
        };
        let reader = tokio::spawn(async move {
            let mut read = Vec::new();
            far.read_to_end(&mut read).await.map(|_| read)
        });
        tokio::pin!(connection);
        drive(connection.as_mut(), &gather).await.unwrap();
        let expect: Vec<u8> = (0..writes).flat_map(|n| vec![n as u8; size]).collect();
        assert_eq!(reader.await.unwrap().unwrap(), expect);
    }

    #[tokio::test]
    async fn preserves_all_bytes_in_order() {
        check(0, 1).await;
        check(100, 10).await;
        check(3, MAX_BUFFERED).await;
        check(2, MAX_BUFFERED + 1).await;
        check(200, 1500).await;
    }

    #[tokio::test]
    async fn flushes_when_idle_and_directly_after_upgrade() {
        let (near, mut far) = duplex(1 << 10);
        let gather = CoalescingStream::new(near);
        let mut stream = gather.clone();
        let driver = tokio::spawn(async move {
            let (resting, rest) = tokio::sync::oneshot::channel::<()>();
            let connection = async move {
                stream.write_all(b"a").await?;
                stream.flush().await?;
                _ = rest.await;
                io::Result::Ok(())
            };
            tokio::pin!(connection);
            let driven = drive(connection.as_mut(), &gather);
            tokio::pin!(driven);
            let mut received = [0];
            tokio::select! {
                _ = driven.as_mut() => panic!("the connection should stay pending"),
                read = far.read_exact(&mut received) => assert_eq!(read.unwrap(), 1),
            }
            assert_eq!(&received, b"a");
            resting.send(()).unwrap();
            driven.await.unwrap();
            let mut stream = gather.clone();
            stream.write_all(b"b").await.unwrap();
            stream.flush().await.unwrap();
            far.read_exact(&mut received).await.unwrap();
            assert_eq!(&received, b"b");
        });
        driver.await.unwrap();
    }
}
