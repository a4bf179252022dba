//! The ingress-nginx annotations for traffic control. [`super::auth`] reads those for access control. See
//! <https://kubernetes.github.io/ingress-nginx/user-guide/nginx-configuration/annotations/>.

use super::annotations::{Annotations, Behaviour};
use super::values::{self, Parsed, ValueError, cookie_attribute, items, line, token};
use super::{Environment, auth, snippet};
use crate::options::{Affinity, Canary, Limits, Rate, ResponseRewrites, Substitution};
use crate::settings::list;
use crate::source::{BackendProtocol, Cors, Dialect, Filter, Rewrite};
use crate::template::{Template, Variable};

/// ingress-nginx's defaults.
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE: u64 = 1_728_000;
const BURST_MULTIPLIER: u32 = 5;
const CANARY_TOTAL: u32 = 100;

pub(super) fn read(annotations: &mut Annotations<'_>, behaviour: &mut Behaviour, environment: &Environment<'_>) {
    auth::read(annotations, behaviour, environment);
    read_backend_protocol(annotations, behaviour, environment.dialect);
    read_headers(annotations, behaviour);

    behaviour.rule.backend_timeout = annotations.parse("proxy-read-timeout", values::timeout);
    behaviour.options.send_timeout = annotations.parse("proxy-send-timeout", values::timeout);
    behaviour.options.connect_timeout = annotations.parse("proxy-connect-timeout", values::timeout);
    behaviour.rule.body_limit = annotations.parse("proxy-body-size", values::size).filter(|size| *size > 0);
    behaviour.options.buffers_requests = annotations.resolve("proxy-request-buffering", switch);

    behaviour.rule.filters.extend(cors(annotations).map(Filter::Cors));
    behaviour.options.redirect = redirect(annotations);
    behaviour.options.response_rewrites = response_rewrites(annotations);
    behaviour.options.hash_by = annotations.resolve("upstream-hash-by", Template::parse);
    behaviour.options.affinity = affinity(annotations);
    behaviour.options.limits = limits(annotations);
    behaviour.canary = canary(annotations);

    behaviour.passthrough = annotations.flag("ssl-passthrough");
    // Passthrough would skip the Middlewares of the host's other Ingresses, which Traefik enforces.
    if behaviour.passthrough && environment.dialect == Dialect::Traefik {
        behaviour.passthrough = false;
        annotations.ignored("ssl-passthrough", "Traefik's class has no passthrough (use the class mesh)".to_owned());
    }
}

fn switch(text: &str) -> Parsed<bool> {
    match text {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err(ValueError::Choice(&["on", "off"])),
    }
}

fn redirect(annotations: &mut Annotations<'_>) -> Option<(u16, Template)> {
    let mut read = |name: &str, default: u16, highest: u16| {
        let status = annotations.number(&format!("{name}-code")).filter(|status| (300..=highest).contains(status));
        Some((status.unwrap_or(default), annotations.parse(name, values::location)?))
    };

    let permanent = read("permanent-redirect", 301, 308);
    read("temporal-redirect", 302, 307).or(permanent)
}

fn read_backend_protocol(annotations: &mut Annotations<'_>, behaviour: &mut Behaviour, dialect: Dialect) {
    let from_secure_backends = annotations.flag("secure-backends").then_some(BackendProtocol::Https);
    let protocol = annotations.resolve("backend-protocol", |text| match text.to_ascii_uppercase().as_str() {
        "HTTP" => Ok(BackendProtocol::Http1),
        "HTTPS" => Ok(BackendProtocol::Https),
        "GRPC" => Ok(BackendProtocol::H2c),
        "GRPCS" => Ok(BackendProtocol::H2),
        "AUTO_HTTP" => {
            behaviour.options.follows_scheme = dialect == Dialect::Nginx;
            Ok(BackendProtocol::Http1)
        }
        _ => Err(ValueError::Choice(&["HTTP", "HTTPS", "AUTO_HTTP", "GRPC", "GRPCS"])),
    });

    behaviour.backend_protocol = protocol.or(from_secure_backends).unwrap_or_default();
}

fn read_headers(annotations: &mut Annotations<'_>, behaviour: &mut Behaviour) {
    match annotations.resolve("upstream-vhost", Template::parse) {
        Some(host) if host.as_str().contains('$') => behaviour.options.request_headers.push(("host".to_owned(), host)),
        Some(host) => {
            behaviour.rule.filters.push(Filter::Rewrite(Rewrite { host: Some(host.as_str().into()), path: None }))
        }
        None => {}
    }

    if let Some(prefix) = annotations.parse("x-forwarded-prefix", Template::parse) {
        behaviour.options.request_headers.push(("x-forwarded-prefix".to_owned(), prefix));
    }

    if let Some(headers) = annotations.resolve("configuration-snippet", snippet::parse) {
        behaviour.needs_guard = true;
        behaviour.options.request_headers.extend(headers.request);
        behaviour.rule.filters.extend(headers.response.into_iter().map(Filter::ResponseHeaders));
    }
}

fn response_rewrites(annotations: &mut Annotations<'_>) -> Option<ResponseRewrites> {
    let from =
        annotations.resolve("proxy-redirect-from", literal).filter(|from| !["off", "default"].contains(&from.as_str()));
    let to = annotations.resolve("proxy-redirect-to", literal).filter(|to| to.as_str() != "off");

    let rewrites = ResponseRewrites {
        location: from.zip(to).map(|(from, to)| Substitution { from, to }),
        cookie_domain: annotations.resolve("proxy-cookie-domain", substitution).flatten(),
        cookie_path: annotations.resolve("proxy-cookie-path", substitution).flatten(),
    };
    (rewrites != ResponseRewrites::default()).then_some(rewrites)
}

/// Parses one side of a rewrite of a response. It is plain text, in which only the scheme and the host can be
/// variables.
fn literal(text: &str) -> Parsed<Template> {
    if text.starts_with('~') {
        return Err(ValueError::Expected("text instead of a regular expression"));
    }

    let template = Template::parse(text.trim().trim_matches('"'))?;
    if !template.variables().all(|variable| matches!(variable, Variable::Scheme | Variable::Host | Variable::Authority))
    {
        return Err(ValueError::Expected("text without variables except $scheme, $host and $http_host"));
    }
    Ok(template)
}

fn substitution(text: &str) -> Parsed<Option<Substitution>> {
    match text.split_once(char::is_whitespace) {
        Some((from, to)) => Ok(Some(Substitution { from: literal(from)?, to: literal(to)? })),
        None if text == "off" => Ok(None),
        None => Err(ValueError::Expected("off, or the old and the new value")),
    }
}

fn cors(annotations: &mut Annotations<'_>) -> Option<Cors> {
    let mut names = |name: &str, default: &str| {
        annotations.parse(name, |text| items(text, token)).unwrap_or_else(|| list(default).map(str::to_owned).collect())
    };
    let methods = names("cors-allow-methods", CORS_METHODS);
    let headers = names("cors-allow-headers", CORS_HEADERS);
    let exposed = names("cors-expose-headers", "");

    let origins =
        annotations.parse("cors-allow-origin", |text| items(text, origin)).unwrap_or_else(|| vec!["*".to_owned()]);
    // ingress-nginx sends a literal `*`, with which browsers withhold credentials.
    let allows_all = origins.iter().any(|origin| origin == "*");
    let credentials = annotations.boolean("cors-allow-credentials").unwrap_or(true) && !allows_all;
    let max_age = annotations.number("cors-max-age").unwrap_or(CORS_MAX_AGE);

    // An invalid value must not fall back to the default, which allows more.
    let is_enabled = annotations.flag("enable-cors") && !annotations.has_problem("cors-");
    is_enabled.then_some(Cors { origins, methods, headers, exposed, credentials, max_age })
}

fn origin(text: &str) -> Parsed<String> {
    if text != "*" && text != "null" && !text.contains("://") {
        return Err(ValueError::Item(text.to_owned(), "* or an origin such as https://example.com"));
    }

    line(text.trim_end_matches('/'))
}

fn affinity(annotations: &mut Annotations<'_>) -> Option<Affinity> {
    let cookie = annotations.parse("session-cookie-name", token).unwrap_or_else(|| Affinity::DEFAULT_COOKIE.to_owned());
    let path = annotations.parse("session-cookie-path", cookie_attribute).unwrap_or_else(|| "/".to_owned());
    let expires = annotations.number::<u64>("session-cookie-expires");

    let mut attributes = format!("; Path={path}; HttpOnly");
    if let Some(seconds) = annotations.number("session-cookie-max-age").or(expires) {
        attributes += &format!("; Max-Age={seconds}");
    }
    if let Some(domain) = annotations.parse("session-cookie-domain", cookie_attribute) {
        attributes += &format!("; Domain={domain}");
    }
    if let Some(policy) = annotations.parse("session-cookie-samesite", cookie_attribute) {
        attributes += &format!("; SameSite={policy}");
    }
    if annotations.flag("session-cookie-secure") {
        attributes += "; Secure";
    }

    // This comes last, because an annotation that is not read is reported as a problem.
    annotations.choice("affinity", &["cookie"])?;
    Some(Affinity { cookie, attributes })
}

/// Reads the limits on each client's request rate and concurrency.
fn limits(annotations: &mut Annotations<'_>) -> Limits {
    let mut positive = |name| annotations.number::<u32>(name).filter(|number| *number > 0);
    let multiplier = positive("limit-burst-multiplier").unwrap_or(BURST_MULTIPLIER);
    let concurrent = positive("limit-connections");

    let mut rates = Vec::new();
    for (name, period_microseconds) in [("limit-rps", 1_000_000), ("limit-rpm", 60_000_000)] {
        if let Some(count) = positive(name) {
            let burst = count.saturating_mul(multiplier).saturating_add(1);
            rates.push(Rate { interval: period_microseconds / u64::from(count), burst });
        }
    }

    let mut ranges = |name| annotations.parse(name, |text| list(text).map(values::range).collect::<Parsed<Vec<_>>>());
    let whitelist = ranges("limit-whitelist");
    let exempt = ranges("limit-allowlist").or(whitelist).unwrap_or_default();

    if rates.is_empty() && concurrent.is_none() {
        return Limits::default();
    }
    Limits { rates, concurrent, exempt, status: 503 }
}

/// Returns `None` unless the Ingress is marked as a canary.
fn canary(annotations: &mut Annotations<'_>) -> Option<Canary> {
    // ingress-nginx ignores a total below its default.
    let lowest_total = if annotations.is_strict() { CANARY_TOTAL } else { 1 };
    let total =
        annotations.number("canary-weight-total").filter(|total| *total >= lowest_total).unwrap_or(CANARY_TOTAL);

    let canary = Canary {
        header: annotations.parse("canary-by-header", token).unwrap_or_default(),
        header_value: annotations.parse("canary-by-header-value", line).unwrap_or_default(),
        cookie: annotations.parse("canary-by-cookie", token).unwrap_or_default(),
        weight: (annotations.number("canary-weight").unwrap_or_default(), total),
        ..Canary::default()
    };
    annotations.flag("canary").then_some(canary)
}
