//! Removes hop-by-hop headers (RFC 9110, section 7.6.1) and adds the customary forwarding headers.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ingress_routes::source::HeaderChange;

use crate::handler::Client;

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
const FORWARDING_PREFIXES: &[&str] = &["x-forwarded-", "x-real-ip", "forwarded"];

/// Removes hop-by-hop headers, including those listed in `Connection`.
pub(crate) fn strip(headers: &mut HeaderMap) {
    let named = headers.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let named: Vec<HeaderName> =
        named.flat_map(|value| value.split(',')).filter_map(|name| name.trim().parse().ok()).collect();
    named.iter().chain(&HOP_BY_HOP).for_each(|name| _ = headers.remove(name));
}

/// Sets the forwarding headers and removes any that the client sent. Some servers treat `_` as `-`, so both spellings
/// are removed.
pub(crate) fn set_forwarded(headers: &mut HeaderMap, client: &Client, host: &HeaderValue) {
    let is_ours = |name: &&HeaderName| {
        let plain = name.as_str().replace('_', "-");
        FORWARDING_PREFIXES.iter().any(|start| plain.starts_with(start))
    };
    let forged: Vec<HeaderName> = headers.keys().filter(is_ours).cloned().collect();
    forged.iter().for_each(|name| _ = headers.remove(name));
    let scheme = HeaderValue::from_static(if client.secure { "https" } else { "http" });
    if let Ok(address) = HeaderValue::from_str(&client.address.to_string()) {
        headers.insert("x-forwarded-for", address.clone());
        headers.insert("x-real-ip", address);
    }
    headers.insert("x-forwarded-host", host.clone());
    headers.insert("x-forwarded-port", client.port.into());
    headers.insert("x-forwarded-proto", scheme);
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
    use std::sync::Arc;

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
            ("te", "trailers"),
            ("accept", "*/*"),
        ] {
            headers.append(name, HeaderValue::from_static(value));
        }
        let permit = Arc::new(tokio::sync::Semaphore::new(1)).try_acquire_owned().unwrap();
        let address = "192.0.2.7".parse().unwrap();
        let client =
            Client { address, gateway: None, port: 443, secure: true, server_name: None, _permit: Arc::new(permit) };
        strip(&mut headers);
        set_forwarded(&mut headers, &client, &HeaderValue::from_static("a.test"));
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
                "x-real-ip=192.0.2.7",
            ]
        );
    }
}
