//! Translates HTTPRoute rules. See <https://gateway-api.sigs.k8s.io/reference/spec/#httprouterule>.

use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;

use super::attach::ParsedRules;
use super::evaluator::TrackedLookup;
use super::reference::{self, Referrer};
use crate::source::{
    Backend, BackendProtocol, Cors, Filter, HeaderChange, Match, Mirror, PathChange, PathMatch, Port, Redirect, Retry,
    Rewrite, Rule, ValueMatch,
};

/// The denominator of request fractions.
const MILLION: u64 = 1_000_000;

/// The default retry backoff in milliseconds, as in Envoy.
const BACKOFF: u64 = 25;

/// The default preflight cache time in seconds, as in the Fetch Standard.
const MAX_AGE: u64 = 5;

/// Translates a route's rules and resolves their references.
pub(super) struct Reader<'a> {
    pub(super) from: Referrer<'a>,
    pub(super) lookup: &'a TrackedLookup<'a>,
    pub(super) speaks: BackendProtocol,
    pub(super) read: ParsedRules,
}

/// Reads an HTTPRoute.
pub(super) fn read(route: &Value, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let from = Referrer { kind: "HTTPRoute", namespace: meta::namespace(route) };
    let mut reader = Reader { from, lookup, speaks: BackendProtocol::Http1, read: ParsedRules::default() };
    let rules = items(route, "/spec/rules").iter().map(|rule| {
        let matches = items(rule, "/matches").iter().map(matches).collect();
        reader.rule(rule, matches)
    });
    let rules: Vec<Rule> = rules.collect();
    ParsedRules { rules, ..reader.read }
}

/// Reads a TLSRoute, whose bytes are passed through to its backends.
pub(super) fn read_tls(route: &Value, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let from = Referrer { kind: "TLSRoute", namespace: meta::namespace(route) };
    let mut reader = Reader { from, lookup, speaks: BackendProtocol::Http1, read: ParsedRules::default() };
    let rules: Vec<Rule> = items(route, "/spec/rules").iter().map(|rule| reader.rule(rule, Vec::new())).collect();
    ParsedRules { rules, ..reader.read }
}

impl Reader<'_> {
    pub(super) fn rule(&mut self, rule: &Value, matches: Vec<Match>) -> Rule {
        let timeout = |name: &str| duration(text(rule, &format!("/timeouts/{name}")));
        Rule {
            matches,
            filters: items(rule, "/filters").iter().map(|filter| self.filter(filter)).collect(),
            backends: items(rule, "/backendRefs").iter().map(|backend| self.backend(backend)).collect(),
            request_timeout: timeout("request"),
            backend_timeout: timeout("backendRequest"),
            retry: rule.get("retry").map(retry),
            ..Rule::default()
        }
    }

    /// Resolves a backend reference. An invalid backend gets an empty name, which makes the proxy respond with 500.
    fn backend(&mut self, reference: &Value) -> Backend {
        let service = reference::name(reference, self.from.namespace);
        let port = reference.get("port").and_then(Value::as_u64).and_then(|port| u16::try_from(port).ok());
        let is_service = text(reference, "/group").is_empty() && ["", "Service"].contains(&text(reference, "/kind"));
        let full_name = format!("{}/{}", service.namespace, service.name);
        let fault = if !is_service {
            Some(("InvalidKind", format!("{full_name} is not a Service")))
        } else if !reference::allowed(self.from, "Service", &service, self.lookup) {
            Some(("RefNotPermitted", format!("no ReferenceGrant allows Service {full_name}")))
        } else if self.lookup.get("services", &service).is_none() {
            Some(("BackendNotFound", format!("Service {full_name} does not exist")))
        } else {
            None
        };
        let weight =
            reference.get("weight").and_then(Value::as_u64).map_or(1, |weight| weight.try_into().unwrap_or(u32::MAX));
        let filters = items(reference, "/filters").iter().map(|filter| self.filter(filter)).collect();
        let service = if fault.is_none() { service } else { Default::default() };
        self.read.unresolved = self.read.unresolved.take().or(fault);
        Backend {
            service,
            port: Port::Number(port.unwrap_or_default()),
            weight,
            speaks: self.speaks,
            filters,
            ..Backend::default()
        }
    }

    fn filter(&mut self, filter: &Value) -> Filter {
        let part = |name: &str| filter.get(name).unwrap_or(&Value::Null);
        match text(filter, "/type") {
            "RequestHeaderModifier" => Filter::RequestHeaders(headers(part("requestHeaderModifier"))),
            "ResponseHeaderModifier" => Filter::ResponseHeaders(headers(part("responseHeaderModifier"))),
            "RequestRedirect" => Filter::Redirect(redirect(part("requestRedirect"))),
            "CORS" => Filter::Cors(cors(part("cors"))),
            "URLRewrite" => {
                let rewrite = part("urlRewrite");
                Filter::Rewrite(Rewrite { host: some(text(rewrite, "/hostname")), path: path_change(rewrite) })
            }
            "RequestMirror" => {
                let mirror = part("requestMirror");
                Filter::Mirror(Mirror {
                    backend: self.backend(part("requestMirror").get("backendRef").unwrap_or(&Value::Null)),
                    per_million: share(mirror),
                })
            }
            other => {
                self.read.refused = Some(("UnsupportedValue", format!("filter {other} is not supported")));
                Filter::Respond(500)
            }
        }
    }
}

fn some(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn matches(one: &Value) -> Match {
    let path = text(one, "/path/value");
    let path = if path.is_empty() { "/" } else { path };
    let path = match text(one, "/path/type") {
        "Exact" => PathMatch::Exact(path.into()),
        "RegularExpression" => PathMatch::Regex(format!("{path}$"), false),
        _ => PathMatch::Prefix(path.into()),
    };
    Match {
        path,
        method: text(one, "/method").into(),
        headers: values(one, "/headers"),
        query: values(one, "/queryParams"),
        ..Match::default()
    }
}

/// Reads header or query matches. If several have the same name, the first wins.
pub(super) fn values(one: &Value, pointer: &str) -> Vec<ValueMatch> {
    let mut all: Vec<ValueMatch> = Vec::new();
    for value in items(one, pointer) {
        let name = text(value, "/name");
        // Header names are case-insensitive, and query parameter names are not.
        let name = if pointer == "/headers" { name.to_ascii_lowercase() } else { name.to_owned() };
        if !all.iter().any(|known| known.name == name) {
            let regex = text(value, "/type") == "RegularExpression";
            all.push(ValueMatch { name, value: text(value, "/value").into(), regex });
        }
    }
    all
}

fn headers(change: &Value) -> HeaderChange {
    let pairs = |name: &str| {
        let all = items(change, name).iter();
        all.map(|one| (text(one, "/name").to_owned(), text(one, "/value").to_owned())).collect()
    };
    let remove = items(change, "/remove").iter().filter_map(Value::as_str).map(str::to_owned).collect();
    HeaderChange { set: pairs("/set"), add: pairs("/add"), remove, skips_errors: false }
}

fn redirect(to: &Value) -> Redirect {
    let number = |name: &str| to.get(name).and_then(Value::as_u64).and_then(|number| u16::try_from(number).ok());
    Redirect {
        scheme: some(text(to, "/scheme")),
        host: some(text(to, "/hostname")),
        port: number("port"),
        path: path_change(to),
        status: number("statusCode").unwrap_or(302),
    }
}

fn cors(cors: &Value) -> Cors {
    let list = |name: &str| items(cors, name).iter().filter_map(Value::as_str).map(str::to_owned).collect();
    Cors {
        origins: list("/allowOrigins"),
        methods: list("/allowMethods"),
        headers: list("/allowHeaders"),
        exposed: list("/exposeHeaders"),
        credentials: cors.get("allowCredentials").and_then(Value::as_bool).unwrap_or_default(),
        max_age: cors.get("maxAge").and_then(Value::as_u64).unwrap_or(MAX_AGE),
    }
}

fn retry(retry: &Value) -> Retry {
    Retry {
        codes: items(retry, "/codes").iter().filter_map(|code| code.as_u64()?.try_into().ok()).collect(),
        attempts: retry.get("attempts").and_then(Value::as_u64).unwrap_or(1),
        backoff: duration(text(retry, "/backoff")).unwrap_or(BACKOFF),
    }
}

fn path_change(of: &Value) -> Option<PathChange> {
    match text(of, "/path/type") {
        "ReplaceFullPath" => Some(PathChange::Full(text(of, "/path/replaceFullPath").into())),
        "ReplacePrefixMatch" => Some(PathChange::Prefix(text(of, "/path/replacePrefixMatch").into())),
        _ => None,
    }
}

/// Returns the fraction of requests to mirror, per million. The default is all.
fn share(mirror: &Value) -> u32 {
    let number = |pointer: &str| mirror.pointer(pointer).and_then(Value::as_u64);
    let share = match (number("/percent"), number("/fraction/numerator")) {
        (Some(percent), _) => percent.saturating_mul(MILLION / 100),
        (_, Some(part)) => part.saturating_mul(MILLION) / number("/fraction/denominator").unwrap_or(100).max(1),
        _ => MILLION,
    };
    u32::try_from(share.min(MILLION)).unwrap_or_default()
}

/// Parses a Gateway API duration (GEP-2257), such as `1h10m30s` or `500ms`, into milliseconds. Zero means no limit.
fn duration(text: &str) -> Option<u64> {
    let (mut total, mut rest) = (0_u64, text);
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
    (total > 0).then_some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_gateway_api_durations() {
        for (text, expect) in
            [("", None), ("0s", None), ("500ms", Some(500)), ("1h2m3s", Some(3_723_000)), ("1x", None), ("5", None)]
        {
            assert_eq!(duration(text), expect, "{text}");
        }
    }
}
