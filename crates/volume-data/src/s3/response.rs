//! Checks and decodes successful responses.

use std::ops::Range;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use quick_xml::DeError;
use serde::Deserialize;

use super::error::Error;

/// The root element. Without a check of its name, any web page would be an empty listing.
#[derive(Deserialize)]
enum Document {
    ListBucketResult(Page),
    Error {},
    #[serde(other)]
    Other,
}

/// One page of a listing. XML namespaces are ignored, because Google has its own and some servers send none.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Page {
    #[serde(default)]
    pub(super) contents: Vec<Object>,
    #[serde(default)]
    pub(super) common_prefixes: Vec<CommonPrefix>,
    is_truncated: Option<bool>,
    next_continuation_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Object {
    pub(super) key: String,
    pub(super) size: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CommonPrefix {
    #[serde(default)]
    pub(super) prefix: String,
}

impl Page {
    pub(super) fn parse(body: &[u8]) -> Result<Self, Error> {
        let text = String::from_utf8_lossy(body);
        let is_unfinished = text.contains("<ListBucketResult") && !text.contains("</ListBucketResult>");

        match quick_xml::de::from_str(&text) {
            Ok(Document::ListBucketResult(page)) => Ok(page),
            Ok(Document::Other) => Err(Error::NotAListing),
            // A server can fail after it has sent the status 200.
            Ok(Document::Error {}) => Err(Error::CutShort),
            Err(_) if is_unfinished => Err(Error::CutShort),
            Err(error @ DeError::Custom(_)) => Err(Error::InvalidListing(error)),
            Err(_) => Err(Error::NotAListing),
        }
    }

    /// Returns the token of the next page, or `None` if this is the last one.
    pub(super) fn into_next_token(self) -> Result<Option<String>, Error> {
        let token = self.next_continuation_token.filter(|token| !token.is_empty());
        match self.is_truncated {
            Some(false) => Ok(None),
            // A partial listing must not pass for a whole one, because pruning relies on it.
            Some(true) if token.is_none() => Err(Error::MissingToken),
            _ => Ok(token),
        }
    }
}

/// Returns an object's content, or the part of `range` that it has.
pub(super) fn content(response: Response<Bytes>, range: Option<&Range<u64>>) -> Result<Bytes, Error> {
    let (head, body) = response.into_parts();
    let Some(range) = range else { return Ok(body) };
    let length = body.len() as u64;

    let offset = match head.headers.get(header::CONTENT_RANGE).and_then(parse_content_range) {
        Some(sent) if sent.start > range.start || sent.end <= range.start => return Err(Error::WrongRange),
        Some(sent) if length < sent.end - sent.start => return Err(Error::CutShort),
        Some(sent) => sent.start,
        None if head.status == StatusCode::PARTIAL_CONTENT => range.start,
        // A server may ignore the range.
        None => 0,
    };

    let end = range.end.saturating_sub(offset).min(length);
    let start = (range.start - offset).min(end);
    Ok(body.slice(start as usize..end as usize))
}

/// Parses `bytes FIRST-LAST/SIZE`.
fn parse_content_range(value: &HeaderValue) -> Option<Range<u64>> {
    let (range, _size) = value.to_str().ok()?.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;

    let first: u64 = first.parse().ok()?;
    let last: u64 = last.parse().ok()?;
    Some(first..last.checked_add(1)?)
}
