//! Compresses large responses with gzip if the client accepts it.

use std::io::{Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use futures::{StreamExt, stream};
use http::{HeaderValue, Response, header};

use crate::http::body::ReplyBody;
use crate::request::head::Head;

/// Smaller responses are not compressed, as upstream.
const MIN_BYTES: usize = 128 << 10;

/// Favors speed, because each response is read only once.
const LEVEL: Compression = Compression::fast();

/// Returns whether the client accepts gzip.
pub(crate) fn accepts_gzip(head: &Head) -> bool {
    let accepted = head.text(header::ACCEPT_ENCODING).unwrap_or_default();
    accepted.split(',').any(|e| e.split(';').next().is_some_and(|name| name.trim() == "gzip"))
}

/// Sets the headers of a compressed response.
pub(crate) fn with_gzip_headers(mut response: Response<ReplyBody>) -> Response<ReplyBody> {
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.headers_mut().append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    response
}

/// Compresses a large response, unless it is a watch.
pub(crate) fn maybe(head: &Head, response: Response<ReplyBody>) -> Response<ReplyBody> {
    if !accepts_gzip(head) || head.query.flag("watch") {
        return response;
    }

    let (parts, body) = response.into_parts();
    let body = match body {
        ReplyBody::Full(bytes) if bytes.len() < MIN_BYTES => {
            return Response::from_parts(parts, ReplyBody::Full(bytes));
        }
        // Proxied bodies are passed through unchanged.
        ReplyBody::Relayed(_) => return Response::from_parts(parts, body),
        ReplyBody::Full(bytes) => ReplyBody::Full(gzip_bytes(&bytes)),
        ReplyBody::Stream(chunks) => ReplyBody::Stream(gzip_stream(chunks)),
    };
    with_gzip_headers(Response::from_parts(parts, body))
}

fn encoder() -> GzEncoder<Vec<u8>> {
    GzEncoder::new(Vec::new(), LEVEL)
}

/// Compresses a complete body.
pub(crate) fn gzip_bytes(bytes: &[u8]) -> Bytes {
    let mut encoder = encoder();
    encoder.write_all(bytes).expect("writing into memory does not fail");
    encoder.finish().expect("writing into memory does not fail").into()
}

/// The inverse of [`gzip_bytes`].
pub(crate) fn gunzip(compressed: &[u8]) -> Bytes {
    let mut bytes = Vec::new();
    GzDecoder::new(compressed).read_to_end(&mut bytes).expect("this process has compressed the bytes");
    bytes.into()
}

/// Compresses a stream chunk by chunk.
fn gzip_stream(chunks: stream::BoxStream<'static, Bytes>) -> stream::BoxStream<'static, Bytes> {
    let zip = stream::unfold((chunks, Some(encoder())), |(mut chunks, encoder)| async move {
        let mut encoder = encoder?;
        loop {
            let Some(chunk) = chunks.next().await else {
                let last = encoder.finish().expect("writing into memory does not fail");
                return Some((Bytes::from(last), (chunks, None)));
            };

            encoder.write_all(&chunk).expect("writing into memory does not fail");
            let out = std::mem::take(encoder.get_mut());
            if !out.is_empty() {
                return Some((Bytes::from(out), (chunks, Some(encoder))));
            }
        }
    });
    zip.boxed()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[tokio::test]
    async fn compressed_stream_round_trips() {
        let chunks: Vec<Bytes> = (0..100u32).map(|i| Bytes::from(i.to_string().repeat(1000))).collect();
        let expect: Vec<u8> = chunks.concat();
        let gzip_stream: Vec<Bytes> = gzip_stream(stream::iter(chunks).boxed()).collect().await;
        let mut got = Vec::new();
        flate2::read::GzDecoder::new(gzip_stream.concat().as_slice()).read_to_end(&mut got).unwrap();
        assert_eq!(got, expect);
    }
}
