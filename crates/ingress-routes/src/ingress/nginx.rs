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

pub(super) fn read(notes: &mut Annotations<'_>, out: &mut Behaviour, environment: &Environment<'_>) {
    auth::read(notes, out, environment);
    read_backend_protocol(notes, out, environment.dialect);
    read_headers(notes, out);

    out.rule.backend_timeout = notes.parse("proxy-read-timeout", values::timeout);
    out.options.send_timeout = notes.parse("proxy-send-timeout", values::timeout);
    out.options.connect_timeout = notes.parse("proxy-connect-timeout", values::timeout);
    out.rule.body_limit = notes.parse("proxy-body-size", values::size).filter(|size| *size > 0);

    out.rule.filters.extend(cors(notes).map(Filter::Cors));
    out.options.redirect = redirect(notes);
    out.options.response_rewrites = response_rewrites(notes);
    out.options.hash_by = notes.resolve("upstream-hash-by", Template::parse);
    out.options.affinity = affinity(notes);
    out.options.limits = limits(notes);
    out.canary = canary(notes);

    out.passthrough = notes.flag("ssl-passthrough");
    // Passthrough would skip the Middlewares of the host's other Ingresses, which Traefik enforces.
    if out.passthrough && environment.dialect == Dialect::Traefik {
        out.passthrough = false;
        notes.ignored("ssl-passthrough", "Traefik's class has no passthrough (use the class mesh)".to_owned());
    }
}

fn redirect(notes: &mut Annotations<'_>) -> Option<(u16, Template)> {
    let mut read = |name: &str, default: u16, highest: u16| {
        let status = notes.number(&format!("{name}-code")).filter(|status| (300..=highest).contains(status));
        Some((status.unwrap_or(default), notes.parse(name, values::location)?))
    };

    let permanent = read("permanent-redirect", 301, 308);
    read("temporal-redirect", 302, 307).or(permanent)
}

fn read_backend_protocol(notes: &mut Annotations<'_>, out: &mut Behaviour, dialect: Dialect) {
    let older = notes.flag("secure-backends").then_some(BackendProtocol::Https);
    let protocol = notes.resolve("backend-protocol", |text| match text.to_ascii_uppercase().as_str() {
        "HTTP" => Ok(BackendProtocol::Http1),
        "HTTPS" => Ok(BackendProtocol::Https),
        "GRPC" => Ok(BackendProtocol::H2c),
        "GRPCS" => Ok(BackendProtocol::H2),
        "AUTO_HTTP" => {
            out.options.follows_scheme = dialect == Dialect::Nginx;
            Ok(BackendProtocol::Http1)
        }
        _ => Err(ValueError::Choice(&["HTTP", "HTTPS", "AUTO_HTTP", "GRPC", "GRPCS"])),
    });

    out.backend_protocol = protocol.or(older).unwrap_or_default();
}

fn read_headers(notes: &mut Annotations<'_>, out: &mut Behaviour) {
    match notes.resolve("upstream-vhost", Template::parse) {
        Some(host) if host.as_str().contains('$') => out.options.request_headers.push(("host".to_owned(), host)),
        Some(host) => out.rule.filters.push(Filter::Rewrite(Rewrite { host: Some(host.as_str().into()), path: None })),
        None => {}
    }

    if let Some(prefix) = notes.parse("x-forwarded-prefix", Template::parse) {
        out.options.request_headers.push(("x-forwarded-prefix".to_owned(), prefix));
    }

    if let Some(headers) = notes.resolve("configuration-snippet", snippet::parse) {
        out.needs_guard = true;
        out.options.request_headers.extend(headers.request);
        out.rule.filters.extend(headers.response.into_iter().map(Filter::ResponseHeaders));
    }
}

fn response_rewrites(notes: &mut Annotations<'_>) -> Option<ResponseRewrites> {
    let from =
        notes.resolve("proxy-redirect-from", literal).filter(|from| !["off", "default"].contains(&from.as_str()));
    let to = notes.resolve("proxy-redirect-to", literal).filter(|to| to.as_str() != "off");

    let rewrites = ResponseRewrites {
        location: from.zip(to).map(|(from, to)| Substitution { from, to }),
        cookie_domain: notes.resolve("proxy-cookie-domain", substitution).flatten(),
        cookie_path: notes.resolve("proxy-cookie-path", substitution).flatten(),
    };
    (rewrites != ResponseRewrites::default()).then_some(rewrites)
}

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

fn cors(notes: &mut Annotations<'_>) -> Option<Cors> {
    let mut names = |name: &str, default: &str| {
        notes.parse(name, |text| items(text, token)).unwrap_or_else(|| list(default).map(str::to_owned).collect())
    };
    let methods = names("cors-allow-methods", CORS_METHODS);
    let headers = names("cors-allow-headers", CORS_HEADERS);
    let exposed = names("cors-expose-headers", "");

    let origins = notes.parse("cors-allow-origin", |text| items(text, origin)).unwrap_or_else(|| vec!["*".to_owned()]);
    // ingress-nginx sends a literal `*`, with which browsers withhold credentials.
    let allows_all = origins.iter().any(|origin| origin == "*");
    let credentials = notes.boolean("cors-allow-credentials").unwrap_or(true) && !allows_all;
    let max_age = notes.number("cors-max-age").unwrap_or(CORS_MAX_AGE);

    // An invalid value must not fall back to the default, which allows more.
    let is_enabled = notes.flag("enable-cors") && !notes.has_problem("cors-");
    is_enabled.then_some(Cors { origins, methods, headers, exposed, credentials, max_age })
}

fn origin(text: &str) -> Parsed<String> {
    if text != "*" && text != "null" && !text.contains("://") {
        return Err(ValueError::Item(text.to_owned(), "* or an origin such as https://example.com"));
    }

    line(text.trim_end_matches('/'))
}

fn affinity(notes: &mut Annotations<'_>) -> Option<Affinity> {
    let cookie = notes.parse("session-cookie-name", token).unwrap_or_else(|| Affinity::DEFAULT_COOKIE.to_owned());
    let path = notes.parse("session-cookie-path", cookie_attribute).unwrap_or_else(|| "/".to_owned());
    let expires = notes.number::<u64>("session-cookie-expires");
    let attributes = [
        Some(format!("; Path={path}; HttpOnly")),
        notes.number("session-cookie-max-age").or(expires).map(|seconds| format!("; Max-Age={seconds}")),
        notes.parse("session-cookie-domain", cookie_attribute).map(|domain| format!("; Domain={domain}")),
        notes.parse("session-cookie-samesite", cookie_attribute).map(|policy| format!("; SameSite={policy}")),
        notes.flag("session-cookie-secure").then(|| "; Secure".to_owned()),
    ];

    notes.choice("affinity", &["cookie"])?;
    Some(Affinity { cookie, attributes: attributes.into_iter().flatten().collect() })
}

fn limits(notes: &mut Annotations<'_>) -> Limits {
    let mut positive = |name| notes.number::<u32>(name).filter(|number| *number > 0);
    let multiplier = positive("limit-burst-multiplier").unwrap_or(BURST_MULTIPLIER);
    let concurrent = positive("limit-connections");

    let mut rates = Vec::new();
    for (name, microseconds) in [("limit-rps", 1_000_000), ("limit-rpm", 60_000_000)] {
        if let Some(count) = positive(name) {
            let burst = count.saturating_mul(multiplier).saturating_add(1);
            rates.push(Rate { interval: microseconds / u64::from(count), burst });
        }
    }

    let mut ranges = |name| notes.parse(name, |text| list(text).map(values::range).collect::<Parsed<Vec<_>>>());
    let older = ranges("limit-whitelist");
    let exempt = ranges("limit-allowlist").or(older).unwrap_or_default();

    if rates.is_empty() && concurrent.is_none() {
        return Limits::default();
    }
    Limits { rates, concurrent, exempt, status: 503 }
}

fn canary(notes: &mut Annotations<'_>) -> Option<Canary> {
    // ingress-nginx ignores a total below its default.
    let lowest_total = if notes.is_strict() { CANARY_TOTAL } else { 1 };
    let total = notes.number("canary-weight-total").filter(|total| *total >= lowest_total).unwrap_or(CANARY_TOTAL);

    let canary = Canary {
        header: notes.parse("canary-by-header", token).unwrap_or_default(),
        header_value: notes.parse("canary-by-header-value", line).unwrap_or_default(),
        cookie: notes.parse("canary-by-cookie", token).unwrap_or_default(),
        weight: (notes.number("canary-weight").unwrap_or_default(), total),
        ..Canary::default()
    };
    notes.flag("canary").then_some(canary)
}
