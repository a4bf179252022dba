//! Applies CORS policies. See <https://fetch.spec.whatwg.org/#http-cors-protocol>.
//!
//! For a wildcard, the response echoes the requested value. Browsers accept that both with and without credentials.
//! ingress-nginx and Traefik send their policies as written.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use ingress_core::host;
use ingress_core::source::{Cors, Dialect, Filter};

use crate::body::{Body, empty};
use crate::forwarded::default_port;

/// The CORS decision for one request.
pub(super) struct CorsDecision {
    /// Whether the request is a preflight, which is never forwarded.
    is_preflight: bool,
    /// The response headers. Empty if the origin is not allowed.
    headers: HeaderMap,
    /// Whether the backend's other CORS headers are removed.
    is_exclusive: bool,
}

impl CorsDecision {
    /// Returns `None` if there is no CORS filter.
    pub(super) fn of<'a>(
        filters: impl IntoIterator<Item = &'a Filter>,
        request: &Request<()>,
        dialect: Dialect,
    ) -> Option<Self> {
        let cors =
            filters.into_iter().find_map(|filter| if let Filter::Cors(cors) = filter { Some(cors) } else { None })?;
        if dialect == Dialect::Nginx {
            return Some(Self::as_nginx(cors, request));
        }

        let requested = request.headers();
        let is_preflight = request.method() == Method::OPTIONS
            && requested.contains_key(header::ORIGIN)
            && requested.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);

        let origin = allowed_origin(cors, requested, origin_matches);
        let headers = origin.map(|origin| echoed_headers(cors, origin, is_preflight.then_some(requested)));
        Some(Self { is_preflight, headers: headers.unwrap_or_default(), is_exclusive: true })
    }

    /// ingress-nginx responds to every OPTIONS request from an allowed origin, and leaves the others to the backend.
    fn as_nginx(cors: &Cors, request: &Request<()>) -> Self {
        let origin = if has_wildcard(&cors.origins) {
            Some(HeaderValue::from_static("*"))
        } else {
            allowed_origin(cors, request.headers(), origin_matches_in_nginx)
        };

        let is_preflight = origin.is_some() && request.method() == Method::OPTIONS;
        let headers = origin.map(|origin| literal_headers(cors, Some(origin), true));
        Self { is_preflight, headers: headers.unwrap_or_default(), is_exclusive: false }
    }

    /// Returns the response to a preflight, to which [`Self::apply`] adds the headers.
    pub(super) fn preflight(&self) -> Option<Response<Body>> {
        if !self.is_preflight {
            return None;
        }
        Response::builder().status(StatusCode::NO_CONTENT).body(empty()).ok()
    }

    /// Replaces the backend's CORS headers with those from the filter.
    pub(super) fn apply(self, mut response: Response<Body>) -> Response<Body> {
        let headers = response.headers_mut();
        if self.is_exclusive {
            crate::headers::remove_matching(headers, |name| name.starts_with("access-control-"));
        }
        headers.extend(self.headers);

        // Set this for denied origins too, so that a cache does not serve their response to an allowed one.
        headers.append(header::VARY, HeaderValue::from_static("origin"));
        response
    }
}

fn allowed_origin(cors: &Cors, request: &HeaderMap, matches: fn(&str, &str) -> bool) -> Option<HeaderValue> {
    let origin = request.get(header::ORIGIN)?;
    let text = origin.to_str().ok()?;

    cors.origins.iter().any(|pattern| matches(pattern, text)).then(|| origin.clone())
}

fn has_wildcard(list: &[String]) -> bool {
    list.iter().any(|item| item == "*")
}

/// Returns a policy's headers as written. `is_complete` adds those that only a preflight needs.
pub(super) fn literal_headers(cors: &Cors, origin: Option<HeaderValue>, is_complete: bool) -> HeaderMap {
    let joined =
        |list: &[String]| HeaderValue::try_from(list.join(", ").into_bytes()).ok().filter(|value| !value.is_empty());
    // With credentials, a browser would treat the wildcard as a literal header name.
    let exposed: Vec<String> = cors.exposed.iter().filter(|name| !cors.credentials || *name != "*").cloned().collect();

    let mut headers = HeaderMap::new();
    let mut set = |name: HeaderName, value: Option<HeaderValue>| headers.extend(value.map(|value| (name, value)));
    set(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    set(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, cors.credentials.then(|| HeaderValue::from_static("true")));
    set(header::ACCESS_CONTROL_EXPOSE_HEADERS, joined(&exposed));

    if is_complete {
        set(header::ACCESS_CONTROL_ALLOW_METHODS, joined(&cors.methods));
        set(header::ACCESS_CONTROL_ALLOW_HEADERS, joined(&cors.headers));
        set(header::ACCESS_CONTROL_MAX_AGE, Some(cors.max_age.into()));
    }
    headers
}

/// Returns the headers for an allowed origin. `preflight` holds the request headers of a preflight.
fn echoed_headers(cors: &Cors, origin: HeaderValue, preflight: Option<&HeaderMap>) -> HeaderMap {
    let mut headers = literal_headers(cors, Some(origin), preflight.is_some());
    let Some(preflight) = preflight else { return headers };

    for (list, requested, allowed) in [
        (&cors.methods, header::ACCESS_CONTROL_REQUEST_METHOD, header::ACCESS_CONTROL_ALLOW_METHODS),
        (&cors.headers, header::ACCESS_CONTROL_REQUEST_HEADERS, header::ACCESS_CONTROL_ALLOW_HEADERS),
    ] {
        if has_wildcard(list) {
            headers.remove(&allowed);
            headers.extend(preflight.get(requested).map(|value| (allowed, value.clone())));
        }
    }
    headers
}

/// ingress-nginx compares the text, and its wildcard matches one label.
fn origin_matches_in_nginx(pattern: &str, origin: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let origin = origin.to_ascii_lowercase();
    let Some((start, end)) = pattern.split_once('*') else { return pattern == origin };

    let label = origin.strip_prefix(start).and_then(|rest| rest.strip_suffix(end)).unwrap_or_default();
    !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// Returns whether an origin matches a pattern. A wildcard matches several labels.
fn origin_matches(pattern: &str, origin: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let origin = origin.to_ascii_lowercase();

    let Some(allowed) = WebOrigin::parse(&pattern) else { return pattern == "*" };
    let Some(actual) = WebOrigin::parse(&origin) else { return false };

    allowed.scheme == actual.scheme
        && allowed.port == actual.port
        && host::matches_pattern(&allowed.host.replacen('*', "**", 1), actual.host)
}

/// The parts of `scheme://host[:port]`.
struct WebOrigin<'a> {
    scheme: &'a str,
    host: &'a str,
    port: u16,
}

impl<'a> WebOrigin<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (scheme, authority) = text.split_once("://")?;
        if let Some((host, port)) = authority.rsplit_once(':')
            && let Ok(port) = port.parse()
        {
            return Some(Self { scheme, host, port });
        }
        Some(Self { scheme, host: authority, port: default_port(scheme) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_matches_by_scheme_host_and_port() {
        for (pattern, origin, expect) in [
            ("*", "null", true),
            ("https://a.test", "null", false),
            ("https://a.test:443", "https://A.test", true),
            ("https://a.test", "http://a.test", false),
            ("https://a.test", "https://a.test:8443", false),
            ("https://*.a.test", "https://c.b.a.test", true),
            ("https://*.a.test", "https://ba.test", false),
            ("https://*.a.test", "https://b.a.test.example", false),
            ("https://*", "https://b.test", true),
        ] {
            assert_eq!(origin_matches(pattern, origin), expect, "{pattern} {origin}");
        }
    }
}
