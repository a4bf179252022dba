//! Translates an Ingress into a routing source. See <https://kubernetes.io/docs/concepts/services-networking/ingress/>.
//!
//! Where the specification leaves a choice, this follows ingress-nginx, for which most Ingresses are written. That
//! includes the redirect to HTTPS and the supported [`annotations`].

pub mod annotations;

use std::collections::BTreeSet;

use annotations::Annotations;
use api::kinds::ingress::CLASS_ANNOTATION;
use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;

use crate::claims::Claimant;
use crate::regex::budget;
use crate::source::{
    Backend, BackendProtocol, Filter, LEVEL, Listener, Match, Name, PathChange, PathMatch, Port, Protocol, Rewrite,
    Route, Rule, Source, ToHttps,
};

/// The controller name of mesh's IngressClasses.
pub const CONTROLLER: &str = api::kinds::ingress_class::BUILT_IN_CONTROLLER;

/// The ports on which every Ingress is served.
pub const PORTS: [u16; 2] = [HTTP, HTTPS];

const HTTP: u16 = 80;
const HTTPS: u16 = 443;

/// The path prefix of ACME HTTP-01 challenges (RFC 8555, section 8.3), which is never redirected to HTTPS.
pub(crate) const CHALLENGES: &str = "/.well-known/acme-challenge";

/// The result of translating an Ingress.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ParsedIngress {
    /// Its routes. If the Ingress is rejected, its paths respond with 503.
    pub source: Source,
    /// Why the Ingress is rejected.
    pub refused: Option<String>,
    /// Why some of its paths respond with 503.
    pub invalid_paths: Option<String>,
    /// Annotations that have no effect.
    pub ignored: Vec<String>,
}

/// Returns an Ingress's class name, or an empty string if it has none.
#[must_use]
pub fn class(ingress: &Value) -> &str {
    match text(ingress, "/spec/ingressClassName") {
        "" => meta::annotation(ingress, CLASS_ANNOTATION).unwrap_or_default(),
        class => class,
    }
}

/// Returns the names of the TLS Secrets that an Ingress refers to in its own namespace.
pub fn secrets(ingress: &Value) -> impl Iterator<Item = &str> {
    items(ingress, "/spec/tls").iter().map(|tls| text(tls, "/secretName")).filter(|name| !name.is_empty())
}

/// Translates an Ingress that mesh serves.
#[must_use]
pub fn read(ingress: &Value) -> ParsedIngress {
    let options = Annotations::read(ingress);
    // A canary shares the paths of a primary Ingress and inherits its access control. Blocking the paths would only
    // take the primary down.
    if options.canary {
        return ParsedIngress { refused: options.refused, ..ParsedIngress::default() };
    }
    let namespace = meta::namespace(ingress);
    let default = ingress.pointer("/spec/defaultBackend").filter(|backend| backend.is_object());
    let default =
        default.map(|backend| options.rule(Match { path: PathMatch::Any, ..Match::default() }, backend, namespace));
    let rules = items(ingress, "/spec/rules");
    let mut routes: Vec<Route> = rules.iter().map(|rule| route(rule, default.as_ref(), &options, namespace)).collect();
    if let (Some(default), true) = (default, rules.is_empty()) {
        routes.push(Route {
            ports: PORTS.into(),
            hosts: vec![String::new()],
            rules: vec![default],
            ..Route::default()
        });
    }
    let claimant = Claimant { namespace: namespace.to_owned(), ..Claimant::default() };
    let listeners = listeners(ingress, &claimant);
    if options.whole_host {
        // nginx also applies such a setting to the hosts that only the TLS section names.
        let secured = listeners.iter().filter(|one| !one.host.is_empty()).map(|one| vec![one.host.clone()]);
        routes.extend(secured.map(|hosts| Route { ports: PORTS.into(), hosts, ..Route::default() }));
        let all = Rule { matches: vec![Match { whole_host: true, ..Match::default() }], ..Rule::default() };
        routes.iter_mut().for_each(|route| route.rules = vec![all.clone()]);
    }
    routes.iter_mut().for_each(|route| route.claimant = Some(claimant.clone()));
    let created = text(ingress, "/metadata/creationTimestamp").to_owned();
    let mut source = Source { needs: LEVEL, created, listeners, routes, ..Source::default() };
    if options.refused.is_some() {
        source.rules_mut().for_each(Rule::block);
    }
    let usage = budget::limit(source.rules_mut().collect());
    source.regex_bytes = usage.bytes;
    source.claim_hosts();
    let refused = options.refused.map(|why| match options.whole_host {
        true => format!("{why}; all paths of its hosts answer 503"),
        false => format!("{why}; its paths answer 503"),
    });
    ParsedIngress { source, refused, invalid_paths: usage.error, ignored: options.ignored }
}

fn route(rule: &Value, default: Option<&Rule>, options: &Annotations, namespace: &str) -> Route {
    let host = text(rule, "/host").to_ascii_lowercase();
    let paths = items(rule, "/http/paths").iter();
    let rules = paths.map(|one| {
        let backend = one.get("backend").unwrap_or(&Value::Null);
        options.rule(matching(text(one, "/path"), text(one, "/pathType"), options), backend, namespace)
    });
    Route { ports: PORTS.into(), hosts: vec![host], rules: rules.chain(default.cloned()).collect(), ..Route::default() }
}

fn matching(written: &str, kind: &str, options: &Annotations) -> Match {
    let path = path(written, kind, options);
    let location = match &path {
        // ingress-nginx appends a slash to a path of this type.
        PathMatch::Prefix(prefix) if kind == "Prefix" && !options.regex => format!("{}/", prefix.trim_end_matches('/')),
        PathMatch::Prefix(text) | PathMatch::Regex(text, _) => text.clone(),
        PathMatch::Exact(_) | PathMatch::Any => String::new(),
    };
    Match { path, location, ..Match::default() }
}

/// Parses a path. `/a/*` is treated as a prefix, as in other controllers.
fn path(path: &str, kind: &str, options: &Annotations) -> PathMatch {
    let is_expression = path.contains(['(', ')', '[', ']', '|', '*', '+', '?', '^', '$', '\\']);
    match kind {
        "Exact" => PathMatch::Exact(path.to_owned()),
        _ if options.regex && is_expression => PathMatch::Regex(path.to_owned(), true),
        "Prefix" => PathMatch::Prefix(path.to_owned()),
        _ if path.is_empty() => PathMatch::Prefix("/".into()),
        _ => PathMatch::Prefix(
            path.strip_suffix("/*").map_or(path, |prefix| if prefix.is_empty() { "/" } else { prefix }).into(),
        ),
    }
}

/// Returns the HTTP and HTTPS listeners, plus one per TLS host with its certificate.
fn listeners(ingress: &Value, claimant: &Claimant) -> Vec<Listener> {
    let port = |port, protocol| Listener { port, protocol, ..Listener::default() };
    let mut all = vec![port(HTTP, Protocol::Http), port(HTTPS, Protocol::Https)];
    for tls in items(ingress, "/spec/tls").iter().filter(|tls| !text(tls, "/secretName").is_empty()) {
        let named: BTreeSet<&str> = items(tls, "/hosts").iter().filter_map(Value::as_str).collect();
        let ruled = || items(ingress, "/spec/rules").iter().map(|rule| text(rule, "/host")).collect();
        let hosts = if named.is_empty() { ruled() } else { named };
        let secret = Name::new(meta::namespace(ingress), text(tls, "/secretName"));
        all.extend(hosts.into_iter().map(|host| Listener {
            host: host.to_ascii_lowercase(),
            certificates: vec![secret.clone()],
            claimant: Some(claimant.clone()),
            ..port(HTTPS, Protocol::Https)
        }));
    }
    all
}

impl Annotations {
    fn rule(&self, matching: Match, backend: &Value, namespace: &str) -> Rule {
        let is_challenge = match &matching.path {
            PathMatch::Exact(path) | PathMatch::Prefix(path) => path.starts_with(CHALLENGES),
            _ => false,
        };
        let target = self.rewrite.iter().map(|target| PathChange::Captures(target.clone()));
        let path_change = target.map(|path| Rewrite { host: None, path: Some(path) });
        let host = self.host.iter().map(|host| Rewrite { host: Some(host.clone()), path: None });
        Rule {
            matches: vec![matching],
            clients: self.clients.clone(),
            refused_clients: self.denied_clients.clone(),
            to_https: if is_challenge { ToHttps::Never } else { self.to_https },
            filters: path_change.chain(host).map(Filter::Rewrite).collect(),
            backends: vec![service(backend, namespace, self.backend_protocol)],
            backend_timeout: self.backend_timeout,
            body_limit: self.body_limit,
            ..Rule::default()
        }
    }
}

/// Translates a backend. One that is not a Service gets an empty name, which makes the proxy respond with 500.
fn service(backend: &Value, namespace: &str, speaks: BackendProtocol) -> Backend {
    let number = backend.pointer("/service/port/number").and_then(Value::as_u64).and_then(|port| port.try_into().ok());
    let port = match text(backend, "/service/port/name") {
        "" => Port::Number(number.unwrap_or_default()),
        name => Port::Name(name.to_owned()),
    };
    Backend {
        service: Name::new(namespace, text(backend, "/service/name")),
        port,
        weight: 1,
        speaks,
        filters: Vec::new(),
    }
}

#[cfg(test)]
mod protection_tests;
#[cfg(test)]
mod tests;
