//! The host, path and query of a request, validated and normalized once (ADR 126).
//!
//! Rules, authentication servers and backends all see this form, so no spelling means one thing to a check and another
//! to a backend. A request that is already in normal form is not copied.

use std::borrow::Cow;
use std::net::Ipv6Addr;

use http::header::{HOST, HeaderValue};
use http::uri::PathAndQuery;
use http::{Request, Uri, Version};

use crate::path;

/// Maximum length of a host name in bytes (RFC 1035, section 2.3.4). It bounds the search for wildcards.
const HOST_BYTES: usize = 253;

/// Why a request is rejected with status 400.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum InvalidTarget {
    /// There is no host, or there are several.
    HostCount,
    /// The host or its port is malformed.
    Host,
    /// The path is not absolute, or has a malformed escape or a NUL.
    Path,
    /// The path has a dot segment that servers resolve in different ways.
    DotSegment,
}

impl InvalidTarget {
    /// Returns the explanation for the client.
    #[must_use]
    pub const fn message(self) -> &'static str {
        match self {
            Self::HostCount => "the request must specify exactly one host",
            Self::Host => "the host is not a valid name or address",
            Self::Path => "the path is malformed",
            Self::DotSegment => "the path has an ambiguous . or .. segment",
        }
    }
}

/// What a request is for, in normal form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    authority: HeaderValue,
    host: std::ops::Range<usize>,
    path_and_query: PathAndQuery,
    /// `None` if it equals the path.
    decoded: Option<Vec<u8>>,
    /// `None` if it equals the decoded path.
    partly_decoded: Option<Vec<u8>>,
    repeats_host: bool,
}

impl Target {
    /// Reads the target of a request.
    ///
    /// # Errors
    /// Fails if it is malformed or ambiguous. The Host header and the URI must agree (RFC 9112, section 3.2).
    pub fn of<B>(request: &Request<B>) -> Result<Self, InvalidTarget> {
        let mut headers = request.headers().get_all(HOST).iter();
        let header = headers.next();
        if headers.next().is_some() {
            return Err(InvalidTarget::HostCount);
        }

        let authority = match (request.uri().authority(), header) {
            (Some(uri), Some(header)) if !header.as_bytes().eq_ignore_ascii_case(uri.as_str().as_bytes()) => {
                return Err(InvalidTarget::HostCount);
            }
            (_, Some(header)) if header.is_empty() => return Err(InvalidTarget::Host),
            (_, Some(header)) => header.clone(),
            (Some(uri), None) => HeaderValue::from_bytes(uri.as_str().as_bytes()).map_err(|_| InvalidTarget::Host)?,
            (None, None) if request.version() < Version::HTTP_11 => HeaderValue::from_static(""),
            (None, None) => return Err(InvalidTarget::HostCount),
        };

        let sent = request.uri().path_and_query().ok_or(InvalidTarget::Path)?;
        let has_authority = request.uri().authority().is_some();
        let is_http_1 = request.version() < Version::HTTP_2;
        // Only an absolute URI, such as `http://a.test?q`, may leave out its path.
        let mut target = if has_authority && is_http_1 && !has_path(sent) {
            Self::normalize(authority, &path::with_query(sent.path(), sent.query())?)?
        } else {
            Self::normalize(authority, sent)?
        };
        target.repeats_host = has_authority && header.is_some() && !is_http_1;
        Ok(target)
    }

    /// Parses a target. An empty authority stands for an HTTP/1.0 request without a host.
    ///
    /// # Errors
    /// Fails if it is malformed or ambiguous.
    pub fn new(authority: &str, path_and_query: &str) -> Result<Self, InvalidTarget> {
        let authority = HeaderValue::from_bytes(authority.as_bytes()).map_err(|_| InvalidTarget::Host)?;
        Self::normalize(authority, &path_and_query.parse().map_err(|_| InvalidTarget::Path)?)
    }

    /// Normalizes the authority and the path. Decoded forms of the path are stored only where they can differ from it.
    fn normalize(authority: HeaderValue, sent: &PathAndQuery) -> Result<Self, InvalidTarget> {
        let (authority, host) = normalize_authority(authority).ok_or(InvalidTarget::Host)?;
        if !has_path(sent) {
            return Err(InvalidTarget::Path);
        }

        let path_and_query = match path::normalize(sent.path())? {
            Cow::Borrowed(_) => sent.clone(),
            Cow::Owned(normal) => path::with_query(&normal, sent.query())?,
        };

        let normal = path_and_query.path();
        let decoded = (normal.contains('%') || normal.contains("//")).then(|| path::decoded(normal));
        let partly_decoded = decoded.as_ref().map(|_| path::partly_decoded(normal));
        let partly_decoded = partly_decoded.filter(|partly| Some(partly) != decoded.as_ref());
        Ok(Self { authority, host, path_and_query, decoded, partly_decoded, repeats_host: false })
    }

    /// Replaces a request's URI and Host header, so that later steps cannot read the client's spelling.
    pub fn apply<B>(&self, request: &mut Request<B>) {
        *request.uri_mut() = self.path_and_query.clone().into();
        if let Some(header) = request.headers_mut().get_mut(HOST) {
            header.clone_from(&self.authority);
        }
    }

    /// Returns the host in lower case, without port, brackets or trailing dot.
    #[must_use]
    pub fn host(&self) -> &str {
        self.authority.to_str().ok().and_then(|text| text.get(self.host.clone())).unwrap_or_default()
    }

    /// Returns the host, and the port if the client sent one.
    #[must_use]
    pub fn authority(&self) -> &HeaderValue {
        &self.authority
    }

    /// Whether an HTTP/2 request has both `:authority` and a Host header.
    #[must_use]
    pub fn repeats_host(&self) -> bool {
        self.repeats_host
    }

    /// Returns the path that a backend receives. See [`path::normalize`].
    #[must_use]
    pub fn path(&self) -> &str {
        self.path_and_query.path()
    }

    /// Returns the query as sent, without the question mark.
    #[must_use]
    pub fn query(&self) -> &str {
        self.path_and_query.query().unwrap_or_default()
    }

    /// Returns the path and the query.
    #[must_use]
    pub fn path_and_query(&self) -> &PathAndQuery {
        &self.path_and_query
    }

    /// Returns the path with all escapes decoded, which rules match. It need not be UTF-8.
    #[must_use]
    pub fn decoded_path(&self) -> &[u8] {
        self.decoded.as_deref().unwrap_or(self.path().as_bytes())
    }

    /// Returns the path that Traefik matches, if it differs from [`Self::decoded_path`].
    pub(crate) fn partly_decoded_path(&self) -> Option<&[u8]> {
        self.partly_decoded.as_deref()
    }
}

/// Whether the client sent a path. The accessors of `PathAndQuery` report a missing one as `/`.
fn has_path(sent: &PathAndQuery) -> bool {
    match sent.as_str() {
        "/" => !Uri::from(sent.clone()).path().is_empty(),
        other => other.starts_with('/'),
    }
}

/// Returns an authority in normal form, and the position of its host.
fn normalize_authority(authority: HeaderValue) -> Option<(HeaderValue, std::ops::Range<usize>)> {
    if authority.is_empty() {
        return Some((authority, 0..0));
    }
    if authority.len() > HOST_BYTES + ".:65535".len() {
        return None;
    }

    let text = authority.to_str().ok()?;
    let (name, port) = match text.rsplit_once(':') {
        Some((name, port)) if !text.ends_with(']') => (name, port),
        _ => (text, ""),
    };
    let is_port = port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok();
    if !is_port && !port.is_empty() {
        return None;
    }

    let (name, host) = if let Some(address) = name.strip_prefix('[') {
        address.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?;
        (name, 1..name.len() - 1)
    } else {
        let name = name.strip_suffix('.').unwrap_or(name);
        is_host_name(name).then_some((name, 0..name.len()))?
    };

    let colon = if port.is_empty() { "" } else { ":" };
    let is_whole = name.len() + colon.len() + port.len() == text.len();
    if is_whole && !name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Some((authority, host));
    }
    Some((format!("{}{colon}{port}", name.to_ascii_lowercase()).try_into().ok()?, host))
}

/// Whether text is a DNS name without a trailing dot. Underscores are not standard, but common in private networks.
pub(crate) fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    name.len() <= HOST_BYTES && name.split('.').all(|label| !label.is_empty() && label.bytes().all(is_allowed))
}

#[cfg(test)]
mod tests;
