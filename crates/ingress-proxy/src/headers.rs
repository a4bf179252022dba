//! Removes hop-by-hop headers (RFC 9110, section 7.6.1) and adds the customary forwarding headers.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ingress_routes::source::HeaderChange;

use crate::forwarded::Origin;

/// Headers that apply to a single connection.
const HOP_BY_HOP: [HeaderName; 8] = [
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
const FORWARDING_PREFIXES: &[&str] =
    &["x-forwarded-", "x-real-ip", "forwarded", "x-original-forwarded-for", "x-scheme"];

/// Removes hop-by-hop headers, including those listed in `Connection`.
pub(crate) fn strip(headers: &mut HeaderMap) {
    let named = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let named: Vec<HeaderName> =
        named.flat_map(|value| value.split(',')).filter_map(|name| name.trim().parse().ok()).collect();
    named.iter().chain(&HOP_BY_HOP).for_each(|name| _ = headers.remove(name));
}

/// Removes the headers whose names match. Some servers treat `_` as `-`, so both spellings are removed.
pub(crate) fn remove_matching(headers: &mut HeaderMap, matches: impl Fn(&str) -> bool) {
    let found: Vec<HeaderName> =
        headers.keys().filter(|name| matches(&name.as_str().replace('_', "-"))).cloned().collect();
    found.iter().for_each(|name| _ = headers.remove(name));
}

/// Sets the forwarding headers as ingress-nginx does, and removes any that the client sent.
pub(crate) fn set_forwarded(headers: &mut HeaderMap, origin: Origin, host: &HeaderValue) {
    let original = headers.get("x-forwarded-for").cloned();
    let host = headers.get("x-forwarded-host").filter(|_| origin.is_forwarded).unwrap_or(host).clone();
    // CGI applications would read `Proxy` as the HTTP_PROXY variable (CVE-2016-5385).
    remove_matching(headers, |name| name == "proxy" || FORWARDING_PREFIXES.iter().any(|start| name.starts_with(start)));
    if let Ok(address) = HeaderValue::from_str(&origin.address.to_string()) {
        headers.insert("x-forwarded-for", address.clone());
        headers.insert("x-real-ip", address);
    }
    headers.extend(original.map(|value| (HeaderName::from_static("x-original-forwarded-for"), value)));
    headers.insert("x-forwarded-host", host);
    headers.insert("x-forwarded-port", origin.port.into());
    for name in ["x-forwarded-proto", "x-forwarded-scheme", "x-scheme"] {
        headers.insert(name, HeaderValue::from_static(origin.scheme()));
    }
}

/// Replaces every spelling of each header in `new`. An empty value only removes the header.
pub(crate) fn replace(headers: &mut HeaderMap, new: &HeaderMap) {
    if !new.is_empty() {
        remove_matching(headers, |name| new.keys().any(|own| own.as_str().replace('_', "-") == name));
        new.iter()
            .filter(|(_, value)| !value.is_empty())
            .for_each(|(name, value)| _ = headers.append(name, value.clone()));
    }
}

/// Returns the value of a cookie.
pub(crate) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let all = headers.get_all(header::COOKIE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    all.filter_map(|pair| std::str::from_utf8(pair).ok())
        .find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Applies a header modifier filter.
pub(crate) fn change(headers: &mut HeaderMap, change: &HeaderChange) {
    let parse = |(name, value): &(String, String)| {
        Some((name.parse::<HeaderName>().ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
    };
    change.set.iter().filter_map(parse).for_each(|(name, value)| _ = headers.insert(name, value));
    change.add.iter().filter_map(parse).for_each(|(name, value)| _ = headers.append(name, value));
    change.remove.iter().for_each(|name| _ = headers.remove(name.as_str()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_cannot_spoof_forwarding_headers() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "close, x-secret"),
            ("x-secret", "1"),
            ("x-forwarded-for", "10.0.0.1"),
            ("x_real_ip", "10.0.0.1"),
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
        set_forwarded(&mut headers, origin, &HeaderValue::from_static("a.test"));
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
