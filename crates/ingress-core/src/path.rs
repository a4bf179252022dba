//! Normalizes, decodes and encodes the paths of URLs (RFC 3986, section 6.2.2).

use std::borrow::Cow;

use http::Uri;
use http::uri::PathAndQuery;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::target::InvalidTarget;

/// Everything except the unreserved characters.
const ESCAPED_IN_VALUES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Leaves the delimiters that have no meaning in a query.
const ESCAPED_IN_QUERIES: &AsciiSet = &without(ESCAPED_IN_VALUES, b"/!$'()*,=:@");

const ESCAPED_IN_PATHS: &AsciiSet = &without(ESCAPED_IN_QUERIES, b"&+;");

/// The characters that mean something else when they are escaped (RFC 3986, section 2.2).
const RESERVED: &[u8] = b":/?#[]@!$&'()*+,;=%";

const fn without(set: &AsciiSet, bytes: &[u8]) -> AsciiSet {
    match bytes {
        [] => set.union(AsciiSet::EMPTY),
        [first, rest @ ..] => without(&set.remove(*first), rest),
    }
}

/// Returns a path without dot segments, repeated slashes and escapes of unreserved characters.
///
/// The slashes of `://` stay, because image proxies and archives take a URL as their path.
///
/// # Errors
/// Fails for a malformed escape, and for a dot segment that nginx, Traefik and backends do not all resolve alike.
pub fn normalize(path: &str) -> Result<Cow<'_, str>, InvalidTarget> {
    if !path.starts_with('/') {
        return Err(InvalidTarget::Path);
    }

    let is_unusual = |pair: &[u8]| matches!(pair, [b'/', b'/' | b'.'] | [_, b'%' | b'\\']);
    if !path.as_bytes().windows(2).any(is_unusual) {
        return Ok(Cow::Borrowed(path));
    }

    // Some backends read a backslash as a slash.
    let path = decode_unreserved(path)?.replace('\\', "%5C");
    let has_escaped_slash = path.contains("%2F") || path.contains("%2f");

    let mut normal = String::with_capacity(path.len());
    normal.push('/');
    for segment in path[1..].split_inclusive('/') {
        match segment {
            "/" if normal.ends_with(":/") => normal.push('/'),
            "/" | "./" => {}
            // nginx leaves a trailing slash here, and Traefik does not.
            "." | ".." => return Err(InvalidTarget::DotSegment),
            // The parent depends on whether an escaped slash separates segments.
            "../" if has_escaped_slash => return Err(InvalidTarget::DotSegment),
            "../" => {
                let parent = normal.trim_end_matches('/').rfind('/').ok_or(InvalidTarget::DotSegment)?;
                normal.truncate(parent + 1);
            }
            _ if hides_parent(segment) => return Err(InvalidTarget::DotSegment),
            _ => normal.push_str(segment),
        }
    }
    Ok(Cow::Owned(normal))
}

/// Whether some backends would find `..` in a segment. Servlet containers drop everything after a semicolon.
fn hides_parent(segment: &str) -> bool {
    segment.contains("..") && decode(segment).split(['/', '\\']).any(|part| part == ".." || part.starts_with("..;"))
}

/// Decodes the escapes of unreserved characters, and keeps all others. Fails for a malformed escape and for `%00`.
fn decode_unreserved(path: &str) -> Result<String, InvalidTarget> {
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match split_escape(part) {
            None | Some((0, _)) => return Err(InvalidTarget::Path),
            Some((byte, rest)) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                decoded.push(char::from(byte));
                decoded.push_str(rest);
            }
            Some(_) => decoded.extend(["%", part]),
        }
    }
    Ok(decoded)
}

/// Splits the text after a percent sign into the escaped byte and the rest.
fn split_escape(text: &str) -> Option<(u8, &str)> {
    let (digits, rest) = text.split_at_checked(2)?;
    // `from_str_radix` would accept a sign.
    if digits.starts_with('+') {
        return None;
    }
    Some((u8::from_str_radix(digits, 16).ok()?, rest))
}

/// Returns the URI to forward after a rule has changed the path. `path` is percent-encoded.
///
/// # Errors
/// Fails if the change made a dot segment, as removing `/app` from `/app../x` does. The rules have not seen the path
/// that it leads to.
pub fn rewritten(path: &str, query: Option<&str>) -> Result<Uri, InvalidTarget> {
    if decode_unreserved(path)?.split('/').any(|segment| segment == "." || segment == "..") {
        return Err(InvalidTarget::DotSegment);
    }

    let absolute = if path.starts_with('/') { Cow::Borrowed(path) } else { Cow::Owned(format!("/{path}")) };
    with_query(&normalize(&absolute)?, query).map(Uri::from)
}

pub(crate) fn with_query(path: &str, query: Option<&str>) -> Result<PathAndQuery, InvalidTarget> {
    let text = query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    text.try_into().map_err(|_| InvalidTarget::Path)
}

/// Decodes all escapes, and then removes empty and dot segments, as nginx does before it matches a path.
#[must_use]
pub fn decoded(path: &str) -> Vec<u8> {
    let bytes: Cow<'_, [u8]> = percent_decode_str(path).into();
    let mut segments = vec![&b"/"[..]];
    for segment in bytes.split_inclusive(|byte| *byte == b'/') {
        match segment {
            b"/" | b"./" | b"." => {}
            b"../" | b".." => segments.truncate((segments.len() - 1).max(1)),
            _ => segments.push(segment),
        }
    }
    segments.concat()
}

/// Decodes a normal path except for its reserved characters, as Traefik does before it matches a path.
pub(crate) fn partly_decoded(path: &str) -> Vec<u8> {
    let path = path.replace("//", "/");
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().as_bytes().to_vec();
    for (byte, rest) in parts.filter_map(split_escape) {
        if RESERVED.contains(&byte) {
            decoded.extend(percent_encoding::percent_encode_byte(byte).bytes());
        } else {
            decoded.push(byte);
        }
        decoded.extend(rest.bytes());
    }
    decoded
}

/// Percent-decodes text. Bytes that are not UTF-8 are replaced.
#[must_use]
pub fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Percent-encodes a decoded path.
#[must_use]
pub fn encode(path: &(impl AsRef<[u8]> + ?Sized)) -> String {
    percent_encode(path.as_ref(), ESCAPED_IN_PATHS).collect()
}

/// Percent-encodes part of a decoded path for a query, so that it cannot add a parameter. Slashes stay.
#[must_use]
pub fn encode_for_query(path: &[u8]) -> String {
    percent_encode(path, ESCAPED_IN_QUERIES).collect()
}

/// Percent-encodes text for use as a query value.
#[must_use]
pub fn escape(text: &str) -> String {
    percent_encode(text.as_bytes(), ESCAPED_IN_VALUES).collect()
}
