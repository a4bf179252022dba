//! One direction of a byte stream between two hosts. Bytes arrive in order, after a random delay that [`Wire`] chooses.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::wire::{Packet, Wire};

/// Maximum unread bytes per direction, above which the writer waits. Equal to a QUIC stream's window.
const WINDOW_BYTES: usize = 1 << 20;

/// State shared by both ends of one direction.
#[derive(Debug, Default)]
pub(crate) struct Pipe(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    arrived: VecDeque<Bytes>,
    /// Bytes written but not yet read.
    in_flight: usize,
    /// Arrival time of the last data sent. Later data must not overtake it.
    due: Duration,
    finished: bool,
    reset: bool,
    /// Whether the reader was dropped.
    reader_dropped: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    /// Returns the arrival time of data due at `due`, delayed so that it does not overtake earlier data.
    pub(crate) fn in_order(&self, due: Duration) -> Duration {
        let mut state = self.0.lock();
        state.due = state.due.max(due);
        state.due
    }

    /// Delivers bytes. Returns whether the reader still exists.
    pub(crate) fn arrive(&self, bytes: Bytes) -> bool {
        self.change(|state| {
            state.arrived.push_back(bytes);
            !state.reader_dropped
        })
    }

    /// Marks the end of the stream.
    pub(crate) fn finish(&self) {
        self.change(|state| state.finished = true);
    }

    /// Resets the stream, because the other end does not know it.
    pub(crate) fn reset(&self) {
        self.change(|state| {
            state.reset = true;
            state.writer.take().into_iter().for_each(Waker::wake);
        });
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock();
        let result = change(&mut state);
        state.reader.take().into_iter().for_each(Waker::wake);
        result
    }
}

/// The receiving end.
#[derive(Debug)]
pub(crate) struct Reader(pub(crate) Arc<Pipe>);

impl AsyncRead for Reader {
    fn poll_read(self: Pin<&mut Self>, task: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.0.lock();
        if state.arrived.is_empty() {
            return match (state.finished, state.reset) {
                (true, _) => Poll::Ready(Ok(())),
                (_, true) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                _ => {
                    state.reader = Some(task.waker().clone());
                    Poll::Pending
                }
            };
        }

        while let Some(first) = state.arrived.front_mut().filter(|_| buffer.remaining() > 0) {
            let length = first.len().min(buffer.remaining());
            buffer.put_slice(&first[..length]);
            first.advance(length);
            if first.is_empty() {
                state.arrived.pop_front();
            }
            state.in_flight -= length;
        }

        state.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.0.lock().reader_dropped = true;
    }
}

/// The sending end. Dropping it ends the stream, once the network delivers that.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) pipe: Arc<Pipe>,
    pub(crate) wire: Wire,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) finished: bool,
}

impl Writer {
    fn finish(&mut self) {
        if !std::mem::replace(&mut self.finished, true) {
            self.wire.send(self.from, self.to, Packet::Finish(self.pipe.clone()));
        }
    }
}

impl AsyncWrite for Writer {
    fn poll_write(self: Pin<&mut Self>, task: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        {
            let mut state = self.pipe.0.lock();
            if state.reset || self.finished {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            if state.in_flight >= WINDOW_BYTES {
                state.writer = Some(task.waker().clone());
                return Poll::Pending;
            }
            state.in_flight += bytes.len();
        }

        self.wire.send(self.from, self.to, Packet::Bytes(self.pipe.clone(), Bytes::copy_from_slice(bytes)));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.finish();
        Poll::Ready(Ok(()))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.finish();
    }
}
