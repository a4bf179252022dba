//! A client's stream as hyper sees it: request targets are escaped, and an unread upload does not reset the connection.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use ingress_core::TargetEscaper;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// How long the rest of a rejected upload is discarded, as in nginx.
pub(crate) const LINGER: Duration = Duration::from_secs(30);

/// The size of each discarded read: one TLS record.
const DISCARD_BYTES: usize = 16 << 10;

pub(crate) struct RequestStream<S> {
    stream: S,
    escaper: TargetEscaper,
    /// Output of the escaper that hyper has yet to read.
    unread: Bytes,
    linger: Option<Pin<Box<Sleep>>>,
}

impl<S> RequestStream<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, escaper: TargetEscaper::default(), unread: Bytes::new(), linger: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RequestStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            let before = into.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, into))?;

            let received = &into.filled()[before..];
            if received.is_empty() {
                return Poll::Ready(Ok(()));
            }

            let Some(replacement) = self.escaper.feed(received) else { return Poll::Ready(Ok(())) };
            into.set_filled(before);
            self.unread = replacement.into();
        }

        let count = self.unread.len().min(into.remaining());
        into.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for RequestStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Closing a socket that still receives data resets the connection. A client that sends its whole body before it
    /// reads would then report a broken pipe instead of a 401 or 413.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
        }

        while self.escaper.is_within_body() {
            let deadline = self.linger.get_or_insert_with(|| Box::pin(sleep(LINGER)));
            if deadline.as_mut().poll(cx).is_ready() {
                break;
            }

            let mut storage = [MaybeUninit::uninit(); DISCARD_BYTES];
            let mut discarded = ReadBuf::uninit(&mut storage);
            ready!(self.as_mut().poll_read(cx, &mut discarded))?;
            if discarded.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
