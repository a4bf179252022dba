//! Follows the frame boundaries in a client's HTTP/2 stream (RFC 9113, section 4.1). It validates nothing.

/// The first bytes of an HTTP/2 connection.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const FRAME_HEADER_BYTES: usize = 9;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const CONTINUATION: u8 = 9;

/// The flag on the last frame of a header block.
pub(super) const END_HEADERS: u8 = 4;

/// The payload sizes in a part of the stream, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Received {
    /// Of request bodies.
    pub data: usize,
    /// Of the header blocks that ended in this part.
    pub finished_heads: usize,
    /// Of the header block that is still open at its end.
    pub unfinished_head: usize,
}

/// The position in a client's stream.
#[derive(Debug, Default)]
pub struct FrameScanner {
    is_http1: bool,
    preface_read: usize,
    header: [u8; FRAME_HEADER_BYTES],
    header_read: usize,
    payload_read: usize,
    unfinished_head: usize,
}

impl FrameScanner {
    /// Advances over the next bytes. Returns `None` unless the stream has started with the HTTP/2 preface.
    pub fn scan(&mut self, mut bytes: &[u8]) -> Option<Received> {
        if self.is_http1 {
            return None;
        }

        let expected = &PREFACE[self.preface_read..];
        let preface = take(&mut bytes, expected.len());
        self.is_http1 = !expected.starts_with(preface);
        self.preface_read += preface.len();
        if self.is_http1 || self.preface_read < PREFACE.len() {
            return None;
        }

        let mut received = Received::default();
        while !bytes.is_empty() {
            let part = take(&mut bytes, FRAME_HEADER_BYTES - self.header_read);
            self.header[self.header_read..][..part.len()].copy_from_slice(part);
            self.header_read += part.len();

            if self.header_read == FRAME_HEADER_BYTES {
                self.scan_payload(&mut bytes, &mut received);
            }
        }
        Some(Received { unfinished_head: self.unfinished_head, ..received })
    }

    fn scan_payload(&mut self, bytes: &mut &[u8], received: &mut Received) {
        let [high, middle, low, kind, flags, ..] = self.header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        let count = take(bytes, length - self.payload_read).len();
        self.payload_read += count;

        let is_complete = self.payload_read == length;
        if is_complete {
            self.header_read = 0;
            self.payload_read = 0;
        }

        match kind {
            DATA => received.data += count,
            // A client must not push, but h2 decodes the block before it rejects that.
            HEADERS | PUSH_PROMISE | CONTINUATION => {
                self.unfinished_head += count;
                if is_complete && flags & END_HEADERS != 0 {
                    received.finished_heads += std::mem::take(&mut self.unfinished_head);
                }
            }
            _ => {}
        }
    }
}

/// Splits off up to `count` bytes.
fn take<'a>(bytes: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(count.min(bytes.len()));
    *bytes = rest;
    taken
}
