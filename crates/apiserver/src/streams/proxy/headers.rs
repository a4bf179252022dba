//! Filters proxied headers in both directions, removing hop-by-hop headers and the client's credentials.
//!
//! See <https://www.rfc-editor.org/rfc/rfc9110#section-7.6.1>.

use http::{HeaderMap, HeaderName, HeaderValue, header};

use super::path::ProxyPath;
use crate::request::head::TOKEN_PROTOCOL;
use crate::response::header_value;

/// The default `Cache-Control` of a proxied response.
pub(crate) const UNCACHED: &str = "no-cache, private";

/// Hop-by-hop headers, in addition to those listed in `Connection`.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Headers that the API server handles itself.
const SERVER_ONLY: [&str; 2] = ["authorization", "expect"];

/// Prefix of the impersonation headers, which are only for the API server.
const IMPERSONATE: &str = "impersonate-";

/// Passes the client's original path to the pod.
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// The request headers to forward.
pub(crate) struct ForwardedHeaders {
    rest: HeaderMap,
    /// The protocol that the client wants to upgrade to.
    pub(crate) upgrade: Option<HeaderValue>,
}

impl ForwardedHeaders {
    /// Filters a client's headers. `can_upgrade` is whether its connection supports upgrades.
    pub(crate) fn of(headers: &HeaderMap, can_upgrade: bool) -> Self {
        let wants_upgrade = tokens(headers, header::CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
        let upgrade = headers.get(header::UPGRADE).filter(|_| wants_upgrade && can_upgrade).cloned();

        let mut rest = headers.clone();
        drop_hops(&mut rest);

        let is_private = |name: &str| SERVER_ONLY.contains(&name) || name.starts_with(IMPERSONATE);
        let private_names: Vec<HeaderName> = rest.keys().filter(|name| is_private(name.as_str())).cloned().collect();
        private_names.iter().for_each(|name| _ = rest.remove(name));
        drop_tokens(&mut rest);

        Self { rest, upgrade }
    }

    /// Returns the headers to send to a pod.
    pub(super) fn for_pod(self, host: &str, proxy_path: &ProxyPath) -> HeaderMap {
        let mut headers = self.for_server(host);
        headers.insert(FORWARDED_URI, header_value(&proxy_path.full_path()));
        headers
    }

    /// Returns the headers to send to an extension server.
    pub(crate) fn for_server(self, host: &str) -> HeaderMap {
        let Self { rest: mut headers, upgrade } = self;
        headers.insert(header::HOST, header_value(host));
        if let Some(upgrade) = upgrade {
            headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
            headers.insert(header::UPGRADE, upgrade);
        }
        headers
    }
}

/// Filters the backend's response headers for the client. `upgrades` is whether the response switches protocols.
pub(crate) fn for_client(mut headers: HeaderMap, upgrades: bool, location: impl FnOnce(&str) -> String) -> HeaderMap {
    let upgrade = headers.get(header::UPGRADE).filter(|_| upgrades).cloned();
    drop_hops(&mut headers);
    if let Some(upgrade) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, upgrade);
    }

    let to = headers.get(header::LOCATION).and_then(|to| to.to_str().ok()).map(location);
    if let Some(to) = to {
        headers.insert(header::LOCATION, header_value(&to));
    }

    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static(UNCACHED));
    headers
}

/// Removes the hop-by-hop headers, including those that `Connection` names.
fn drop_hops(headers: &mut HeaderMap) {
    let named: Vec<String> = tokens(headers, header::CONNECTION).map(str::to_ascii_lowercase).collect();
    let named = named.iter().map(String::as_str);
    named.chain(HOP_BY_HOP).for_each(|name| _ = headers.remove(name));
}

/// Removes the WebSocket subprotocols that carry the client's bearer token.
fn drop_tokens(headers: &mut HeaderMap) {
    let name = header::SEC_WEBSOCKET_PROTOCOL;
    if !tokens(headers, name.clone()).any(|protocol| protocol.starts_with(TOKEN_PROTOCOL)) {
        return;
    }

    let remaining: Vec<&str> =
        tokens(headers, name.clone()).filter(|protocol| !protocol.starts_with(TOKEN_PROTOCOL)).collect();
    let remaining = header_value(&remaining.join(", "));
    headers.insert(name, remaining);
}

/// Returns the comma-separated values of a header.
fn tokens(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|token| !token.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(headers: &[(&'static str, &'static str)]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &'static str)| {
            (HeaderName::from_static(name), HeaderValue::from_static(value))
        };
        headers.iter().map(pair).collect()
    }

    #[test]
    fn forwards_headers_without_credentials() {
        let check = |sent: &[(&'static str, &'static str)], expect: &[(&'static str, &'static str)]| {
            let proxy_path = ProxyPath::of("/api/v1/namespaces/a/pods/b/proxy/x");
            let got = ForwardedHeaders::of(&map(sent), true).for_pod("h", &proxy_path);
            let mut expect = map(expect);
            expect.insert("host", HeaderValue::from_static("h"));
            expect.insert("x-forwarded-uri", header_value(&proxy_path.full_path()));
            assert_eq!(got, expect, "{sent:?}");
        };
        check(&[("accept", "a/b"), ("cookie", "c")], &[("accept", "a/b"), ("cookie", "c")]);
        check(&[("authorization", "Bearer x"), ("impersonate-user", "u"), ("impersonate-extra-a", "b")], &[]);
        check(&[("connection", "close, X-Mine"), ("x-mine", "1"), ("te", "trailers"), ("keep-alive", "1")], &[]);
        check(&[("upgrade", "websocket")], &[]);
        check(
            &[("connection", "keep-alive, upgrade"), ("upgrade", "websocket")],
            &[("connection", "Upgrade"), ("upgrade", "websocket")],
        );
        check(
            &[("sec-websocket-protocol", "base64url.bearer.authorization.k8s.io.eA, chat")],
            &[("sec-websocket-protocol", "chat")],
        );
        assert!(ForwardedHeaders::of(&map(&[("connection", "upgrade"), ("upgrade", "x")]), false).upgrade.is_none());
    }

    #[test]
    fn filters_response_headers() {
        let check =
            |from_backend: &[(&'static str, &'static str)], upgrades: bool, expect: &[(&'static str, &'static str)]| {
                let got = for_client(map(from_backend), upgrades, |to| format!("/p{to}"));
                assert_eq!(got, map(expect), "{from_backend:?}");
            };
        let uncached = ("cache-control", UNCACHED);
        check(&[("content-length", "3"), ("connection", "close")], false, &[("content-length", "3"), uncached]);
        check(
            &[("location", "/x"), ("cache-control", "max-age=1")],
            false,
            &[("location", "/p/x"), ("cache-control", "max-age=1")],
        );
        check(&[("transfer-encoding", "chunked"), ("upgrade", "h2c")], false, &[uncached]);
        check(
            &[("connection", "upgrade"), ("upgrade", "websocket")],
            true,
            &[("connection", "Upgrade"), ("upgrade", "websocket"), uncached],
        );
    }
}
