//! Lets an HTTP/2 request with an overlong URL reach the service, which rejects it with a Status.
//!
//! The library would reset its stream with `PROTOCOL_ERROR`. Go's client retries after that error, so kubectl would
//! hang. The filter therefore replaces the URL with a placeholder. It validates nothing, and passes everything else on
//! unchanged. See RFC 9113, section 4.1, for the frame format.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};

use super::{MAX_HEAD_BYTES, hpack};

/// The path that stands for an overlong URL.
pub(super) const PLACEHOLDER: &str = "/.url-too-long";

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;

/// The largest payload that the server accepts in one frame. An overlong URL therefore spans several.
const MAX_PAYLOAD_BYTES: usize = 16 << 10;

/// Maximum number of frames to hold back. The library rejects a head that fills more.
const MAX_FRAMES: usize = MAX_HEAD_BYTES as usize / MAX_PAYLOAD_BYTES + 1;

/// Frame types.
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;

/// Frame flags.
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// Size of the priority fields, which precede the header block.
const PRIORITY_BYTES: usize = 5;

/// The input of a connection, with overlong URLs replaced by a placeholder.
#[derive(Debug)]
pub struct LongUrlFilter<S> {
    stream: S,
    /// Input that has been read but not passed on.
    held: BytesMut,
    /// How many of the next bytes need no further check. Some may not have arrived yet.
    cleared: usize,
}

impl<S> LongUrlFilter<S> {
    /// Filters `stream` if it carries HTTP/2, and otherwise passes it through.
    pub fn new(stream: S, is_http2: bool) -> Self {
        Self { stream, held: BytesMut::new(), cleared: if is_http2 { PREFACE_BYTES } else { usize::MAX } }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LongUrlFilter<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, held, cleared } = self.get_mut();
        loop {
            if *cleared == 0 {
                *cleared = clear_next(held).unwrap_or(0);
            }

            let count = held.len().min(*cleared).min(into.remaining());
            if count > 0 {
                into.put_slice(&held[..count]);
                held.advance(count);
                *cleared -= count;
                if held.is_empty() {
                    // An idle connection keeps no buffer.
                    *held = BytesMut::new();
                }
                return Poll::Ready(Ok(()));
            }

            let before = into.filled().len();
            ready!(Pin::new(&mut *stream).poll_read(context, into))?;
            let received = &into.filled()[before..];
            if received.len() <= *cleared {
                *cleared -= received.len();
                return Poll::Ready(Ok(()));
            }

            held.extend_from_slice(received);
            into.set_filled(before);
        }
    }
}

#[derive(Clone, Copy)]
struct FrameHeader {
    length: usize,
    kind: u8,
    flags: u8,
    stream: u32,
}

impl FrameHeader {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut bytes = bytes.get(..FRAME_HEADER_BYTES)?;
        Some(Self {
            length: bytes.get_uint(3) as usize,
            kind: bytes.get_u8(),
            flags: bytes.get_u8(),
            stream: bytes.get_u32(),
        })
    }

    fn write(self, output: &mut BytesMut) {
        output.put_uint(self.length as u64, 3);
        output.put_slice(&[self.kind, self.flags]);
        output.put_u32(self.stream);
    }
}

/// Checks the frame or header block at the start of `held`, and replaces an overlong URL in it. Returns how many bytes
/// can be passed on, or `None` if that takes more input.
fn clear_next(held: &mut BytesMut) -> Option<usize> {
    let first = FrameHeader::parse(held)?;
    let unchanged = Some(FRAME_HEADER_BYTES + first.length);
    if first.kind != HEADERS || first.flags & (END_HEADERS | PADDED) != 0 {
        return unchanged;
    }

    let mut payloads = Vec::new();
    let mut end = 0;
    loop {
        let frame = FrameHeader::parse(&held[end..])?;
        let belongs = payloads.is_empty() || (frame.kind == CONTINUATION && frame.stream == first.stream);
        if !belongs || frame.length > MAX_PAYLOAD_BYTES || payloads.len() == MAX_FRAMES {
            return unchanged;
        }

        let start = end + FRAME_HEADER_BYTES;
        end = start + frame.length;
        payloads.push(held.get(start..end)?);
        if frame.flags & END_HEADERS != 0 {
            break;
        }
    }

    let payload = payloads.concat();
    let block_start = if first.flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
    let Some(path) = payload.get(block_start..).and_then(hpack::find_long_path) else { return Some(end) };

    let before = &payload[..block_start + path.start];
    let after = &payload[block_start + path.end..];
    let mut replaced = header_frames(first, &[before, &hpack::short_path(PLACEHOLDER), after].concat());

    let cleared = replaced.len();
    replaced.extend_from_slice(&held[end..]);
    *held = replaced;
    Some(cleared)
}

/// Splits a payload into a frame like `first` and its continuations.
fn header_frames(first: FrameHeader, payload: &[u8]) -> BytesMut {
    let count = payload.len().div_ceil(MAX_PAYLOAD_BYTES);
    let mut frames = BytesMut::new();

    for (index, part) in payload.chunks(MAX_PAYLOAD_BYTES).enumerate() {
        let mut header = if index == 0 { first } else { FrameHeader { kind: CONTINUATION, flags: 0, ..first } };
        header.length = part.len();
        if index + 1 == count {
            header.flags |= END_HEADERS;
        }

        header.write(&mut frames);
        frames.put_slice(part);
    }
    frames
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Eight times `a`, Huffman-encoded.
    const EIGHT_LETTERS: &[u8] = b"\x18\xc6\x31\x8c\x63";

    /// Returns a field whose first byte is `name`. Its value must have between 16 KiB and 2 MiB.
    fn long_field(name: u8, is_huffman: bool, value: &[u8]) -> Vec<u8> {
        let rest = value.len() - 127;
        let prefix = if is_huffman { 0xff } else { 0x7f };
        [&[name, prefix, rest as u8 | 0x80, (rest >> 7) as u8 | 0x80, (rest >> 14) as u8], value].concat()
    }

    /// Returns a connection's input: two requests with this field among others, each followed by a body.
    fn requests(flags: u8, field: &[u8]) -> Vec<u8> {
        let priority: &[u8] = if flags & PRIORITY == 0 { b"" } else { b"\0\0\0\0\x10" };
        let payload = [priority, b"\x3f\xe1\x1f\x41\x01a\x00\x01n\x01v\x82", field, b"\x87"].concat();
        let head = header_frames(FrameHeader { length: 0, kind: HEADERS, flags, stream: 1 }, &payload);

        let request = [&head[..], b"\0\0\x02\0\x01\0\0\0\x01hi"].concat();
        [&[b'P'; PREFACE_BYTES][..], &request, &request].concat()
    }

    /// Passes `input` through the filter, in reads of at most `read_bytes`.
    async fn filtered(input: &[u8], read_bytes: usize) -> Vec<u8> {
        let (mut near, far) = tokio::io::duplex(read_bytes);
        let mut filter = LongUrlFilter::new(far, true);
        let mut output = Vec::new();

        let send = async move { near.write_all(input).await };
        tokio::try_join!(send, filter.read_to_end(&mut output)).unwrap();
        output
    }

    #[tokio::test]
    async fn replaces_only_a_path_that_is_too_long() {
        for (field, is_replaced) in [
            (long_field(0x04, false, &vec![b'a'; 65_534]), false),
            (long_field(0x04, false, &vec![b'a'; 65_535]), true),
            (long_field(0x45, false, &vec![b'a'; 900_000]), true),
            (long_field(0x05, true, &EIGHT_LETTERS.repeat(8_191)), false),
            (long_field(0x05, true, &EIGHT_LETTERS.repeat(8_192)), true),
            (long_field(0x01, false, &vec![b'a'; 100_000]), false),
            (long_field(0x04, false, &vec![b'a'; 1_500_000]), false),
        ] {
            let expected = if is_replaced { hpack::short_path(PLACEHOLDER) } else { field.clone() };
            for (flags, read_bytes) in [(0, 1 << 20), (PRIORITY, 101)] {
                let output = filtered(&requests(flags, &field), read_bytes).await;
                assert!(output == requests(flags, &expected), "{:?}, {} bytes", &field[..2], field.len());
            }
        }
    }

    #[tokio::test]
    async fn random_frames_pass_unchanged() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let mut input = BytesMut::from(&[b'P'; PREFACE_BYTES][..]);
            for _ in 0..random.random_range(0..8) {
                let kind = [0, HEADERS, CONTINUATION][random.random_range(0..3)];
                let length = random.random_range(0..40);
                FrameHeader { length, kind, flags: random.random(), stream: 1 }.write(&mut input);
                input.extend((0..length).map(|_| random.random::<u8>()));
            }

            // A frame of another type releases an unfinished header block.
            FrameHeader { length: 0, kind: 0, flags: 0, stream: 1 }.write(&mut input);
            assert_eq!(filtered(&input, random.random_range(1..100)).await, input);
        }
    }

    #[tokio::test]
    async fn damaged_long_request_never_grows() {
        let mut random = StdRng::seed_from_u64(2);
        let original = requests(PRIORITY, &long_field(0x05, true, &EIGHT_LETTERS.repeat(8_192)));

        for _ in 0..500 {
            let mut input = original.clone();
            for range in [PREFACE_BYTES..PREFACE_BYTES + 40, 0..original.len()] {
                input[random.random_range(range)] = random.random();
            }
            assert!(filtered(&input, 1 << 16).await.len() <= input.len());
        }
    }
}
