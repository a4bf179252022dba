//! Tests that each kind of unfinished request is charged.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use tokio::io::{copy, sink};

use super::frames::{DATA, END_HEADERS, HEADERS, PREFACE};
use super::*;
use crate::{Budget, Source};

const PROFILE: Profile = Profile {
    head_bytes: 1 << 20,
    window_bytes: 1 << 20,
    request: Cost::memory(0),
    upgrade: Cost::memory(0),
    blocked_output: Cost::memory(0),
    read_ahead_chunks: 0,
};

fn permit() -> Permit {
    Budget::fixed("test", Cost { bytes: 256 << 10, files: 8 }).admit(Source::default())
}

fn frame(kind: u8, flags: u8, length: u16) -> Vec<u8> {
    let [high, low] = length.to_be_bytes();
    [vec![0, high, low, kind, flags, 0, 0, 0, 1], vec![0; length.into()]].concat()
}

#[test]
fn scanner_does_not_depend_on_how_the_stream_is_split() {
    let frames = [frame(HEADERS, END_HEADERS, 30), frame(DATA, 0, 0), frame(DATA, 0, 300), frame(HEADERS, 0, 7)];
    let stream = [PREFACE, &frames.concat()].concat();

    for size in 1..=stream.len() {
        let mut scanner = FrameScanner::default();
        let mut sum = Received::default();
        for part in stream.chunks(size).filter_map(|chunk| scanner.scan(chunk)) {
            sum.data += part.data;
            sum.finished_heads += part.finished_heads;
            sum.unfinished_head = part.unfinished_head;
        }
        assert_eq!(sum, Received { data: 300, finished_heads: 30, unfinished_head: 7 });
    }
}

#[tokio::test]
async fn input_is_charged_for_what_it_can_occupy() {
    const PING: u8 = 6;

    let http2 = |frames: Vec<u8>| [PREFACE, &frames].concat();
    for (case, input, is_shed) in [
        ("small head", vec![b'a'; 4000], false),
        ("large head", vec![b'a'; 200_000], true),
        ("compressed head", http2(frame(HEADERS, 0, 4000)), true),
        ("burst of heads", http2(frame(HEADERS, END_HEADERS, 40).repeat(100)), true),
        ("unread body", http2(frame(DATA, 0, 16_000).repeat(20)), true),
        ("pings", http2(frame(PING, 0, 8).repeat(50_000)), false),
    ] {
        let (_, mut stream) = Meter::new(&input[..], permit(), &PROFILE);
        assert_eq!(copy(&mut stream, &mut sink()).await.is_err(), is_shed, "{case}");
    }
}

#[tokio::test]
async fn unsent_chunks_stay_charged_after_their_body_is_dropped() {
    let permit = permit();
    let (meter, _stream) = Meter::new((), permit.clone(), &PROFILE);
    let last_chunk = async || {
        let response = Response::new(Full::new(Bytes::from(vec![0; 150_000])));
        meter.respond(meter.begin(&Request::new(())), response).into_body().frame().await
    };

    drop(last_chunk().await);
    let _first = last_chunk().await;
    assert!(!permit.is_shed());

    let _second = last_chunk().await;
    assert!(permit.is_shed());
}
