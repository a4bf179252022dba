//! The HTTP/2 frames that listeners scan to estimate a connection's memory.

use connection_budget::http::FrameScanner;

use crate::Target;

pub(super) const FRAMES: Target = Target {
    name: "http2-frames",
    seeds: || vec![b"\0\0\x02\x01\x04\0\0\0\x01\x82\x87\0\0\x01\0\x01\0\0\0\x01a".to_vec()],
    run: scan,
};

fn scan(frames: &[u8]) {
    let payload = |read_size: usize| {
        let mut scanner = FrameScanner::default();
        scanner.scan(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        let reads = frames.chunks(read_size).filter_map(|read| scanner.scan(read));
        reads.map(|received| received.data + received.finished_heads).sum::<usize>()
    };

    assert!(payload(1) <= frames.len());
    assert_eq!(payload(1), payload(usize::MAX));
}
