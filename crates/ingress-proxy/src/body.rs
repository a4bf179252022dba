//! Streams request bodies without buffering, with an idle timeout and an optional size limit.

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
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns an empty body.
pub(crate) fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// Returns a body with fixed content.
pub(crate) fn text(text: impl Into<Bytes>) -> Body {
    Full::new(text.into()).map_err(|never| match never {}).boxed_unsync()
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

/// A response body that fails if the backend sends nothing for too long.
struct WithReadTimeout {
    body: Body,
    limit: Duration,
    /// Runs only while waiting for the backend, not for a slow client.
    timer: Option<Pin<Box<Sleep>>>,
}

pub(crate) fn with_read_timeout(body: Body, limit: Duration) -> Body {
    WithReadTimeout { body, limit, timer: None }.boxed_unsync()
}

impl HttpBody for WithReadTimeout {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let (frame, limit) = (Pin::new(&mut self.body).poll_frame(cx), self.limit);
        if frame.is_ready() {
            self.timer = None;
            return frame;
        }
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(limit))).as_mut().poll(cx));
        Poll::Ready(Some(Err("timed out reading the response body".into())))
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

/// Frames buffered for a mirror. If the mirror falls further behind, its copy is aborted.
const COPY_FRAMES: usize = 64;

/// A mirror's copy of a streamed body.
struct MirroredBody {
    frames: mpsc::Receiver<Bytes>,
    /// Set once the whole body has been queued.
    whole: Arc<AtomicBool>,
}

impl HttpBody for MirroredBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        Poll::Ready(match ready!(self.frames.poll_recv(cx)) {
            Some(data) => Some(Ok(Frame::data(data))),
            None if self.whole.load(Ordering::Acquire) => None,
            None => Some(Err("the mirrored body was aborted".into())),
        })
    }
}

/// A client's request body that is being forwarded.
pub(crate) struct ForwardedBody {
    body: Incoming,
    copies: Vec<(mpsc::Sender<Bytes>, Arc<AtomicBool>)>,
    left: Option<u64>,
    idle_timer: Option<Pin<Box<Sleep>>>,
    pub(crate) progress: Progress,
}

/// When a part of a request body was last forwarded, and whether it was the last part.
pub(crate) type Progress = Arc<Mutex<(Instant, bool)>>;

impl ForwardedBody {
    /// `limit` is the maximum size in bytes.
    pub(crate) fn new(body: Incoming, limit: Option<u64>) -> Self {
        let progress = Arc::new(Mutex::new((Instant::now(), body.is_end_stream())));
        Self { body, copies: Vec::new(), left: limit, idle_timer: None, progress }
    }

    /// Returns a copy of the body for a mirror.
    pub(crate) fn copy(&mut self) -> Body {
        if self.body.is_end_stream() {
            return empty();
        }
        let ((sender, frames), whole) = (mpsc::channel(COPY_FRAMES), Arc::new(AtomicBool::new(false)));
        self.copies.push((sender, whole.clone()));
        MirroredBody { frames, whole }.boxed_unsync()
    }
}

impl HttpBody for ForwardedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            // Create the timer lazily, because most bodies arrive in one piece.
            let idle_timer = self.idle_timer.get_or_insert_with(|| Box::pin(sleep(IDLE_TIMEOUT)));
            ready!(idle_timer.as_mut().poll(cx));
            return Poll::Ready(Some(Err("timed out reading the request body".into())));
        };
        if let Some(idle_timer) = &mut self.idle_timer {
            idle_timer.as_mut().reset(Instant::now() + IDLE_TIMEOUT);
        }
        *self.progress.lock() = (Instant::now(), frame.is_none() || self.body.is_end_stream());
        let frame = frame.map(|frame| frame.map_err(Error::from));
        let length =
            frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref().map(Bytes::len)).unwrap_or_default();
        if let Some(left) = &mut self.left {
            match left.checked_sub(length as u64) {
                Some(less) => *left = less,
                None => return Poll::Ready(Some(Err(TooLarge.into()))),
            }
        }
        match frame.as_ref().map(|frame| frame.as_ref().map(Frame::data_ref)) {
            Some(Ok(Some(data))) => {
                let ended = self.body.is_end_stream();
                self.copies.retain(|(copy, whole)| {
                    let taken = copy.try_send(data.clone()).is_ok();
                    whole.store(taken && ended, Ordering::Release);
                    taken
                });
            }
            None => self.copies.drain(..).for_each(|(_, whole)| whole.store(true, Ordering::Release)),
            _ => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
