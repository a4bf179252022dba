//! Sends one request over an open connection, and reads the response.

use std::error::Error as StdError;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, header};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio_util::task::AbortOnDropHandle;

use crate::{Error, Stream};

/// The longest pause within a body. A server that loses power does not close its connections.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// One type for all request bodies, so that hyper's client is compiled once (ADR 112).
pub(crate) type RequestBody = UnsyncBoxBody<Bytes, Box<dyn StdError + Send + Sync>>;

pub(crate) type ResponseFuture<'a> = BoxFuture<'a, Result<Response<Body>, Error>>;

pub(crate) fn box_body<B>(body: B) -> RequestBody
where
    B: hyper::body::Body<Data = Bytes, Error: StdError + Send + Sync> + Send + 'static,
{
    body.map_err(Into::into).boxed_unsync()
}

/// Sends a request unchanged, and completes when the response headers arrive. It has no timeout.
pub fn send_over<B>(stream: impl Stream, request: Request<B>) -> ResponseFuture<'static>
where
    B: hyper::body::Body<Data = Bytes, Error: StdError + Send + Sync> + Send + 'static,
{
    exchange(Box::new(stream), request.map(box_body))
}

pub(crate) fn exchange(stream: Box<dyn Stream>, request: Request<RequestBody>) -> ResponseFuture<'static> {
    Box::pin(async move {
        // Header names are written as Go writes them, because some proxies compare them by case.
        let handshake = http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(Error::Http)?;

        // The request is queued before the connection runs, so that it receives the connection's first error.
        let response = sender.send_request(request);
        let connection = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades()));
        let response = response.await.map_err(Error::Http)?;

        let headers = response.headers();
        let is_framed = headers.contains_key(header::CONTENT_LENGTH) || headers.contains_key(header::TRANSFER_ENCODING);
        Ok(response.map(|incoming| Body { incoming, is_framed, _connection: connection }))
    })
}

/// A response body. Dropping it closes the connection.
#[derive(Debug)]
pub struct Body {
    incoming: Incoming,
    /// Whether the body has a length or chunks. Otherwise it ends with the connection.
    is_framed: bool,
    _connection: AbortOnDropHandle<hyper::Result<()>>,
}

impl Body {
    /// Returns the next bytes, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the connection breaks or stalls for a minute.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let frame = tokio::time::timeout(STALL_TIMEOUT, self.frame()).await;
        let frame = frame.map_err(|_| Error::TimedOut(STALL_TIMEOUT))?.transpose()?;

        // The only other kind of frame holds the trailers, which follow the data.
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }

    /// Reads the whole body.
    ///
    /// # Errors
    /// Fails like [`Self::chunk`], or if the body exceeds `bytes_max`.
    pub async fn read(mut self, bytes_max: usize) -> Result<Bytes, Error> {
        let mut content = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            if content.len() + chunk.len() > bytes_max {
                return Err(Error::TooLarge(bytes_max));
            }
            content.extend_from_slice(&chunk);
        }

        Ok(content.into())
    }

    /// Like [`Self::read`], with a limit on the total time.
    ///
    /// # Errors
    /// Also fails after `timeout`.
    pub async fn read_within(self, bytes_max: usize, timeout: Duration) -> Result<Bytes, Error> {
        tokio::time::timeout(timeout, self.read(bytes_max)).await.map_err(|_| Error::TimedOut(timeout))?
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        Poll::Ready(match ready!(Pin::new(&mut self.incoming).poll_frame(context)) {
            // As in Go, such a body may end without TLS's `close_notify`.
            Some(Err(error)) if !self.is_framed && is_eof(&error) => None,
            frame => frame.map(|frame| frame.map_err(Error::Http)),
        })
    }
}

fn is_eof(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::UnexpectedEof)
}
