//! Percent-encodes the characters of a request's target that nginx and Traefik accept and the `http` crate rejects, such
//! as `"` in a query. This must happen in the client's byte stream, because hyper rejects the request while it parses.
//!
//! The escaper follows the framing and validates nothing. After anything unusual it leaves the rest of the connection
//! unchanged, so that it cannot mistake a body for a request.

mod http1;
mod http2;
#[cfg(test)]
mod tests;

use percent_encoding::percent_encode_byte;

/// The longest incomplete line or frame that is held back. It fits an HTTP/2 frame of the default maximum size.
const HELD_BYTES_MAX: usize = 17 << 10;

/// The position in a client's HTTP/1 or HTTP/2 stream.
#[derive(Debug, Default)]
pub struct TargetEscaper {
    expected: Expected,
    /// The bytes of a body or frame that come before `expected`.
    opaque_bytes: u64,
    /// The start of an incomplete line or frame.
    held: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Expected {
    #[default]
    RequestLine,
    /// The earlier headers of the request have announced this body.
    Header(Option<http1::Framing>),
    ChunkSize,
    EndOfChunks,
    Frame,
    /// The rest of the connection passes unchanged.
    Unknown,
}

/// Complete lines, a frame or a frame header.
struct Unit {
    length: usize,
    replacement: Option<Vec<u8>>,
    /// The bytes that follow it and are not inspected.
    opaque_bytes: u64,
    next: Expected,
}

impl Unit {
    fn unchanged(length: usize, next: Expected) -> Self {
        Self { length, replacement: None, opaque_bytes: 0, next }
    }
}

impl TargetEscaper {
    /// Advances over the next bytes. Returns the bytes to parse in their place, or `None` if those are the same.
    pub fn feed(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        if self.held.is_empty() {
            return self.scan(input);
        }

        let mut joined = std::mem::take(&mut self.held);
        joined.extend(input);
        Some(self.scan(&joined).unwrap_or(joined))
    }

    /// Whether the client has yet to send a part of an HTTP/1 request's body.
    #[must_use]
    pub fn is_within_body(&self) -> bool {
        match self.expected {
            Expected::RequestLine => self.opaque_bytes > 0,
            Expected::ChunkSize | Expected::EndOfChunks => true,
            Expected::Header(_) | Expected::Frame | Expected::Unknown => false,
        }
    }

    /// Rewrites the complete units of `input`, and holds back an incomplete one at its end. Returns `None` if all of
    /// `input` passes unchanged.
    fn scan(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let mut output = Vec::new();
        let mut copied_until = 0;
        let mut position = 0;

        while position < input.len() {
            let Some(unit) = self.next_unit(&input[position..]) else { break };
            if let Some(replacement) = unit.replacement {
                output.extend(&input[copied_until..position]);
                output.extend(replacement);
                copied_until = position + unit.length;
            }

            position += unit.length;
            self.opaque_bytes = unit.opaque_bytes;
            self.expected = unit.next;
        }

        if copied_until == 0 && position == input.len() {
            return None;
        }

        self.held = input[position..].to_vec();
        output.extend(&input[copied_until..position]);
        Some(output)
    }

    /// Returns `None` if the unit is incomplete.
    fn next_unit(&self, input: &[u8]) -> Option<Unit> {
        if self.opaque_bytes > 0 {
            let length = usize::try_from(self.opaque_bytes).unwrap_or(usize::MAX).min(input.len());
            let opaque_bytes = self.opaque_bytes - length as u64;
            return Some(Unit { opaque_bytes, ..Unit::unchanged(length, self.expected) });
        }

        let all_input = Unit::unchanged(input.len(), Expected::Unknown);
        let input = &input[..input.len().min(HELD_BYTES_MAX)];
        let unit = match self.expected {
            Expected::RequestLine => http1::request_line(input),
            Expected::Header(framing) => http1::headers(input, framing),
            Expected::ChunkSize => http1::chunk_size(input),
            Expected::EndOfChunks => http1::end_of_chunks(input),
            Expected::Frame => http2::frame(input),
            Expected::Unknown => return Some(all_input),
        };

        if unit.is_none() && input.len() == HELD_BYTES_MAX { Some(all_input) } else { unit }
    }
}

/// Returns `None` if nothing needs to be escaped.
fn escape(target: &[u8]) -> Option<Vec<u8>> {
    if !target.iter().any(|byte| matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)) {
        return None;
    }

    let is_utf8 = std::str::from_utf8(target).is_ok();
    let mut is_query = false;
    let mut escaped = Vec::new();
    for &byte in target {
        is_query |= byte == b'?';
        let is_rejected = match byte {
            b'<' | b'>' => true,
            b'"' => is_query,
            b'`' => !is_query,
            0x80.. => !is_utf8,
            _ => false,
        };

        if is_rejected {
            escaped.extend(percent_encode_byte(byte).bytes());
        } else {
            escaped.push(byte);
        }
    }

    (escaped.len() > target.len()).then_some(escaped)
}
