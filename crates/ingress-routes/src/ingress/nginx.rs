//! The ingress-nginx annotations for routing and traffic control. [`super::auth`] reads those for authentication. See
//! <https://kubernetes.github.io/ingress-nginx/user-guide/nginx-configuration/annotations/>.

use super::annotations::{Annotations, Behaviour, line, token};
use super::{Environment, auth, snippet};
use crate::options::{Affinity, Canary, Limits, Rate};
use crate::settings::{boolean, list, ranges};
use crate::source::{BackendProtocol, Cors, Filter, PathChange, Rewrite, ToHttps};
use crate::template::Template;

/// ingress-nginx's defaults.
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE: u64 = 1_728_000;
const BURST_MULTIPLIER: u32 = 5;

/// Maximum length of a list in an annotation. Every rule has a copy of some of them.
const MAX_ITEMS: usize = 100;

pub(super) fn read(notes: &mut Annotations<'_>, out: &mut Behaviour, environment: &Environment<'_>) {
    for name in ["allowlist-source-range", "whitelist-source-range"] {
        out.rule.clients.extend(notes.parse(name, ranges).unwrap_or_default());
    }
    out.rule.refused_clients = notes.parse("denylist-source-range", ranges).unwrap_or_default();
    auth::read(notes, &mut out.options.access, environment);
    redirects(notes, out);
    backends(notes, out);
    out.rule.filters.extend(cors(notes).map(Filter::Cors));
    out.options.affinity = affinity(notes);
    out.options.limits = limits(notes);
    out.canary = canary(notes);
    if let Some(headers) = notes.resolve("configuration-snippet", snippet::parse) {
        out.needs_guard = true;
        out.options.request_headers.extend(headers.request);
        out.rule.filters.push(Filter::ResponseHeaders(headers.response));
    }
    out.passthrough = notes.flag("ssl-passthrough");
    let has_ranges = !out.rule.clients.is_empty() || !out.rule.refused_clients.is_empty();
    if out.passthrough && (has_ranges || out.options.access.is_restricted()) {
        notes.unusable("ssl-passthrough", "cannot be combined with authentication or source ranges");
    }
}

fn redirects(notes: &mut Annotations<'_>, out: &mut Behaviour) {
    match (notes.flag("force-ssl-redirect"), notes.parse("ssl-redirect", boolean)) {
        (true, _) => out.rule.to_https = ToHttps::Always,
        (_, Some(true)) => out.rule.to_https = ToHttps::WithCertificate,
        (_, Some(false)) => out.rule.to_https = ToHttps::Never,
        _ => {}
    }
    for (name, default) in [("permanent-redirect", 301), ("temporal-redirect", 302)] {
        let code = |text: &str| {
            text.parse().ok().filter(|code| (300..=308).contains(code)).ok_or("must be from 300 to 308".into())
        };
        let status = notes.parse(&format!("{name}-code"), code).unwrap_or(default);
        out.options.redirect = notes.parse(name, auth::url).map(|url| (status, url)).or(out.options.redirect.take());
    }
    out.app_root = notes
        .parse("app-root", |path| if path.starts_with('/') { line(path) } else { Err("must start with /".into()) });
    out.www_redirect = notes.flag("from-to-www-redirect");
    out.aliases = notes.parse("server-alias", |text| items(text, host)).unwrap_or_default();
}

fn backends(notes: &mut Annotations<'_>, out: &mut Behaviour) {
    let path = notes.parse("rewrite-target", line).map(PathChange::Captures);
    out.regex = notes.flag("use-regex") || path.is_some();
    let host = notes.parse("upstream-vhost", line);
    out.rule.filters.extend((path.is_some() || host.is_some()).then_some(Filter::Rewrite(Rewrite { host, path })));
    let prefix = notes.parse("x-forwarded-prefix", Template::parse);
    out.options.request_headers.extend(prefix.map(|prefix| ("x-forwarded-prefix".to_owned(), prefix)));
    let older = notes.flag("secure-backends").then_some(BackendProtocol::Https);
    out.backend_protocol = notes.resolve("backend-protocol", protocol).or(older).unwrap_or_default();
    out.rule.backend_timeout = notes.parse("proxy-read-timeout", milliseconds);
    out.options.send_timeout = notes.parse("proxy-send-timeout", milliseconds);
    out.options.connect_timeout = notes.parse("proxy-connect-timeout", milliseconds);
    out.rule.body_limit = notes.parse("proxy-body-size", size).filter(|size| *size > 0);
    out.options.hash_by = notes.resolve("upstream-hash-by", Template::parse);
}

fn cors(notes: &mut Annotations<'_>) -> Option<Cors> {
    let origin = |text: &str| match text == "*" || text == "null" || text.contains("://") {
        true => line(text.trim_end_matches('/')),
        false => Err(format!("{text:?} must be * or an origin such as https://example.com")),
    };
    let origins = notes.parse("cors-allow-origin", |text| items(text, origin));
    // An invalid list of origins must not fall back to the default, which allows all.
    let origins =
        origins.or_else(|| (!notes.has_problem("cors-allow-origin")).then(|| vec!["*".to_owned()])).unwrap_or_default();
    let mut names = |name: &str, default: &str| {
        notes.parse(name, |text| items(text, token)).unwrap_or_else(|| list(default).map(str::to_owned).collect())
    };
    let cors = Cors {
        methods: names("cors-allow-methods", CORS_METHODS),
        headers: names("cors-allow-headers", CORS_HEADERS),
        exposed: names("cors-expose-headers", ""),
        // ingress-nginx sends a literal `*`, with which browsers withhold credentials. Mesh echoes the origin.
        credentials: notes.parse("cors-allow-credentials", boolean).unwrap_or(true)
            && !origins.iter().any(|one| one == "*"),
        max_age: notes.number("cors-max-age").unwrap_or(CORS_MAX_AGE),
        origins,
    };
    notes.flag("enable-cors").then_some(cors)
}

fn affinity(notes: &mut Annotations<'_>) -> Option<Affinity> {
    let attribute = |text: &str| if text.contains(';') { Err("must not contain ;".to_owned()) } else { line(text) };
    let path = notes.parse("session-cookie-path", attribute).unwrap_or_else(|| "/".to_owned());
    let (expires, max_age) = (notes.number::<u64>("session-cookie-expires"), notes.number("session-cookie-max-age"));
    let attributes = [
        Some(format!("; Path={path}; HttpOnly")),
        max_age.or(expires).map(|seconds| format!("; Max-Age={seconds}")),
        notes.parse("session-cookie-domain", attribute).map(|domain| format!("; Domain={domain}")),
        notes.parse("session-cookie-samesite", attribute).map(|policy| format!("; SameSite={policy}")),
        notes.flag("session-cookie-secure").then(|| "; Secure".to_owned()),
    ];
    let cookie = notes.parse("session-cookie-name", token).unwrap_or_else(|| "INGRESSCOOKIE".to_owned());
    // Mesh always replaces the cookie of an endpoint that failed.
    notes.flag("session-cookie-change-on-failure");
    notes.parse("affinity", |kind| if kind == "cookie" { Ok(()) } else { Err("must be cookie".to_owned()) })?;
    Some(Affinity { cookie, attributes: attributes.into_iter().flatten().collect() })
}

fn limits(notes: &mut Annotations<'_>) -> Limits {
    let multiplier = notes.number("limit-burst-multiplier").filter(|factor| *factor > 0).unwrap_or(BURST_MULTIPLIER);
    let mut rate = |(name, period): (&str, u64)| {
        let count: u32 = notes.number(name).filter(|count| *count > 0)?;
        Some(Rate { interval: period / u64::from(count), burst: count.saturating_mul(multiplier).saturating_add(1) })
    };
    let rates: Vec<Rate> =
        [("limit-rps", 1_000_000), ("limit-rpm", 60_000_000)].into_iter().filter_map(&mut rate).collect();
    let concurrent = notes.number("limit-connections").filter(|count| *count > 0);
    let exempt = ["limit-allowlist", "limit-whitelist"].into_iter().filter_map(|name| notes.parse(name, ranges));
    let exempt = exempt.flatten().collect();
    if rates.is_empty() && concurrent.is_none() {
        Limits::default()
    } else {
        Limits { rates, concurrent, exempt, status: 503 }
    }
}

fn canary(notes: &mut Annotations<'_>) -> Option<Canary> {
    let total = notes.number("canary-weight-total").filter(|total| *total > 0).unwrap_or(100);
    let canary = Canary {
        header: notes.parse("canary-by-header", token).unwrap_or_default(),
        header_value: notes.parse("canary-by-header-value", line).unwrap_or_default(),
        cookie: notes.parse("canary-by-cookie", token).unwrap_or_default(),
        weight: (notes.number("canary-weight").unwrap_or_default(), total),
        ..Canary::default()
    };
    // An Ingress that may be meant as a canary must not be served without the primary's access control.
    (notes.flag("canary") || notes.has_problem("canary")).then_some(canary)
}

/// Parses a list.
pub(super) fn items(text: &str, parse: impl Fn(&str) -> Result<String, String>) -> Result<Vec<String>, String> {
    match list(text).nth(MAX_ITEMS) {
        Some(_) => Err(format!("must have at most {MAX_ITEMS} items")),
        None => list(text).map(parse).collect(),
    }
}

fn host(text: &str) -> Result<String, String> {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    match text.strip_prefix("*.").unwrap_or(text).split('.').all(is_label) {
        true => Ok(text.to_ascii_lowercase()),
        false => Err(format!("{text:?} must be a host name or a wildcard such as *.example.com")),
    }
}

fn protocol(value: &str) -> Result<BackendProtocol, String> {
    match value.to_ascii_uppercase().as_str() {
        "HTTP" | "AUTO_HTTP" => Ok(BackendProtocol::Http1),
        "GRPC" => Ok(BackendProtocol::H2c),
        "GRPCS" => Ok(BackendProtocol::H2),
        "HTTPS" => Ok(BackendProtocol::Https),
        _ => Err(format!("{value:?} is not supported (use HTTP, HTTPS, GRPC or GRPCS)")),
    }
}

/// Parses a number of seconds. It is capped at a year, so that deadlines cannot overflow.
fn milliseconds(text: &str) -> Result<u64, String> {
    let seconds: u64 = text.trim_end_matches('s').parse().map_err(|_| "must be a number of seconds")?;
    Ok(seconds.min(365 * 86_400) * 1000)
}

/// Parses an nginx size, such as `8m` or `512k`.
fn size(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let units = [('k', 10), ('m', 20), ('g', 30)];
    let (number, shift) =
        units.iter().find_map(|(unit, shift)| Some((lower.strip_suffix(*unit)?, *shift))).unwrap_or((&lower, 0));
    let bytes = number.trim().parse::<u64>().ok().and_then(|number| number.checked_mul(1 << shift));
    bytes.ok_or_else(|| "must be a size such as 8m or 512k".to_owned())
}
