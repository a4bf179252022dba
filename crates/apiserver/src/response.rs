//! Encodes replies as HTTP responses.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use sha2::{Digest, Sha256};

use crate::http::accept::Encoding;
use crate::http::body::ReplyBody;
use crate::request::head::Head;
use crate::status::ApiError;

pub mod cache;
pub(crate) mod compress;
pub(crate) mod indent;
pub mod render;

/// Builds a response with the standard headers.
pub(crate) fn plain(code: u16, media: &'static str, body: ReplyBody) -> Response<ReplyBody> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Builds the Status response for an error.
pub(crate) fn error_response(encoding: Encoding, error: &ApiError) -> Response<ReplyBody> {
    let body = crate::response::render::encode(encoding, &error.to_json());
    let mut response = plain(error.code(), encoding.media_type(), ReplyBody::Full(body));
    if let Some(seconds) = error.retry_after {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

pub(crate) fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_bytes(text.as_bytes()).unwrap_or_else(|_| HeaderValue::from_static(""))
}

/// Responds with a document and its `ETag`, or with 304 if the client's copy is current.
pub(crate) fn tagged(head: &Head, media: &'static str, body: Bytes, etag: &str) -> Response<ReplyBody> {
    let quoted = format!("\"{etag}\"");
    let is_cached =
        head.text(header::IF_NONE_MATCH).is_some_and(|tags| tags.split(',').any(|tag| tag.trim() == quoted));
    let mut response = match is_cached {
        true => plain(304, media, ReplyBody::Full(Bytes::new())),
        false => plain(200, media, ReplyBody::Full(body)),
    };

    response.headers_mut().insert(header::ETAG, header_value(&quoted));
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept"));
    response
}

/// Upstream uses upper-case hexadecimal SHA-512, but any strong hash works.
pub(crate) fn hash(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02X}")).collect()
}
