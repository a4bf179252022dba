//! Reads `Retry-After` and `Location`, and writes `Authorization`.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderMap, HeaderValue, Uri, header};
use url::Url;

use crate::Origin;

/// Returns the header value for HTTP basic authentication.
pub fn basic_auth(username: &str, password: &str) -> HeaderValue {
    let encoded = BASE64_STANDARD.encode(format!("{username}:{password}"));
    let mut value = HeaderValue::try_from(format!("Basic {encoded}")).expect("base64 is valid in a header");
    value.set_sensitive(true);
    value
}

/// Returns how long a response asks the client to wait (RFC 9110, 10.2.3).
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok();
    if let Ok(seconds) = text(header::RETRY_AFTER)?.parse() {
        return Some(Duration::from_secs(seconds));
    }

    // A date refers to the server's clock, which may differ from this node's.
    let date = |name| httpdate::parse_http_date(text(name)?).ok();
    let now = date(header::DATE).unwrap_or_else(clock::system);
    Some(date(header::RETRY_AFTER)?.duration_since(now).unwrap_or_default())
}

/// Resolves a response's `Location` against the request's URL. Returns `None` unless it is an HTTP or HTTPS URL.
pub fn redirect_target(from: &Uri, headers: &HeaderMap) -> Option<Uri> {
    let location = str::from_utf8(headers.get(header::LOCATION)?.as_bytes()).ok()?;
    let absolute = |text: &str| text.parse().ok().filter(|url| Origin::of(url).is_ok());

    // `Url` normalizes, which can invalidate the signature of a presigned URL.
    absolute(location).or_else(|| absolute(Url::parse(&from.to_string()).ok()?.join(location).ok()?.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        for (value, seconds) in [
            ("7", Some(7)),
            ("Thu, 01 Jan 2026 00:01:30 GMT", Some(30)),
            ("Thu, 01 Jan 2026 00:00:00 GMT", Some(0)),
            ("-1", None),
            ("soon", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::DATE, HeaderValue::from_static("Thu, 01 Jan 2026 00:01:00 GMT"));
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static(value));

            assert_eq!(retry_after(&headers), seconds.map(Duration::from_secs), "{value}");
        }
    }

    #[test]
    fn resolves_locations() {
        let from = Uri::from_static("https://a.test:5000/v2/x/y?ns=z");

        for (location, expected) in [
            ("https://b.test:443/x/../y?sig='%2F", Some("https://b.test:443/x/../y?sig='%2F")),
            ("https://b.test/a b", Some("https://b.test/a%20b")),
            ("/x?y=z", Some("https://a.test:5000/x?y=z")),
            ("//b.test/x", Some("https://b.test/x")),
            ("../z", Some("https://a.test:5000/v2/z")),
            ("z", Some("https://a.test:5000/v2/x/z")),
            ("ftp://b.test", None),
        ] {
            let headers = HeaderMap::from_iter([(header::LOCATION, HeaderValue::from_static(location))]);
            assert_eq!(redirect_target(&from, &headers).map(|url| url.to_string()).as_deref(), expected);
        }
    }
}
