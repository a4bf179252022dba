//! URLs as Go's `net/url` reads them: an absolute URL or an absolute path, with nothing normalized.
//! Spec: <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-url-library>.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::sync::Arc;

use go_compat::url::{AsciiSet, escape_with, escaping_all_except};

use crate::meter::{Error, Meter, Outcome};
use crate::value::{Lookup, Map, Value};

pub(super) const FUNCTIONS: &str = "getEscapedPath getHost getHostname getPort getQuery getScheme isURL url";

const ESCAPED_IN_PATH: &AsciiSet = &escaping_all_except(b"-_.~$&+,/:;=@");

/// The text of a valid URL.
#[derive(Debug)]
pub(crate) struct Url {
    pub(crate) text: Arc<str>,
}

#[derive(Default)]
struct Parts<'a> {
    scheme: &'a str,
    /// With the port, and with the brackets of an IPv6 address.
    host: &'a str,
    path: &'a str,
    query: &'a str,
}

pub(super) fn call(meter: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    let text = match (name, arguments) {
        ("isURL", [Value::String(text)]) => return Ok(Value::Bool(is_request_uri(text))),
        ("url", [Value::String(text)]) => text,
        (_, [Value::Url(url)]) => &url.text,
        _ => return Err(Error::NoOverload),
    };

    let parts = parse(text).ok_or("URL parse error during conversion from string")?;
    let (hostname, port) = split_port(parts.host);
    Ok(match name {
        "url" => Value::Url(Arc::new(Url { text: text.clone() })),
        "getScheme" => Value::text(&parts.scheme.to_ascii_lowercase()),
        "getHost" => Value::text(parts.host),
        "getHostname" => Value::text(hostname.trim_start_matches('[').trim_end_matches(']')),
        "getPort" => Value::text(port),
        "getEscapedPath" => meter.charge_text(3 * parts.path.len()).map(|()| Value::text(&escape_path(parts.path)))?,
        "getQuery" => query(meter, parts.query)?,
        _ => return Err(Error::NoOverload),
    })
}

pub(super) fn is_request_uri(text: &str) -> bool {
    parse_request_uri(text).is_some()
}

fn parse(text: &str) -> Option<Parts<'_>> {
    // Upstream validates the text as a request URI, in which `#` is an ordinary character, before it drops the fragment.
    let parts = parse_request_uri(text)?;
    text.split_once('#').map_or(Some(parts), |(before, _)| parse_request_uri(before))
}

/// Splits an absolute URL or an absolute path into its parts. Returns `None` if it is invalid.
fn parse_request_uri(text: &str) -> Option<Parts<'_>> {
    if text.bytes().any(|byte| byte.is_ascii_control()) {
        return None;
    }
    if text == "*" {
        return Some(Parts { path: text, ..Parts::default() });
    }

    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let (scheme, rest) = text.split_once(':').filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", text));
    if !rest.starts_with('/') {
        // `mailto:a@b` has neither a host nor a path.
        return (!scheme.is_empty()).then_some(Parts { scheme, query, ..Parts::default() });
    }

    let (authority, path) =
        rest.strip_prefix("//").map_or(("", rest), |rest| rest.split_at(rest.find('/').unwrap_or(rest.len())));
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (name, port) = split_port(host);

    let is_valid_name = match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => address.split("%25").next()?.parse::<Ipv6Addr>().is_ok(),
        // Only `%` itself (`%25`) and bytes outside ASCII (from `%80`) may be escaped.
        None => !name.contains(['[', ':']) && name.split('%').skip(1).all(|code| code >= "8" || code.starts_with("25")),
    };

    let is_valid = !authority.contains([' ', '#', '\\', '^', '`', '{', '|', '}'])
        && user.is_ascii()
        && is_valid_name
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && unescape(rest).is_some();
    is_valid.then_some(Parts { scheme, host, path, query })
}

fn split_port(host: &str) -> (&str, &str) {
    host.rsplit_once(':').filter(|(_, port)| !port.contains(']')).unwrap_or((host, ""))
}

fn unescape(text: &str) -> Option<String> {
    let decoded = go_compat::url::unescape(text)?;
    Some(String::from_utf8_lossy(&decoded).into_owned())
}

/// A path that is validly escaped stays as it was written. Any other is decoded and escaped again.
fn escape_path(path: &str) -> String {
    if path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.~!$&'()*+,;=:@[]/%".contains(&byte)) {
        return path.to_owned();
    }

    escape_with(&unescape(path).unwrap_or_default(), ESCAPED_IN_PATH)
}

/// A map from each key to the list of its values. Pairs that cannot be decoded are left out.
fn query(meter: &Meter<'_>, query: &str) -> Outcome {
    let mut values: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
        meter.charge(10 + pair.len() as u64 / 4)?;
        let pair = pair.replace('+', " ");
        let (key, value) = pair.split_once('=').unwrap_or((&pair, ""));
        if let Some((key, value)) = unescape(key).zip(unescape(value)) {
            values.entry(key).or_default().push(Value::text(&value));
        }
    }

    let entries = values.into_iter().map(|(key, values)| (Value::text(&key), Value::list(values)));
    Ok(Value::Map(Map::new(entries.collect(), Lookup::Exact)))
}
