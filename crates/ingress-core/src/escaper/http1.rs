//! Finds the request lines in an HTTP/1 stream (RFC 9112). Each reader returns `None` if its line is incomplete.

use super::{Expected, Unit, escape};

const CRLF: &[u8] = b"\r\n";

/// The first line of an HTTP/2 connection, and the rest of its preface.
const PREFACE_LINE: &[u8] = b"PRI * HTTP/2.0\r\n";
const PREFACE_REST: &[u8] = b"\r\nSM\r\n\r\n";

/// How a request's body ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    Length(u64),
    Chunked,
}

/// Reads a request line and escapes its target. The preface of HTTP/2 switches the stream to frames.
pub(super) fn request_line(input: &[u8]) -> Option<Unit> {
    // Another protocol, such as TLS, may never end a line, and must still get its error.
    if !input.first()?.is_ascii_alphabetic() {
        let next = if CRLF.contains(&input[0]) { Expected::RequestLine } else { Expected::Unknown };
        return Some(Unit::unchanged(1, next));
    }

    let line = first_line(input)?;
    if line == PREFACE_LINE {
        return Some(Unit { opaque_bytes: PREFACE_REST.len() as u64, ..Unit::unchanged(line.len(), Expected::Frame) });
    }

    let (method, rest) = line.split_at(line.iter().position(|byte| *byte == b' ').unwrap_or(line.len()));
    let replacement = escape(rest).map(|escaped| [method, &escaped].concat());
    Some(Unit { replacement, ..Unit::unchanged(line.len(), Expected::Header(None)) })
}

/// Reads up to the first line that affects the framing, or else all complete lines. Every request passes here, and a
/// unit for each header would add several percent to its cost.
pub(super) fn headers(input: &[u8], framing: Option<Framing>) -> Option<Unit> {
    let mut start = 0;
    while let Some(line) = first_line(&input[start..]) {
        let may_affect_framing = matches!(line[0], b'\r' | b'\n' | b'c' | b'C' | b't' | b'T' | b'u' | b'U');
        if may_affect_framing && let Some(unit) = framing_line(line, framing) {
            return Some(Unit { length: start + line.len(), ..unit });
        }

        start += line.len();
    }

    (start > 0).then(|| Unit::unchanged(start, Expected::Header(framing)))
}

/// Reads the empty line that ends the headers, or a header that decides where the body ends. `framing` is what the
/// earlier headers announced. Returns `None` for any other header.
fn framing_line(line: &[u8], framing: Option<Framing>) -> Option<Unit> {
    let followed_by = |next| Unit::unchanged(line.len(), next);

    if matches!(line, b"\r\n" | b"\n") {
        return Some(match framing.unwrap_or(Framing::Length(0)) {
            Framing::Length(opaque_bytes) => Unit { opaque_bytes, ..followed_by(Expected::RequestLine) },
            Framing::Chunked => followed_by(Expected::ChunkSize),
        });
    }

    let announced = if let Some(length) = value_of(line, b"content-length:") {
        number(length, 10).map(Framing::Length)
    } else if let Some(coding) = value_of(line, b"transfer-encoding:") {
        coding.eq_ignore_ascii_case(b"chunked").then_some(Framing::Chunked)
    } else if value_of(line, b"upgrade:").is_some() {
        // Another protocol may follow, so the rest of the connection is left alone.
        None
    } else {
        return None;
    };

    let is_unambiguous = announced.is_some() && framing.is_none();
    Some(followed_by(if is_unambiguous { Expected::Header(announced) } else { Expected::Unknown }))
}

/// Reads the line that gives a chunk's size in hexadecimal. The chunk and the CRLF after it are not inspected.
pub(super) fn chunk_size(input: &[u8]) -> Option<Unit> {
    let line = first_line(input)?;
    let followed_by = |next| Unit::unchanged(line.len(), next);

    Some(match line.strip_suffix(CRLF).and_then(|digits| number(digits, 16)) {
        Some(0) => followed_by(Expected::EndOfChunks),
        Some(size) => Unit { opaque_bytes: size.saturating_add(CRLF.len() as u64), ..followed_by(Expected::ChunkSize) },
        None => followed_by(Expected::Unknown),
    })
}

pub(super) fn end_of_chunks(input: &[u8]) -> Option<Unit> {
    let line = first_line(input)?;
    Some(Unit::unchanged(line.len(), if line == CRLF { Expected::RequestLine } else { Expected::Unknown }))
}

fn first_line(input: &[u8]) -> Option<&[u8]> {
    memchr::memchr(b'\n', input).map(|end| &input[..=end])
}

fn value_of<'a>(line: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    let (start, value) = line.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then(|| value.trim_ascii())
}

fn number(digits: &[u8], radix: u32) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, radix).ok()
}
