//! Removes hop-by-hop headers (RFC 9110, section 7.6.1) and adds the customary forwarding headers.

use std::borrow::Cow;

use http::header::{self, AsHeaderName, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use ingress_core::source::{Filter, HeaderChange};

use crate::client_certificates;
use crate::forwarded::Origin;

/// Headers that apply to a single connection.
static HOP_BY_HOP: [HeaderName; 8] = [
    header::CONNECTION,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

/// Name prefixes of the forwarding headers, which only the proxy may set.
const FORWARDING_PREFIXES: &[&str] = &["x-forwarded-", "x-real-ip", "forwarded", "x-original-forwarded-", "x-scheme"];

/// Holds the `X-Forwarded-For` that the proxy received.
pub(crate) const ORIGINAL_FORWARDED_FOR: &str = "x-original-forwarded-for";

// A name that is given as a string would be validated and copied for every request.
const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_FORWARDED_SCHEME: HeaderName = HeaderName::from_static("x-forwarded-scheme");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const X_SCHEME: HeaderName = HeaderName::from_static("x-scheme");

/// The number of headers that the proxy adds to every request: those above, and `Host`.
const ADDED_HEADERS: usize = 9;

/// The address and port of an [`Origin`] as header values.
#[derive(Clone, Debug)]
pub(crate) struct OriginText {
    address: HeaderValue,
    port: HeaderValue,
}

impl OriginText {
    pub(crate) fn of(origin: Origin) -> Self {
        let address = origin.address.to_string().try_into().expect("an IP address is printable");
        Self { address, port: origin.port.into() }
    }
}

/// Gives a request a random ID, unless it has one.
pub(crate) fn add_request_id(headers: &mut HeaderMap) {
    headers.reserve(ADDED_HEADERS);
    headers.entry(X_REQUEST_ID).or_insert_with(|| {
        let id: u128 = rand::random();
        let digits: [u8; 32] = std::array::from_fn(|index| b"0123456789abcdef"[(id >> (4 * index)) as usize & 0xf]);
        HeaderValue::from_bytes(&digits).expect("hexadecimal digits are printable")
    });
}

/// Iterates over the items of a header that is a list. An item that is not text reads as `?`.
pub(crate) fn list(headers: &HeaderMap, name: impl AsHeaderName) -> impl DoubleEndedIterator<Item = &str> {
    let items = headers.get_all(name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    items.map(|item| std::str::from_utf8(item).unwrap_or("?").trim())
}

/// Removes hop-by-hop headers, including those listed in `Connection`.
pub(crate) fn strip(headers: &mut HeaderMap) {
    // The usual value names only a header that is removed anyway.
    if headers.get_all(header::CONNECTION).iter().any(|value| value != "keep-alive") {
        let present = list(headers, header::CONNECTION).filter(|name| headers.contains_key(*name));
        let named: Vec<HeaderName> = present.filter_map(|name| name.parse().ok()).collect();
        for name in named {
            headers.remove(name);
        }
    }

    // Few of them are present, and comparing names is cheaper than hashing them.
    while let Some(name) = headers.keys().find_map(|name| HOP_BY_HOP.iter().find(|hop| *hop == name)) {
        headers.remove(name);
    }
}

/// Like [`strip`], for a request.
pub(crate) fn strip_request(headers: &mut HeaderMap) {
    strip(headers);

    // The server itself sends 100 Continue when the body is first read.
    headers.remove(header::EXPECT);
    // hyper forwards only announced trailers. Some servers merge them into the headers, after all checks.
    headers.remove(header::TRAILER);
}

/// Returns a lower-case name as servers may read it. CGI and PHP make no difference between `-`, `_` and `.`.
pub(crate) fn folded(name: &str) -> Cow<'_, str> {
    let is_unusual = |character: char| !character.is_ascii_alphanumeric() && character != '-';
    if name.contains(is_unusual) { name.replace(is_unusual, "-").into() } else { name.into() }
}

/// Removes the headers whose [`folded`] names match.
pub(crate) fn remove_matching(headers: &mut HeaderMap, matches: impl Fn(&str) -> bool) {
    let matching: Vec<HeaderName> = headers.keys().filter(|name| matches(&folded(name.as_str()))).cloned().collect();
    for name in matching {
        headers.remove(name);
    }
}

/// Returns a copy of the named headers.
pub(crate) fn select(headers: &HeaderMap, names: &[impl AsRef<str>]) -> HeaderMap {
    let is_named = |name: &HeaderName| names.iter().any(|selected| name == selected.as_ref());
    headers.iter().filter(|(name, _)| is_named(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Like [`select`], and keeps the header by which the proxy detects that a request leads back to it.
pub(crate) fn select_for_subrequest(headers: &HeaderMap, names: &[String]) -> HeaderMap {
    let mut selected = select(headers, names);
    selected.extend(select(headers, &["cdn-loop"]));
    selected
}

/// Sets the forwarding headers as ingress-nginx does, and removes any that the client sent.
pub(crate) fn set_forwarded(headers: &mut HeaderMap, origin: Origin, text: OriginText, host: &HeaderValue) {
    let received: Vec<HeaderValue> = headers.get_all(X_FORWARDED_FOR).iter().cloned().collect();
    let forwarded_host = if origin.is_forwarded { headers.get(X_FORWARDED_HOST) } else { None };
    let host = forwarded_host.unwrap_or(host).clone();

    remove_matching(headers, |name| {
        // CGI applications would read `Proxy` as the HTTP_PROXY variable (CVE-2016-5385).
        name == "proxy"
            || FORWARDING_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || (!origin.is_forwarded && name.starts_with(client_certificates::HEADER_PREFIX))
    });

    for hops in received {
        headers.append(ORIGINAL_FORWARDED_FOR, hops);
    }
    describe_origin(headers, origin, text, host);
}

/// Sets the headers for the client's address, and for the scheme, host and port that it requested.
pub(crate) fn describe_origin(headers: &mut HeaderMap, origin: Origin, text: OriginText, host: HeaderValue) {
    headers.insert(X_FORWARDED_FOR, text.address.clone());
    headers.insert(X_REAL_IP, text.address);
    headers.insert(X_FORWARDED_HOST, host);
    headers.insert(X_FORWARDED_PORT, text.port);

    for name in [X_FORWARDED_PROTO, X_FORWARDED_SCHEME, X_SCHEME] {
        headers.insert(name, HeaderValue::from_static(origin.scheme()));
    }
}

/// Replaces every spelling of each header in `new`. An empty value only removes the header.
pub(crate) fn replace(headers: &mut HeaderMap, new: &HeaderMap) {
    if new.is_empty() {
        return;
    }

    remove_matching(headers, |name| new.keys().any(|replaced| folded(replaced.as_str()) == name));
    for (name, value) in new.iter().filter(|(_, value)| !value.is_empty()) {
        headers.append(name, value.clone());
    }
}

/// Returns the value of a cookie.
pub(crate) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let pairs = headers.get_all(header::COOKIE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    pairs
        .filter_map(|pair| std::str::from_utf8(pair).ok())
        .find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

pub(crate) fn parse((name, value): &(String, String)) -> Option<(HeaderName, HeaderValue)> {
    Some((name.parse().ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
}

/// Applies a header modifier filter.
pub(crate) fn change(headers: &mut HeaderMap, change: &HeaderChange) {
    for (name, value) in change.set.iter().filter_map(parse) {
        headers.insert(name, value);
    }
    headers.extend(change.add.iter().filter_map(parse));
    for name in &change.remove {
        headers.remove(name);
    }
}

/// Like [`change`], and removes the client's other spellings of each header that is set or removed.
pub(crate) fn change_request(headers: &mut HeaderMap, modifier: &HeaderChange) {
    let replaced_names = || modifier.set.iter().map(|(name, _)| name).chain(&modifier.remove);
    remove_matching(headers, |name| replaced_names().any(|replaced| folded(replaced).eq_ignore_ascii_case(name)));

    change(headers, modifier);
}

/// Applies the filters for response headers.
pub(crate) fn change_response<'a, B>(response: &mut Response<B>, filters: impl Iterator<Item = &'a Filter>) {
    for filter in filters {
        if let Filter::ResponseHeaders(modifier) = filter
            && (!modifier.skips_errors || is_success_or_redirect(response.status()))
        {
            change(response.headers_mut(), modifier);
        }
    }
}

/// Whether nginx's `add_header` applies to a status without `always`.
pub(crate) fn is_success_or_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 200 | 201 | 204 | 206 | 301..=304 | 307 | 308)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_removes_every_spelling() {
        let mut headers = HeaderMap::new();
        headers.insert("x_user", HeaderValue::from_static("root"));

        change_request(&mut headers, &HeaderChange { remove: vec!["X-User".into()], ..HeaderChange::default() });
        assert!(headers.is_empty());
    }

    #[test]
    fn client_cannot_spoof_forwarding_headers() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "close, x-secret"),
            ("x-secret", "1"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x_real_ip", "10.0.0.1"),
            ("x.real.ip", "10.0.0.1"),
            ("ssl-client-verify", "SUCCESS"),
            ("x-forwarded-user", "admin"),
            ("forwarded", "for=10.0.0.1"),
            ("x-forwarded-host", "b.test"),
            ("proxy", "http://b.test"),
            ("te", "trailers"),
            ("accept", "*/*"),
        ] {
            headers.append(name, HeaderValue::from_static(value));
        }
        let origin = Origin { address: "192.0.2.7".parse().unwrap(), port: 443, secure: true, is_forwarded: false };
        strip(&mut headers);
        set_forwarded(&mut headers, origin, OriginText::of(origin), &HeaderValue::from_static("a.test"));
        let mut left: Vec<_> =
            headers.iter().map(|(name, value)| format!("{name}={}", value.to_str().unwrap())).collect();
        left.sort_unstable();
        assert_eq!(
            left,
            [
                "accept=*/*",
                "x-forwarded-for=192.0.2.7",
                "x-forwarded-host=a.test",
                "x-forwarded-port=443",
                "x-forwarded-proto=https",
                "x-forwarded-scheme=https",
                "x-original-forwarded-for=10.0.0.1",
                "x-real-ip=192.0.2.7",
                "x-scheme=https",
            ]
        );
    }
}
