//! Charges a connection's read and write buffers.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{FrameScanner, HEADER_ENTRY_BYTES, Meter, Received};
use crate::{Charge, Cost};

/// hyper's initial buffers and state for each protocol.
const HTTP1_BYTES: usize = 20 << 10;
const HTTP2_BYTES: usize = 64 << 10;

/// A decoded HTTP/2 head takes at most this many times the limit on its size, which counts 32 bytes for an entry.
/// That includes the smaller tables that the map leaves behind as it doubles.
const DECODED_HEAD_FACTOR: usize = 6;

/// A client's stream. It fails once the connection is shed, and keeps the permit after a protocol upgrade.
#[derive(Debug)]
pub struct MeteredStream<S> {
    stream: S,
    meter: Arc<Meter>,
    frames: FrameScanner,
    /// The largest HTTP/1 request or HTTP/2 head so far. The buffer that it needed does not shrink.
    largest_input: usize,
    buffers: Charge,
    blocked_output: Option<Charge>,
}

impl<S> MeteredStream<S> {
    pub(super) fn new(stream: S, meter: Arc<Meter>) -> Self {
        let buffers = meter.permit.charge(Cost::memory(HTTP1_BYTES));
        Self { stream, meter, frames: FrameScanner::default(), largest_input: 0, buffers, blocked_output: None }
    }

    fn charge_http1(&mut self, count: usize) {
        let request_bytes = self.meter.request_bytes.fetch_add(count, Relaxed).saturating_add(count);
        self.largest_input = self.largest_input.max(request_bytes).min(self.meter.profile.head_bytes);

        // The buffer grows by doubling.
        self.buffers.set_bytes(HTTP1_BYTES + 2 * self.largest_input);
    }

    fn charge_http2(&mut self, received: Received) {
        let meter = &self.meter;
        let decoded_max = DECODED_HEAD_FACTOR * meter.profile.head_bytes;
        let decoded = |encoded: usize| encoded.saturating_mul(HEADER_ENTRY_BYTES).min(decoded_max);

        self.largest_input = self.largest_input.max(received.finished_heads);
        self.buffers.set_bytes(HTTP2_BYTES + 2 * self.largest_input + decoded(received.unfinished_head));
        if meter.permit.is_authenticated() {
            return;
        }

        let heads = decoded(received.finished_heads);
        let data = received.data.min(meter.profile.window_bytes - meter.bodies.load(Relaxed));
        meter.permit.add(Cost::memory(heads + data));
        meter.queued_heads.fetch_add(heads, Relaxed);
        meter.bodies.fetch_add(data, Relaxed);
    }

    fn charge_if_blocked<T>(&mut self, written: Poll<T>) -> Poll<T> {
        if written.is_pending() && self.blocked_output.is_none() {
            self.blocked_output = Some(self.meter.permit.charge(self.meter.profile.blocked_output));
        }
        written
    }

    fn ensure_not_shed(&self) -> io::Result<()> {
        if self.meter.permit.is_shed() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        // After an upgrade another task owns the stream, and its buffers have a fixed size.
        let is_upgraded = self.meter.upgrade.get().is_some();
        if is_upgraded {
            self.meter.permit.wake_when_shed(context);
        }
        self.ensure_not_shed()?;

        let before = into.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, into))?;

        let bytes = &into.filled()[before..];
        match self.frames.scan(bytes) {
            Some(received) => self.charge_http2(received),
            None if is_upgraded => {}
            None => self.charge_http1(bytes.len()),
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.ensure_not_shed()?;
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.charge_if_blocked(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.ensure_not_shed()?;
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.charge_if_blocked(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_ready() {
            self.blocked_output = None;
        }
        self.charge_if_blocked(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
