//! Response bodies, and reading request bodies with size and time limits.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use api::status::Status;
use api_common::ApiError;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};

/// Maximum request body size, as upstream: twice etcd's limit, which leaves room for base64.
pub const MAX_BODY_BYTES: usize = 3 << 20;

/// Maximum number of bytes of a rejected body to discard. Without this, an HTTP/2 client would see a stream reset
/// instead of the error. It is several times what a well-behaved client still sends after the response.
const MAX_DISCARD_BYTES: usize = 64 << 20;

/// A response body.
pub enum ReplyBody {
    /// A complete body.
    Full(Bytes),
    /// A streamed body, for lists and watches. Each chunk is flushed separately.
    Stream(BoxStream<'static, Bytes>),
    /// A proxied body. If the backend fails, the client's connection is aborted too.
    Relayed(BoxStream<'static, io::Result<Bytes>>),
}

impl std::fmt::Debug for ReplyBody {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Full(bytes) => f.debug_tuple("Full").field(&bytes.len()).finish(),
            Self::Stream(_) => f.write_str("Stream"),
            Self::Relayed(_) => f.write_str("Relayed"),
        }
    }
}

impl From<Vec<u8>> for ReplyBody {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Full(bytes.into())
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut *self {
            Self::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Stream(stream) => stream.poll_next_unpin(cx).map(|chunk| chunk.map(|c| Ok(Frame::data(c)))),
            Self::Relayed(stream) => stream.poll_next_unpin(cx).map(|chunk| chunk.map(|c| c.map(Frame::data))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Full(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Stream(_) | Self::Relayed(_) => SizeHint::default(),
        }
    }
}

/// An error reading a request body.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// More than [`MAX_BODY_BYTES`]: 413.
    #[error("the body is larger than {MAX_BODY_BYTES} bytes")]
    TooLarge,
    /// The client was too slow: 408.
    #[error("the body did not arrive within {0:?}")]
    Slow(Duration),
    /// The connection failed.
    #[error("the body was interrupted: {0}")]
    Broken(String),
}

/// Reads a whole body of at most [`MAX_BODY_BYTES`] within `timeout`. The rest of a larger body is discarded in the
/// background.
///
/// # Errors
/// See [`BodyError`].
pub async fn read<B>(mut body: B, timeout: Duration) -> Result<Bytes, BodyError>
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
    B::Error: std::fmt::Display,
{
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }

    let read = match body.size_hint().lower() > MAX_BODY_BYTES as u64 {
        true => Err(BodyError::TooLarge),
        false => tokio::time::timeout(timeout, collect(&mut body)).await.unwrap_or(Err(BodyError::Slow(timeout))),
    };
    if read == Err(BodyError::TooLarge) {
        tokio::spawn(tokio::time::timeout(timeout, discard(body, MAX_DISCARD_BYTES)));
    }
    read
}

/// Discards up to `limit` bytes of a rejected body, so that the client can read the error and reuse the connection.
pub async fn discard<B>(mut body: B, limit: usize)
where
    B: Body<Data = Bytes> + Unpin,
{
    let mut left = limit;
    while let Some(Ok(frame)) = body.frame().await {
        let Some(rest) = left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) else { return };
        left = rest;
    }
}

/// Concatenates the frames. A single-frame body is not copied.
async fn collect<B>(body: &mut B) -> Result<Bytes, BodyError>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    let mut first = Bytes::new();
    let mut joined = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(|error| BodyError::Broken(error.to_string()))?.into_data() else { continue };
        if first.len() + joined.len() + data.len() > MAX_BODY_BYTES {
            return Err(BodyError::TooLarge);
        }

        if first.is_empty() && joined.is_empty() {
            first = data;
        } else {
            joined.extend_from_slice(&std::mem::take(&mut first));
            joined.extend_from_slice(&data);
        }
    }

    Ok(if joined.is_empty() { first } else { joined.freeze() })
}

impl From<BodyError> for ApiError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooLarge => Status::request_entity_too_large(MAX_BODY_BYTES).into(),
            BodyError::Slow(_) => Status::failure(408, "Timeout", error.to_string(), None).into(),
            BodyError::Broken(_) => Self::bad_request(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn check(chunks: &[usize], expect: Result<usize, BodyError>) {
        let chunks: Vec<Bytes> = chunks.iter().map(|n| Bytes::from(vec![b'x'; *n])).collect();
        let body = ReplyBody::Stream(futures::stream::iter(chunks).boxed());
        assert_eq!(read(body, Duration::from_secs(1)).await.map(|b| b.len()), expect);
    }

    #[tokio::test]
    async fn joins_frames_and_rejects_oversized_body() {
        check(&[], Ok(0)).await;
        check(&[5], Ok(5)).await;
        check(&[5, 0, 7], Ok(12)).await;
        check(&[MAX_BODY_BYTES], Ok(MAX_BODY_BYTES)).await;
        check(&[MAX_BODY_BYTES, 1], Err(BodyError::TooLarge)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn times_out_on_slow_client() {
        let body = ReplyBody::Stream(futures::stream::pending().boxed());
        let timeout = Duration::from_secs(3);
        assert_eq!(read(body, timeout).await, Err(BodyError::Slow(timeout)));
    }

    #[test]
    fn an_oversized_body_is_a_413() {
        let status = ApiError::from(BodyError::TooLarge).to_json();
        assert_eq!(status["code"], 413);
        assert_eq!(status["reason"], "RequestEntityTooLarge");
        assert_eq!(status["message"], "Request entity too large: limit is 3145728");
    }
}
