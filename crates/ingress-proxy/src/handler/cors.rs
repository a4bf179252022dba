//! Applies CORS policies. See <https://fetch.spec.whatwg.org/#http-cors-protocol>.
//!
//! For a wildcard, the response echoes the requested value. Browsers accept that both with and without credentials.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use ingress_routes::host;
use ingress_routes::source::{Cors, Filter};

use crate::body::{Body, empty};

/// The CORS decision for one request.
pub(super) struct CorsDecision {
    /// Whether the request is a preflight, which is never forwarded.
    is_preflight: bool,
    /// The response headers. Empty if the origin is not allowed.
    headers: HeaderMap,
}

impl CorsDecision {
    /// Returns `None` if there is no CORS filter.
    pub(super) fn of<B>(filters: &[Filter], request: &Request<B>) -> Option<Self> {
        let cors = filters.iter().find_map(|filter| if let Filter::Cors(cors) = filter { Some(cors) } else { None })?;
        let (requested, origin) = (request.headers(), request.headers().get(header::ORIGIN));
        let is_preflight = request.method() == Method::OPTIONS
            && origin.is_some()
            && requested.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
        let is_allowed = |origin: &str| cors.origins.iter().any(|pattern| origin_matches(pattern, origin));
        let origin = origin.filter(|origin| origin.to_str().is_ok_and(is_allowed));
        let headers = origin.map(|origin| granted(cors, origin, is_preflight.then_some(requested))).unwrap_or_default();
        Some(Self { is_preflight, headers })
    }

    /// Returns the response to a preflight, or `None` for other requests.
    pub(super) fn preflight(&self) -> Option<Response<Body>> {
        let no_content = || Response::builder().status(StatusCode::NO_CONTENT).body(empty()).ok();
        self.is_preflight.then(no_content).flatten().map(|response| self.apply(response))
    }

    /// Replaces the backend's CORS headers with those from the filter.
    pub(super) fn apply(&self, mut response: Response<Body>) -> Response<Body> {
        let headers = response.headers_mut();
        let theirs = headers.keys().filter(|name| name.as_str().starts_with("access-control-"));
        let theirs: Vec<HeaderName> = theirs.cloned().collect();
        theirs.iter().for_each(|name| _ = headers.remove(name));
        headers.extend(self.headers.clone());
        // Set this for denied origins too, so that a cache does not serve their response to an allowed one.
        headers.append(header::VARY, HeaderValue::from_static("origin"));
        response
    }
}

/// Returns the headers for an allowed origin. `preflight` holds the request headers of a preflight.
fn granted(cors: &Cors, origin: &HeaderValue, preflight: Option<&HeaderMap>) -> HeaderMap {
    let joined = |list: &[String]| HeaderValue::from_str(&list.join(", ")).ok().filter(|all| !all.is_empty());
    let allowed = |list: &[String], requested: HeaderName| {
        let requested = preflight?.get(requested).cloned();
        if list.iter().any(|one| one == "*") { requested } else { joined(list) }
    };
    // With credentials, a browser would treat the wildcard as a literal header name.
    let exposed: Vec<String> = cors.exposed.iter().filter(|one| !cors.credentials || *one != "*").cloned().collect();
    let fields = [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin.clone())),
        (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, cors.credentials.then(|| HeaderValue::from_static("true"))),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, joined(&exposed)),
        (header::ACCESS_CONTROL_ALLOW_METHODS, allowed(&cors.methods, header::ACCESS_CONTROL_REQUEST_METHOD)),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, allowed(&cors.headers, header::ACCESS_CONTROL_REQUEST_HEADERS)),
        (header::ACCESS_CONTROL_MAX_AGE, preflight.map(|_| cors.max_age.into())),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Returns whether an origin matches a pattern. A wildcard matches several labels.
fn origin_matches(pattern: &str, origin: &str) -> bool {
    let (pattern, origin) = (pattern.to_ascii_lowercase(), origin.to_ascii_lowercase());
    let Some(((scheme, hosts, port), origin)) = parts(&pattern).zip(parts(&origin)) else { return pattern == "*" };
    (scheme, port) == (origin.0, origin.2) && host::matches_pattern(&hosts.replacen('*', "**", 1), origin.1)
}

/// Splits an origin into scheme, host and port.
fn parts(origin: &str) -> Option<(&str, &str, u16)> {
    let (scheme, rest) = origin.split_once("://")?;
    let named = rest.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = named.unwrap_or((rest, if scheme == "https" { 443 } else { 80 }));
    Some((scheme, host, port))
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
