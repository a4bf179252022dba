//! The HTTP/2 frames that listeners scan, to estimate a connection's memory and to find overlong URLs.

use apiserver::http::oversized::LongUrlFilter;
use connection_budget::http::FrameScanner;
use tokio::io::AsyncReadExt;

use super::wait;
use crate::Target;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(super) const FRAMES: Target = Target {
    name: "http2-frames",
    seeds: || vec![b"\0\0\x02\x01\x04\0\0\0\x01\x82\x87\0\0\x01\0\x01\0\0\0\x01a".to_vec()],
    run: scan,
};

fn scan(frames: &[u8]) {
    let payload = |read_size: usize| {
        let mut scanner = FrameScanner::default();
        scanner.scan(PREFACE);
        let reads = frames.chunks(read_size).filter_map(|read| scanner.scan(read));
        reads.map(|received| received.data + received.finished_heads).sum::<usize>()
    };

    assert!(payload(1) <= frames.len());
    assert_eq!(payload(1), payload(usize::MAX));
}

pub(super) const HEADER_BLOCK: Target = Target {
    name: "http2-header-block",
    seeds: || vec![b"\x82\x87\x04\x7f\xf1\xa1\x04".to_vec(), b"\x3f\xe1\x1f\x41\x01a\x05\xff\xf1\xa1\x04".to_vec()],
    run: filter,
};

/// Filters a request whose header block starts with `fields`, and continues with enough bytes for an overlong URL.
fn filter(fields: &[u8]) {
    const HEADERS: u8 = 1;
    const CONTINUATION: u8 = 9;
    const END_HEADERS: u8 = 4;
    const FRAME_BYTES: usize = 16 << 10;

    // Eight times `a` if it is Huffman-encoded.
    let block = [fields, &b"\x18\xc6\x31\x8c\x63".repeat(14_000)].concat();
    let last = (block.len() - 1) / FRAME_BYTES;

    let mut input = PREFACE.to_vec();
    for (index, payload) in block.chunks(FRAME_BYTES).enumerate() {
        let kind = if index == 0 { HEADERS } else { CONTINUATION };
        let flags = if index == last { END_HEADERS } else { 0 };
        input.extend(&(payload.len() as u32).to_be_bytes()[1..]);
        input.extend([kind, flags, 0, 0, 0, 1]);
        input.extend(payload);
    }

    let mut output = Vec::new();
    wait(LongUrlFilter::new(&input[..], true).read_to_end(&mut output)).expect("reading from memory succeeds");
    assert!(output == input || output.len() < input.len() - FRAME_BYTES, "only an overlong URL is replaced");
}
