//! Parses the values of annotations and Middleware fields.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::settings::list;
use crate::template::{Template, TemplateError};

/// Maximum length of a list in an annotation. Every rule has a copy of some of them.
const MAX_ITEMS: usize = 100;

/// Timeouts are capped at a year, so that deadlines cannot overflow.
const MAX_SECONDS: u64 = 365 * 86_400;

/// The length of the prefix `::ffff:0:0/96` of IPv4-mapped addresses.
const MAPPED_PREFIX_BITS: u8 = 96;

/// A malformed value.
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("must be {0}")]
    Expected(&'static str),
    #[error("{0:?} is not {1}")]
    Item(String, &'static str),
    #[error("must be one of {}", .0.join(", "))]
    Choice(&'static [&'static str]),
    #[error("must have at most {MAX_ITEMS} items")]
    TooManyItems,
    #[error("the header {0} cannot be set")]
    ReservedHeader(String),
    #[error(transparent)]
    Template(#[from] TemplateError),
}

pub(super) type Parsed<T> = Result<T, ValueError>;

/// Parses a header or cookie name.
pub(super) fn token(text: &str) -> Parsed<String> {
    match text.parse::<http::HeaderName>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(ValueError::Item(text.to_owned(), "a valid name")),
    }
}

/// Parses the name of a header that an Ingress may set. The proxy must stay in control of the message framing.
pub(super) fn header_name(name: &str) -> Parsed<String> {
    match name.to_ascii_lowercase().as_str() {
        "content-length" | "transfer-encoding" | "connection" | "upgrade" | "te" => {
            Err(ValueError::ReservedHeader(name.to_owned()))
        }
        lower => token(lower),
    }
}

/// Whether a request header is one that configurations set for WebSockets, which the proxy relays by itself.
pub(super) fn is_upgrade_header(name: &str) -> bool {
    name.eq_ignore_ascii_case("upgrade") || name.eq_ignore_ascii_case("connection")
}

/// Parses text that becomes part of a header value.
pub(super) fn line(text: &str) -> Parsed<String> {
    if text.contains(char::is_control) { Err(ValueError::Expected("one line of text")) } else { Ok(text.to_owned()) }
}

pub(super) fn cookie_attribute(text: &str) -> Parsed<String> {
    if text.contains(';') { Err(ValueError::Expected("text without a semicolon")) } else { line(text) }
}

/// Parses a list that is separated by commas or white space.
pub(super) fn items(text: &str, parse: impl Fn(&str) -> Parsed<String>) -> Parsed<Vec<String>> {
    match list(text).nth(MAX_ITEMS) {
        Some(_) => Err(ValueError::TooManyItems),
        None => list(text).map(parse).collect(),
    }
}

/// Parses a Boolean as Go does.
pub(super) fn boolean(text: &str) -> Parsed<bool> {
    match text {
        "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(true),
        "false" | "False" | "FALSE" | "f" | "F" | "0" => Ok(false),
        _ => Err(ValueError::Expected("true or false")),
    }
}

/// Parses an address or a CIDR as Go does.
pub(super) fn range(text: &str) -> Parsed<IpNet> {
    let invalid = || ValueError::Item(text.to_owned(), "an IP address or CIDR");

    // `IpNet` alone would accept leading zeros, which some programs read as octal.
    let address: IpAddr = text.split('/').next().unwrap_or_default().parse().map_err(|_| invalid())?;
    let range: IpNet = if text.contains('/') { text.parse().map_err(|_| invalid())? } else { address.into() };

    // Clients never have IPv4-mapped addresses, so a denylist in that form would match none of them.
    match (address.to_canonical(), range.prefix_len().checked_sub(MAPPED_PREFIX_BITS)) {
        (mapped @ IpAddr::V4(_), Some(bits)) => IpNet::new(mapped, bits).map_err(|_| invalid()),
        _ => Ok(range),
    }
}

/// Parses an absolute URL.
pub(super) fn url(text: &str) -> Parsed<Template> {
    let has_scheme = ["http://", "https://", "$scheme://"].iter().any(|scheme| text.starts_with(scheme));
    if !has_scheme || text.contains(' ') {
        return Err(ValueError::Expected("a URL that starts with http:// or https://"));
    }

    Ok(Template::parse(text)?)
}

/// Parses the target of a redirect, which is a URL or an absolute path.
pub(super) fn location(text: &str) -> Parsed<Template> {
    if text.starts_with('/') && !text.contains(' ') { Ok(Template::parse(text)?) } else { url(text) }
}

/// Parses a number of seconds into milliseconds.
pub(super) fn timeout(text: &str) -> Parsed<u64> {
    let seconds: u64 = text.trim_end_matches('s').parse().map_err(|_| ValueError::Expected("a number of seconds"))?;
    Ok(seconds.min(MAX_SECONDS) * 1000)
}

/// Parses one of Traefik's durations into microseconds. A bare number counts seconds.
pub(super) fn microseconds(value: &api_json::Value) -> Parsed<u64> {
    let text = api::kinds::read::plain(value);
    let duration: Option<jiff::SignedDuration> = text.parse().or_else(|_| format!("{text}s").parse()).ok();

    match duration.and_then(|duration| u64::try_from(duration.as_micros()).ok()) {
        Some(microseconds) => Ok(microseconds.min(MAX_SECONDS * 1_000_000)),
        None => Err(ValueError::Item(text, "a duration such as 1m")),
    }
}

/// Parses an nginx size, such as `8m` or `512k`.
pub(super) fn size(text: &str) -> Parsed<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = match &text[number.len()..] {
        "" => Some(1),
        "k" | "K" => Some(1 << 10),
        "m" | "M" => Some(1 << 20),
        "g" | "G" => Some(1 << 30),
        _ => None,
    };

    let bytes = number.trim().parse::<u64>().ok().and_then(|number| number.checked_mul(unit?));
    bytes.ok_or(ValueError::Expected("a size such as 8m or 512k"))
}
