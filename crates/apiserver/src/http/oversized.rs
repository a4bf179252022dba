//! Explains why a request head is too large. hyper rejects it before any handler runs: with an empty response in HTTP/1,
//! and by resetting the stream in HTTP/2.

mod hpack;
mod http2;

use std::error::Error;
use std::time::Duration;

use api::status::Status;
use bytes::BytesMut;
use http::{HeaderValue, Request, Response, StatusCode, header};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

pub use self::http2::LongUrlFilter;
use super::accept::Encoding;
use super::body::ReplyBody;
use crate::status::ApiError;

/// Maximum size of a request head, as in Go's `net/http`.
pub(super) const MAX_HEAD_BYTES: u32 = 1 << 20;

/// Maximum length of a URL. It is fixed in the `http` library.
const MAX_URL_BYTES: usize = 65_534;

/// Maximum number of HTTP/1 headers, which is hyper's default.
const MAX_HEADERS: usize = 100;

/// How much of the rejected request to discard, and for how long.
const MAX_DISCARD_BYTES: u64 = 8 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the response to an HTTP/2 request whose URL the [`LongUrlFilter`] has replaced.
pub(super) fn reject_long_url<B>(request: &Request<B>) -> Option<Response<ReplyBody>> {
    if request.uri().path() != http2::PLACEHOLDER {
        return None;
    }

    let mut response = Response::new(ReplyBody::from(url_too_long().into_bytes()));
    *response.status_mut() = StatusCode::URI_TOO_LONG;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(Encoding::Json.media_type()));
    Some(response)
}

fn url_too_long() -> String {
    let message =
        format!("the URL exceeds the limit of {MAX_URL_BYTES} bytes; shorten its selectors or other parameters");
    status_json(StatusCode::URI_TOO_LONG, message)
}

fn headers_too_large() -> String {
    let message = format!("the URL and headers exceed the limit of {MAX_HEAD_BYTES} bytes or of {MAX_HEADERS} headers");
    status_json(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, message)
}

fn status_json(code: StatusCode, message: String) -> String {
    ApiError::from(Status::failure(code.as_u16(), "RequestEntityTooLarge", message, None)).to_json().to_string()
}

/// Returns whether an HTTP/1 connection ended because hyper rejected an oversized head.
pub(super) fn is_cause_of(error: &(dyn Error + Send + Sync + 'static)) -> bool {
    error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse_too_large)
}

/// Replaces hyper's rejection, which is the last response in `unsent`, with a Status that names the limit.
pub(super) fn explain(unsent: &mut BytesMut) {
    const VERSION: &str = "HTTP/1.1 ";
    let Some(start) = memchr::memmem::rfind(unsent, VERSION.as_bytes()) else { return };

    let code = unsent[start + VERSION.len()..].first_chunk::<3>().and_then(|code| StatusCode::from_bytes(code).ok());
    let Some(code) = code else { return };
    let body = match code {
        StatusCode::URI_TOO_LONG => url_too_long(),
        StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => headers_too_large(),
        _ => return,
    };

    let headers = format!("connection: close\r\ncontent-type: application/json\r\ncontent-length: {}", body.len());
    unsent.truncate(start);
    unsent.extend_from_slice(format!("{VERSION}{code}\r\n{headers}\r\n\r\n{body}").as_bytes());
}

/// Reads the rest of the request. Closing a socket with unread data resets it, and the client would lose the response.
pub(super) async fn discard_rest(stream: impl AsyncRead + Unpin) {
    let mut rest = stream.take(MAX_DISCARD_BYTES);
    let _ = timeout(DISCARD_TIMEOUT, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await;
}
