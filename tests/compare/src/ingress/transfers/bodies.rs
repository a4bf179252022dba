//! Sends and reads bodies as a script says. Their content is a pattern, so lost or reordered bytes show.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::{StreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::HeaderMap;
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, HeaderName, HeaderValue, TRAILER};

use super::scenario::{End, Framing, Reader, Script};

pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// A prime, so that no buffer's size is a multiple of it.
const PERIOD: usize = 251;

/// Larger than any piece or frame.
const PATTERN_BYTES: usize = 2 << 20;

const TRAILER_NAME: &str = "grpc-status";

fn content(offset: usize, length: usize) -> &'static [u8] {
    static PATTERN: LazyLock<Vec<u8>> =
        LazyLock::new(|| Vec::from_iter(0..PERIOD as u8).repeat(PATTERN_BYTES / PERIOD));
    &PATTERN[offset % PERIOD..][..length]
}

/// Returns the body, and adds the headers that announce it.
pub(super) fn send(script: Script, headers: &mut HeaderMap, is_sent: Arc<AtomicBool>) -> Body {
    if script.framing == Framing::Length {
        headers.insert(CONTENT_LENGTH, script.length().into());
    }
    if script.end == End::Trailers {
        headers.insert(TRAILER, HeaderValue::from_static(TRAILER_NAME));
    }

    let pieces = stream::iter(0..script.pieces).then(move |index| piece(script, index, is_sent.clone()));
    let trailers = HeaderMap::from_iter([(HeaderName::from_static(TRAILER_NAME), HeaderValue::from(0))]);
    let end = match script.end {
        End::Complete | End::Abort => stream::empty().boxed(),
        End::Trailers => stream::iter([Ok(Frame::trailers(trailers))]).boxed(),
        End::Never => stream::pending().boxed(),
    };
    StreamBody::new(pieces.chain(end)).boxed_unsync()
}

async fn piece(script: Script, index: usize, is_sent: Arc<AtomicBool>) -> io::Result<Frame<Bytes>> {
    if index > 0 && script.every > 0 {
        // awaited: the pause is the scenario's input
        tokio::time::sleep(Duration::from_secs(script.every)).await;
    }

    if index + 1 == script.pieces {
        is_sent.store(true, SeqCst);
        if script.end == End::Abort {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
    }
    Ok(Frame::data(content(index * script.bytes, script.bytes).into()))
}

/// Reads a body, and describes how it arrived.
pub(super) async fn read(script: Script, mut body: Incoming, is_sent: &AtomicBool) -> String {
    let mut received = 0;
    let mut pauses = 0;
    let mut details = String::new();

    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return "cut".to_owned() };
        let Ok(data) = frame.into_data() else {
            details += " with trailers";
            continue;
        };

        if data != content(received, data.len()) {
            return "corrupt".to_owned();
        }
        if received == 0 && script.every > 0 && is_sent.load(SeqCst) {
            details += " after buffering";
        }

        received += data.len();
        while pauses < script.reader.pauses && received > (pauses + 1) * script.reader.bytes {
            pauses += 1;
            pause(script.reader).await;
        }
    }

    if received == script.length() { format!("complete{details}") } else { "short without an error".to_owned() }
}

async fn pause(reader: Reader) {
    let duration = Duration::from_secs(reader.seconds);
    if reader.blocks {
        // awaited: the pause is the scenario's input
        std::thread::sleep(duration);
    } else {
        // awaited: the pause is the scenario's input
        tokio::time::sleep(duration).await;
    }
}
