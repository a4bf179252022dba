//! Detects requests that another site makes through a user's browser (cross-site request forgery).
//! Spec: <https://www.w3.org/TR/fetch-metadata/#sec-fetch-site-header>, <https://www.rfc-editor.org/rfc/rfc6454#section-7>.
//!
//! A browser presents its client certificate to a server no matter which page caused the request. It never adds a bearer
//! token by itself, so only certificates need this check.

use std::net::IpAddr;

use http::{HeaderMap, Method, Uri, header};

/// The origin that Go's `x/net/websocket` clients send, among them the Kubernetes conformance tests.
const GO_CLIENT_ORIGIN: &str = "http://localhost";

/// The message for a request that is denied because of [`is_cross_site`].
pub const DENIED: &str = "a client certificate does not authenticate a cross-origin request: send a bearer token";

/// Whether a request comes from a page of another origin, and can change something or open a WebSocket.
/// Plain reads are not reported, because the browser does not let that page see the response.
#[must_use]
pub fn is_cross_site(method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
    if matches!(*method, Method::GET | Method::HEAD) && !headers.contains_key(header::UPGRADE) {
        return false;
    }

    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    if let Some(site) = text("sec-fetch-site") {
        return !matches!(site, "same-origin" | "none");
    }

    // Some browsers send only `Origin`, in particular for WebSockets. Most other clients send neither header.
    let Some(origin) = text("origin") else { return false };
    let host = uri.authority().map(|authority| authority.as_str()).or_else(|| text("host"));
    let is_own = |scheme: &str| {
        origin.strip_prefix(scheme).zip(host).is_some_and(|(one, other)| one.eq_ignore_ascii_case(other))
    };
    if is_own("https://") {
        return false;
    }

    // A page cannot add this header to a cross-origin request, so the certificate is that of a proxy such as `kubectl proxy`.
    // The proxy hides its own origin. It is known only if the browser reached the proxy over loopback.
    if let Some(client) = text("x-forwarded-for") {
        return is_loopback(client)
            && !origin.parse::<Uri>().is_ok_and(|origin| origin.host().is_some_and(is_loopback));
    }

    // WebSocket libraries make up an origin. A page cannot change the browser's `User-Agent` to pass for one.
    let is_browser = text("user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"));
    is_browser || !(origin == GO_CLIENT_ORIGIN || is_own("http://"))
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_of_foreign_pages_are_cross_site() {
        let check = |method: &str, lines: &[&str], expect: bool| {
            let mut request = http::Request::builder().method(method).uri("/api").header("host", "node:6443");
            for (name, value) in lines.iter().filter_map(|line| line.split_once(": ")) {
                request = request.header(name, value);
            }
            let request = request.body(()).unwrap();
            assert_eq!(is_cross_site(request.method(), request.uri(), request.headers()), expect, "{method} {lines:?}");
        };
        let socket = "upgrade: websocket";
        let browser = "user-agent: Mozilla/5.0";
        let foreign = "origin: https://other.example";
        check("POST", &[], false);
        check("GET", &[foreign, "sec-fetch-site: cross-site"], false);
        check("POST", &[foreign], true);
        check("GET", &[socket, foreign], true);
        check("POST", &["origin: null"], true);
        check("POST", &["origin: https://node:8443"], true);
        check("POST", &["origin: https://node:6443.other.example"], true);
        check("POST", &["sec-fetch-site: same-site"], true);
        // The dashboard.
        check("POST", &[browser, "origin: null", "sec-fetch-site: same-origin"], false);
        check("GET", &[socket, browser, "origin: https://node:6443"], false);
        // WebSocket libraries.
        for origin in ["origin: http://localhost", "origin: http://node:6443"] {
            check("GET", &[socket, origin], false);
            check("GET", &[socket, origin, browser], true);
        }
        // `kubectl proxy`.
        check("GET", &[socket, browser, "origin: http://localhost:8001", "x-forwarded-for: 127.0.0.1"], false);
        check("POST", &[browser, "origin: http://[::1]:8001", "x-forwarded-for: ::1"], false);
        check("POST", &[browser, "origin: http://10.0.0.5:8001", "x-forwarded-for: 10.0.0.9"], false);
        check("GET", &[socket, browser, foreign, "x-forwarded-for: 127.0.0.1"], true);
    }
}
