//! Translates an Ingress into a routing source. See <https://kubernetes.io/docs/concepts/services-networking/ingress/>.
//!
//! Where the specification leaves a choice, this follows ingress-nginx, for which most Ingresses are written. That
//! includes the redirect to HTTPS and the annotations.

mod annotations;
mod auth;
mod backends;
mod middlewares;
mod nginx;
mod snippet;

use std::collections::BTreeSet;
use std::sync::Arc;

use annotations::{Annotations, Behaviour};
pub use annotations::{Effect, Problem};
use api::kinds::ingress::CLASS_ANNOTATION;
use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;
pub use middlewares::GROUPS as MIDDLEWARE_GROUPS;

use crate::claims::Claimant;
use crate::options::{Canary, Options};
use crate::regex::budget;
use crate::settings::Settings;
use crate::source::{
    Backend, Filter, LEVEL, Listener, Match, Name, PathChange, PathMatch, Protocol, Redirect, Route, Rule, Source,
    ToHttps,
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
    /// What its author needs to know.
    pub report: Report,
}

/// The parts of an Ingress that are not served as written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The class that the Ingress had when it was read.
    pub class: String,
    /// Annotations that are not honoured.
    pub problems: Vec<Problem>,
    /// Why some of its paths respond with 503.
    pub invalid_paths: Option<String>,
    /// Why some of its backends cannot be used.
    pub invalid_backends: BTreeSet<String>,
}

impl Report {
    /// Returns the problem that has the widest effect.
    fn worst(&self) -> Option<&Problem> {
        self.problems.iter().rev().max_by_key(|problem| problem.effect)
    }

    /// Returns whether the Ingress is not served at all.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.worst().is_some_and(|problem| problem.effect != Effect::Ignored)
    }

    /// Returns event reasons and messages.
    #[must_use]
    pub fn messages(&self) -> Vec<(&'static str, String)> {
        let refused = self.worst().filter(|_| self.is_refused()).map(|Problem { annotation, why, effect, .. }| {
            let paths = if *effect == Effect::BlocksHosts { "all paths of its hosts" } else { "its paths" };
            ("Refused", format!("not served: annotation {annotation}: {why}; {paths} return 503"))
        });
        let ignored = self.problems.iter().filter(|problem| problem.effect == Effect::Ignored);
        let ignored =
            ignored.map(|one| ("AnnotationsIgnored", format!("annotation {} is ignored: {}", one.annotation, one.why)));
        let paths =
            self.invalid_paths.iter().map(|why| ("InvalidPath", format!("{why}; the affected paths return 503")));
        let backends = self.invalid_backends.iter().map(|why| ("InvalidBackend", why.clone()));
        refused.into_iter().chain(paths).chain(backends).chain(ignored).take(MAX_MESSAGES).collect()
    }
}

/// Maximum number of messages about one Ingress.
const MAX_MESSAGES: usize = 20;

/// Looks up an object by its storage key (see [`api::key`]).
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<Value>;

/// The objects and settings that an Ingress can depend on.
struct Environment<'a> {
    lookup: Lookup<'a>,
    settings: &'a Settings,
    /// The Ingress's namespace.
    namespace: &'a str,
}

impl Environment<'_> {
    fn get(&self, group: &str, plural: &str, name: &Name) -> Option<Value> {
        (self.lookup)(&api::key::object(group, plural, &name.namespace, &name.name))
    }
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

/// Translates an Ingress with the default settings, as if no other object existed.
#[must_use]
pub fn read(ingress: &Value) -> ParsedIngress {
    read_in(ingress, &Settings::default(), &|_| None)
}

/// Translates an Ingress that mesh serves. The result is valid until an object that was looked up changes.
#[must_use]
pub fn read_in(ingress: &Value, settings: &Settings, lookup: Lookup<'_>) -> ParsedIngress {
    let environment = Environment { lookup, settings, namespace: meta::namespace(ingress) };
    let (mut annotations, mut behaviour) = (Annotations::of(ingress), Behaviour::default());
    // Traefik redirects only if a middleware says so.
    behaviour.rule.to_https = if class(ingress) == "traefik" { ToHttps::Never } else { ToHttps::WithCertificate };
    nginx::read(&mut annotations, &mut behaviour, &environment);
    middlewares::read(&mut annotations, &mut behaviour, &environment);
    let problems = annotations.finish(&mut behaviour);
    let mut report = Report { class: class(ingress).to_owned(), problems, ..Report::default() };
    let mut routes = routes(ingress, &mut behaviour, &environment, &mut report);
    let created = text(ingress, "/metadata/creationTimestamp").to_owned();
    // A canary shares the paths of a primary Ingress and inherits its access control. Blocking the paths would only
    // take the primary down.
    if let Some(canary) = &behaviour.canary {
        report.problems.iter_mut().for_each(|problem| problem.effect = Effect::Ignored);
        let canaries = routes.iter().flat_map(|route| canaries(route, canary)).collect();
        return ParsedIngress { source: Source { needs: LEVEL, created, canaries, ..Source::default() }, report };
    }
    let claimant = Claimant { namespace: environment.namespace.to_owned(), ..Claimant::default() };
    let mut listeners = listeners(ingress, &claimant);
    let effect = report.worst().map_or(Effect::Ignored, |problem| problem.effect);
    if behaviour.passthrough && effect == Effect::Ignored {
        listeners.push(Listener { port: HTTPS, protocol: Protocol::Passthrough, ..Listener::default() });
        pass_through(&mut routes);
    }
    if behaviour.needs_guard || behaviour.options.access.is_restricted() {
        routes.iter_mut().flat_map(|route| &mut route.rules).for_each(Rule::guard);
    }
    add_redirects(&mut routes, &behaviour);
    if effect == Effect::BlocksHosts || behaviour.options.access.client_ca.is_some() {
        routes.push(whole_hosts(&routes, &listeners));
    }
    routes.iter_mut().for_each(|route| route.claimant = Some(claimant.clone()));
    let options =
        (effect == Effect::Ignored && behaviour.options != Options::default()).then(|| Arc::new(behaviour.options));
    let mut source = Source { needs: LEVEL, created, listeners, routes, options, ..Source::default() };
    if effect != Effect::Ignored {
        source.rules_mut().for_each(Rule::block);
    }
    let usage = budget::limit(source.rules_mut().collect());
    (source.regex_bytes, report.invalid_paths) = (usage.bytes, usage.error);
    source.claim_hosts();
    ParsedIngress { source, report }
}

fn routes(
    ingress: &Value,
    behaviour: &mut Behaviour,
    environment: &Environment<'_>,
    report: &mut Report,
) -> Vec<Route> {
    let (mut services, is_regex) = (backends::Services::new(environment), behaviour.regex);
    let mut rule = |matching: Match, path: &str, backend: &Value| {
        let backend = services.backend(backend, behaviour).unwrap_or_else(|why| {
            report.invalid_backends.insert(why);
            Backend { weight: 1, ..Backend::default() }
        });
        let to_https = if path.starts_with(CHALLENGES) { ToHttps::Never } else { behaviour.rule.to_https };
        Rule {
            matches: vec![matching],
            path: path.to_owned(),
            to_https,
            backends: vec![backend],
            ..behaviour.rule.clone()
        }
    };
    let default = ingress.pointer("/spec/defaultBackend").filter(|backend| backend.is_object());
    let default = default.map(|backend| rule(Match { path: PathMatch::Any, ..Match::default() }, "", backend));
    let route = |host: &str, rules: Vec<Rule>| Route {
        ports: PORTS.into(),
        hosts: vec![host.to_ascii_lowercase()],
        rules: rules.into_iter().chain(default.clone()).collect(),
        ..Route::default()
    };
    let mut routes = Vec::new();
    for of_host in items(ingress, "/spec/rules") {
        let rules = items(of_host, "/http/paths").iter().map(|one| {
            let path = text(one, "/path");
            rule(matching(path, text(one, "/pathType"), is_regex), path, &one["backend"])
        });
        routes.push(route(text(of_host, "/host"), rules.collect()));
    }
    if routes.is_empty() && default.is_some() {
        routes.push(route("", Vec::new()));
    }
    routes.iter_mut().take(1).for_each(|route| route.hosts.extend(behaviour.aliases.iter().cloned()));
    routes
}

fn canaries<'a>(route: &'a Route, canary: &'a Canary) -> impl Iterator<Item = Canary> + 'a {
    route.rules.iter().filter_map(|rule| {
        let (host, backend) = (route.hosts.first()?.clone(), rule.backends.first()?.clone());
        Some(Canary { host, path: rule.path.clone(), backend, ..canary.clone() })
    })
}

/// Sends each host's TLS connections to the backend of its shortest path, and redirects plain HTTP.
fn pass_through(routes: &mut Vec<Route>) {
    let streams = routes.iter().filter_map(|route| {
        let backends = route.rules.iter().min_by_key(|rule| rule.path.len())?.backends.clone();
        let (hosts, rules) = (route.hosts.clone(), vec![Rule { backends, ..Rule::default() }]);
        Some(Route { ports: vec![HTTPS], hosts, passthrough: true, rules, ..Route::default() })
    });
    let streams: Vec<Route> = streams.collect();
    for route in routes.iter_mut() {
        route.ports = vec![HTTP];
        let redirected = route.rules.iter_mut().filter(|rule| !rule.path.starts_with(CHALLENGES));
        redirected.for_each(|rule| rule.to_https = ToHttps::Always);
    }
    routes.extend(streams);
}

/// Adds the rules of `app-root` and `from-to-www-redirect`.
fn add_redirects(routes: &mut Vec<Route>, behaviour: &Behaviour) {
    let rule = |path, to| Rule {
        matches: vec![Match { path, ..Match::default() }],
        filters: vec![Filter::Redirect(to)],
        ..Rule::default()
    };
    let hosts: BTreeSet<String> = routes.iter().flat_map(|route| route.hosts.clone()).collect();
    if let Some(root) = &behaviour.app_root {
        let to = Redirect { path: Some(PathChange::Full(root.clone())), status: 302, ..Redirect::default() };
        let rules = vec![rule(PathMatch::Exact("/".into()), to)];
        routes.push(Route { ports: PORTS.into(), hosts: hosts.iter().cloned().collect(), rules, ..Route::default() });
    }
    for host in hosts.iter().filter(|host| behaviour.www_redirect && !host.is_empty() && !host.starts_with('*')) {
        let other = host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
        if !hosts.contains(&other) {
            let rules =
                vec![rule(PathMatch::Any, Redirect { host: Some(host.clone()), status: 308, ..Redirect::default() })];
            routes.push(Route { ports: PORTS.into(), hosts: vec![other], rules, ..Route::default() });
        }
    }
}

/// Returns a guarded rule that outranks every other path of the Ingress's hosts. A table reads it as the requirement for
/// client certificates, unless it is blocked.
fn whole_hosts(routes: &[Route], listeners: &[Listener]) -> Route {
    // nginx also applies such a setting to the hosts that only the TLS section names.
    let secured = listeners.iter().map(|listener| &listener.host).filter(|host| !host.is_empty());
    let hosts: BTreeSet<&String> = routes.iter().flat_map(|route| &route.hosts).chain(secured).collect();
    let mut all = Rule { matches: vec![Match { whole_host: true, ..Match::default() }], ..Rule::default() };
    all.guard();
    Route { ports: PORTS.into(), hosts: hosts.into_iter().cloned().collect(), rules: vec![all], ..Route::default() }
}

fn matching(written: &str, kind: &str, is_regex: bool) -> Match {
    let path = path(written, kind, is_regex);
    let location = match &path {
        // ingress-nginx appends a slash to a path of this type.
        PathMatch::Prefix(prefix) if kind == "Prefix" && !is_regex => format!("{}/", prefix.trim_end_matches('/')),
        PathMatch::Prefix(text) | PathMatch::Regex(text, _) => text.clone(),
        PathMatch::Exact(_) | PathMatch::Any => String::new(),
    };
    Match { path, location, ..Match::default() }
}

/// Parses a path. `/a/*` is treated as a prefix, as in other controllers.
fn path(path: &str, kind: &str, is_regex: bool) -> PathMatch {
    let is_expression = path.contains(['(', ')', '[', ']', '|', '*', '+', '?', '^', '$', '\\']);
    match kind {
        "Exact" => PathMatch::Exact(path.to_owned()),
        _ if is_regex && is_expression => PathMatch::Regex(path.to_owned(), true),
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

#[cfg(test)]
mod annotation_tests;
#[cfg(test)]
mod protection_tests;
#[cfg(test)]
mod tests;
