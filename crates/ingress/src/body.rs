//! Streams bodies, with idle timeouts and size limits.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};

/// A body error.
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// A boxed body.
pub(crate) type Body = UnsyncBoxBody<Bytes, Error>;

/// Idle timeout while reading a request body.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns an empty body.
pub(crate) fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// Returns a body with fixed content.
pub(crate) fn text(text: impl Into<Bytes>) -> Body {
    Full::new(text.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Returns the body of a backend's response.
pub(crate) fn relayed(body: Incoming) -> Body {
    body.map_err(Error::from).boxed_unsync()
}

/// A body that holds a value until it is sent or dropped.
struct Holding<T> {
    body: Body,
    held: T,
    count: fn(&mut T, usize),
}

/// Keeps `held` alive until the body is sent or dropped.
pub(crate) fn until_sent(body: Body, held: impl Send + Unpin + 'static) -> Body {
    counted(body, held, |_, _| {})
}

/// Like [`until_sent`], and passes the size of each part to `count`.
pub(crate) fn counted<T: Send + Unpin + 'static>(body: Body, held: T, count: fn(&mut T, usize)) -> Body {
    Holding { body, held, count }.boxed_unsync()
}

impl<T: Unpin> HttpBody for Holding<T> {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let bytes = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len);
        (self.count)(&mut self.held, bytes);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Measures how long a body has had no frame ready. The time that its consumer takes between frames does not count.
struct IdleTimer {
    limit: Duration,
    /// Created lazily, because most bodies arrive in one piece.
    timer: Option<Pin<Box<Sleep>>>,
    is_running: bool,
}

impl IdleTimer {
    fn new(limit: Duration) -> Self {
        Self { limit, timer: None, is_running: false }
    }

    fn stop(&mut self) {
        self.is_running = false;
    }

    /// Starts the timer if it is stopped.
    fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(self.limit)));
        if !self.is_running {
            timer.as_mut().reset(Instant::now() + self.limit);
            self.is_running = true;
        }

        timer.as_mut().poll(cx)
    }
}

/// A body that fails if its sender sends nothing for too long.
struct WithIdleTimeout {
    body: Body,
    idle: IdleTimer,
    error: fn() -> Error,
}

/// Limits the pauses in a response's body.
pub(crate) fn with_read_timeout(body: Body, limit: Duration) -> Body {
    let error = || "timed out reading the response body".into();
    WithIdleTimeout { body, idle: IdleTimer::new(limit), error }.boxed_unsync()
}

/// Limits the pauses in a request's body that is being buffered.
pub(crate) fn with_client_timeout(body: Body) -> Body {
    WithIdleTimeout { body, idle: IdleTimer::new(IDLE_TIMEOUT), error: || ClientTimedOut.into() }.boxed_unsync()
}

impl HttpBody for WithIdleTimeout {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if frame.is_ready() {
            self.idle.stop();
            return frame;
        }

        ready!(self.idle.poll_expired(cx));
        Poll::Ready(Some(Err((self.error)())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A request body exceeds its rule's limit.
#[derive(Debug, thiserror::Error)]
#[error("the body is larger than allowed")]
pub(crate) struct TooLarge;

/// A client sent no part of its request's body for too long.
#[derive(Debug, thiserror::Error)]
#[error("timed out reading the request body")]
pub(crate) struct ClientTimedOut;

/// Frames buffered for a mirror. If the mirror falls further behind, its copy is aborted.
const COPY_FRAMES: usize = 64;

/// A mirror's copy of a streamed body.
struct MirroredBody {
    frames: mpsc::Receiver<Bytes>,
    /// Set once the whole body has been queued.
    is_complete: Arc<AtomicBool>,
}

impl HttpBody for MirroredBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        Poll::Ready(match ready!(self.frames.poll_recv(cx)) {
            Some(data) => Some(Ok(Frame::data(data))),
            None if self.is_complete.load(Ordering::Acquire) => None,
            None => Some(Err("the mirrored body was aborted".into())),
        })
    }
}

/// The sending side of a [`MirroredBody`].
struct MirrorSender {
    frames: mpsc::Sender<Bytes>,
    is_complete: Arc<AtomicBool>,
}

/// A client's request body that is being forwarded.
pub(crate) struct ForwardedBody {
    body: Body,
    copies: Vec<MirrorSender>,
    /// The bytes that may still follow.
    remaining: Option<u64>,
    progress: Option<Progress>,
}

/// The stage that a request's body is in.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Upload {
    /// The client has sent nothing since this time.
    WaitingForClient(Instant),
    /// The backend last accepted a part at this time.
    WaitingForBackend(Instant),
    Finished(Instant),
}

pub(crate) type Progress = Arc<Mutex<Upload>>;

impl ForwardedBody {
    /// `limit` is the maximum size in bytes.
    pub(crate) fn new(body: Body, limit: Option<u64>) -> Self {
        Self { body, copies: Vec::new(), remaining: limit, progress: None }
    }

    /// Returns `None` if the body is empty.
    pub(crate) fn track_progress(&mut self) -> Option<Progress> {
        if !self.body.is_end_stream() {
            self.progress = Some(Arc::new(Mutex::new(Upload::WaitingForBackend(Instant::now()))));
        }
        self.progress.clone()
    }

    /// Returns a copy of the body for a mirror.
    pub(crate) fn copy(&mut self) -> Body {
        if self.body.is_end_stream() {
            return empty();
        }

        let (sender, frames) = mpsc::channel(COPY_FRAMES);
        let is_complete = Arc::new(AtomicBool::new(false));
        self.copies.push(MirrorSender { frames: sender, is_complete: is_complete.clone() });
        MirroredBody { frames, is_complete }.boxed_unsync()
    }

    fn report(&self, stage: Upload) {
        let Some(progress) = &self.progress else { return };

        // Another poll does not restart the wait.
        let mut current = progress.lock();
        if !matches!((*current, stage), (Upload::WaitingForClient(_), Upload::WaitingForClient(_))) {
            *current = stage;
        }
    }

    fn feed_copies(&mut self, data: Option<&Bytes>, is_last: bool) {
        // Dropping a sender ends its copy.
        self.copies.retain(|copy| {
            let is_intact = data.is_none_or(|data| copy.frames.try_send(data.clone()).is_ok());
            copy.is_complete.store(is_intact && is_last, Ordering::Release);
            is_intact && !is_last
        });
    }
}

impl HttpBody for ForwardedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx)? else {
            self.report(Upload::WaitingForClient(Instant::now()));
            return Poll::Pending;
        };

        // Nothing follows the trailers.
        let data = frame.as_ref().and_then(Frame::data_ref);
        let is_last = data.is_none() || self.body.is_end_stream();
        let now = Instant::now();
        self.report(if is_last { Upload::Finished(now) } else { Upload::WaitingForBackend(now) });

        if let Some((remaining, data)) = self.remaining.zip(data) {
            self.remaining = Some(remaining.checked_sub(data.len() as u64).ok_or(TooLarge)?);
        }

        self.feed_copies(data, is_last);
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_consumer_does_not_use_up_the_idle_timeout() {
        let mut idle = IdleTimer::new(IDLE_TIMEOUT);
        assert!(idle.poll_expired(&mut Context::from_waker(Waker::noop())).is_pending());

        idle.stop();
        tokio::time::advance(IDLE_TIMEOUT * 2).await;

        let resumed = Instant::now();
        std::future::poll_fn(|cx| idle.poll_expired(cx)).await;
        assert_eq!(resumed.elapsed(), IDLE_TIMEOUT);
    }
}
