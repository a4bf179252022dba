//! Translates the rules of HTTPRoutes, and the backends of other routes. See <https://gateway-api.sigs.k8s.io/reference/spec/#httprouterule>.

use super::Fault;
use super::attach::ParsedRules;
use super::evaluator::TrackedLookup;
use super::reference::{self, Referrer};
use crate::source::{
    Backend, BackendProtocol, Cors, Filter, ForwardBackend, HeaderChange, Match, Mirror, Name, PathChange, PathMatch,
    Port, Redirect, Retry, Rewrite, Rule, Transport, ValueMatch,
};
use crate::views::gateway_api::{self, BackendRef, HeaderModifier, HttpMatch, PathModifier, Reference, Route};

/// The denominator of request fractions.
const MILLION: u64 = 1_000_000;

/// The default retry backoff in milliseconds, as in Envoy.
const BACKOFF: u64 = 25;

/// The default preflight cache time in seconds, as in the Fetch Standard.
const MAX_AGE: u64 = 5;

/// Translates a route's rules and resolves their references.
pub(super) struct Reader<'a> {
    from: Referrer<'a>,
    lookup: &'a TrackedLookup<'a>,
    speaks: BackendProtocol,
    pub(super) parsed: ParsedRules,
}

/// Reads an HTTPRoute.
pub(super) fn read(route: Route<'_>, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let mut reader = Reader::new("HTTPRoute", route, BackendProtocol::Http1, lookup);
    for rule in route.rules() {
        reader.add_rule(rule, rule.http_matches().into_iter().map(conditions).collect());
    }
    reader.parsed
}

/// Reads a TLSRoute, whose bytes are passed through to its backends.
pub(super) fn read_tls(route: Route<'_>, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let mut reader = Reader::new("TLSRoute", route, BackendProtocol::Http1, lookup);
    for rule in route.rules() {
        reader.add_rule(rule, Vec::new());
    }
    ParsedRules { is_passthrough: true, ..reader.parsed }
}

/// Reads a TCPRoute or UDPRoute.
pub(super) fn read_forwarded(route: Route<'_>, protocol: Transport, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let mut reader = Reader::new(route.kind(), route, BackendProtocol::Http1, lookup);

    for spec in route.rules().into_iter().flat_map(gateway_api::Rule::backend_refs) {
        let Backend { mut service, weight, .. } = reader.backend(spec);
        let port = spec.port().unwrap_or_default();

        let port_name = reference::port_name(&service, port, protocol, lookup).unwrap_or_else(|| {
            let Name { namespace, name } = std::mem::take(&mut service);
            let message = format!("Service {namespace}/{name} has no {} port {port}", protocol.as_str());
            reader.parsed.unresolved.get_or_insert(Fault::new("BackendNotFound", message));
            String::new()
        });
        reader.parsed.forwarded.push(ForwardBackend { service, port_name, weight });
    }
    reader.parsed
}

impl<'a> Reader<'a> {
    pub(super) fn new(kind: &'a str, route: Route<'a>, speaks: BackendProtocol, lookup: &'a TrackedLookup<'a>) -> Self {
        let from = Referrer { kind, namespace: route.metadata().namespace() };
        Self { from, lookup, speaks, parsed: ParsedRules::default() }
    }

    pub(super) fn add_rule(&mut self, spec: gateway_api::Rule<'_>, matches: Vec<Match>) {
        let rule = Rule {
            matches,
            filters: spec.filters().into_iter().map(|filter| self.filter(filter)).collect(),
            backends: spec.backend_refs().into_iter().map(|backend| self.backend(backend)).collect(),
            request_timeout: duration(spec.request_timeout()),
            backend_timeout: duration(spec.backend_timeout()),
            retry: spec.retry().map(retry),
            ..Rule::default()
        };
        self.parsed.rules.push(rule);
    }

    /// Resolves a backend reference. An invalid backend gets an empty name, which makes the proxy respond with 500.
    fn backend(&mut self, spec: BackendRef<'_>) -> Backend {
        let filters = spec.filters().into_iter().map(|filter| self.filter(filter)).collect();
        let service = self.service(spec.target()).unwrap_or_else(|fault| {
            self.parsed.unresolved.get_or_insert(fault);
            Name::default()
        });

        Backend {
            service,
            port: Port::Number(spec.port().unwrap_or_default()),
            weight: spec.weight().map_or(1, |weight| weight.try_into().unwrap_or(u32::MAX)),
            speaks: self.speaks,
            filters,
            ..Backend::default()
        }
    }

    /// Returns the name of the Service that a backend refers to, or the reason why the route may not use it.
    fn service(&self, target: Reference<'_>) -> Result<Name, Fault> {
        let service = reference::name(target, self.from.namespace);
        let full_name = format!("{}/{}", service.namespace, service.name);

        if !reference::is_core_kind(target, "Service") {
            return Err(Fault::new("InvalidKind", format!("{full_name} is not a Service")));
        }
        if !reference::allowed(self.from, "Service", &service, self.lookup) {
            return Err(Fault::new("RefNotPermitted", format!("no ReferenceGrant allows Service {full_name}")));
        }
        if self.lookup.get("services", &service).is_none() {
            return Err(Fault::new("BackendNotFound", format!("Service {full_name} does not exist")));
        }
        Ok(service)
    }

    /// Translates a filter. One that is not supported rejects the route, and makes its rule respond with 500.
    fn filter(&mut self, filter: gateway_api::Filter<'_>) -> Filter {
        match filter.type_() {
            "RequestHeaderModifier" => Filter::RequestHeaders(headers(filter.request_headers())),
            "ResponseHeaderModifier" => Filter::ResponseHeaders(headers(filter.response_headers())),
            "RequestRedirect" => Filter::Redirect(redirect(filter.redirect())),
            "CORS" => Filter::Cors(cors(filter.cors())),
            "URLRewrite" => {
                let rewrite = filter.rewrite();
                Filter::Rewrite(Rewrite { host: non_empty(rewrite.hostname()), path: path_change(rewrite.path()) })
            }
            "RequestMirror" => {
                let mirror = filter.mirror();
                Filter::Mirror(Mirror { backend: self.backend(mirror.backend_ref()), per_million: share(mirror) })
            }
            other => {
                self.parsed.rejection =
                    Some(Fault::new("UnsupportedValue", format!("filter {other} is not supported")));
                Filter::Respond(500)
            }
        }
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn conditions(spec: HttpMatch<'_>) -> Match {
    let path = if spec.path().is_empty() { "/" } else { spec.path() };
    let path = match spec.path_type() {
        "Exact" => PathMatch::Exact(path.into()),
        "RegularExpression" => PathMatch::Regex(format!("{}$", crate::regex::grouped(path)), false),
        _ => PathMatch::Prefix(path.into()),
    };

    Match {
        path,
        method: spec.method().into(),
        headers: header_matches(spec.headers()),
        query: value_matches(spec.query_params(), str::to_owned),
        ..Match::default()
    }
}

/// Header names are case-insensitive, and query parameter names are not.
pub(super) fn header_matches(specs: Vec<gateway_api::ValueMatch<'_>>) -> Vec<ValueMatch> {
    value_matches(specs, str::to_ascii_lowercase)
}

/// Reads header or query matches. If several have the same name, the first wins.
fn value_matches(specs: Vec<gateway_api::ValueMatch<'_>>, normalize: fn(&str) -> String) -> Vec<ValueMatch> {
    let mut matches: Vec<ValueMatch> = Vec::new();
    for spec in specs {
        let name = normalize(spec.name());
        if !matches.iter().any(|earlier| earlier.name == name) {
            matches.push(ValueMatch { name, value: spec.value().into(), regex: spec.type_() == "RegularExpression" });
        }
    }
    matches
}

fn headers(spec: HeaderModifier<'_>) -> HeaderChange {
    let pair = |header: gateway_api::Header<'_>| (header.name().to_owned(), header.value().to_owned());
    HeaderChange {
        set: spec.set().into_iter().map(pair).collect(),
        add: spec.add().into_iter().map(pair).collect(),
        remove: spec.remove(),
        skips_errors: false,
    }
}

fn redirect(spec: gateway_api::Redirect<'_>) -> Redirect {
    Redirect {
        scheme: non_empty(spec.scheme()),
        host: non_empty(spec.hostname()),
        port: spec.port(),
        path: path_change(spec.path()),
        status: spec.status_code().unwrap_or(302),
    }
}

fn cors(spec: gateway_api::Cors<'_>) -> Cors {
    Cors {
        origins: spec.allow_origins(),
        methods: spec.allow_methods(),
        headers: spec.allow_headers(),
        exposed: spec.expose_headers(),
        credentials: spec.allow_credentials(),
        max_age: spec.max_age().unwrap_or(MAX_AGE),
    }
}

fn retry(spec: gateway_api::Retry<'_>) -> Retry {
    Retry {
        codes: spec.codes().into_iter().flatten().collect(),
        attempts: spec.attempts().unwrap_or(1),
        backoff: duration(spec.backoff()).unwrap_or(BACKOFF),
    }
}

fn path_change(spec: PathModifier<'_>) -> Option<PathChange> {
    match spec.type_() {
        "ReplaceFullPath" => Some(PathChange::Full(spec.replace_full_path().into())),
        "ReplacePrefixMatch" => Some(PathChange::Prefix(spec.replace_prefix_match().into())),
        _ => None,
    }
}

/// Returns the fraction of requests to mirror, per million. The default is all.
fn share(mirror: gateway_api::Mirror<'_>) -> u32 {
    let share = match (mirror.percent(), mirror.numerator()) {
        (Some(percent), _) => percent.saturating_mul(MILLION / 100),
        (_, Some(numerator)) => numerator.saturating_mul(MILLION) / mirror.denominator().unwrap_or(100).max(1),
        _ => MILLION,
    };
    u32::try_from(share.min(MILLION)).unwrap_or_default()
}

/// Parses a Gateway API duration (GEP-2257), such as `1h10m30s` or `500ms`, into milliseconds. Zero, which turns a
/// timeout off, differs from no value, which selects the default.
fn duration(text: &str) -> Option<u64> {
    let mut total = 0_u64;
    let mut rest = text;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit())?;
        let number: u64 = rest[..digits].parse().ok()?;
        let unit = &rest[digits..];
        let (length, scale) = match unit.as_bytes() {
            [b'm', b's', ..] => (2, 1),
            [b'h', ..] => (1, 3_600_000),
            [b'm', ..] => (1, 60_000),
            [b's', ..] => (1, 1000),
            _ => return None,
        };
        total = total.saturating_add(number.saturating_mul(scale));
        rest = &unit[length..];
    }
    (!text.is_empty()).then_some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_gateway_api_durations() {
        for (text, expect) in
            [("", None), ("0s", Some(0)), ("500ms", Some(500)), ("1h2m3s", Some(3_723_000)), ("1x", None), ("5", None)]
        {
            assert_eq!(duration(text), expect, "{text}");
        }
    }
}
