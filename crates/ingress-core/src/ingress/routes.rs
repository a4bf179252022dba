//! Builds the routes and listeners of one Ingress.
//!
//! The routes are complete without other Ingresses, because data planes of release 0.2.0 serve them as they are. Newer
//! ones read [`Declared`] and [`Route::alias_of`] to compile a whole host.

use std::collections::BTreeSet;

use api_json::Value;
use api_views::{HTTPIngressPath, Ingress, IngressBackend};

use super::annotations::Behaviour;
use super::backends::Services;
use super::routing::RoutingAnnotations;
use super::{CHALLENGES, HTTP, HTTPS, PORTS, Report};
use crate::claims::Claimant;
use crate::options::Canary;
use crate::source::{
    Backend, Declared, Dialect, Filter, Listener, Match, Name, PathChange, PathMatch, PathMatcher, Protocol, Redirect,
    Rewrite, Route, Rule, RuleKind, ToHttps,
};
use crate::{regex, solver};

/// Translates `spec.rules` and `spec.defaultBackend`.
pub(super) struct RuleReader<'a> {
    pub(super) annotations: &'a RoutingAnnotations,
    pub(super) services: Services<'a>,
    pub(super) behaviour: &'a mut Behaviour,
    pub(super) report: &'a mut Report,
}

impl RuleReader<'_> {
    /// Returns one route for each item of `spec.rules`.
    pub(super) fn routes(mut self, ingress: &Ingress) -> Vec<Route> {
        let spec = ingress.spec();
        let default = spec.default_backend_opt();
        if spec.rules().is_empty() {
            let Some(backend) = default else { return Vec::new() };
            let catch_all = self.default_rule(RuleKind::CatchAll, backend);
            return vec![route(self.annotations, "", vec![catch_all])];
        }

        let is_traefik = self.annotations.routing.dialect == Dialect::Traefik;
        self.report.ignores_default_backend = is_traefik && default.is_some();
        let default = match default {
            Some(backend) if !is_traefik => Some(self.default_rule(RuleKind::DefaultBackend, backend)),
            _ => None,
        };

        let mut routes = Vec::new();
        for of_host in spec.rules() {
            let rules = of_host.http().paths().iter().map(|path| self.path_rule(path)).chain(default.clone()).collect();
            routes.push(route(self.annotations, of_host.host(), rules));
        }
        routes
    }

    /// Builds a rule that sends any path to `spec.defaultBackend`.
    fn default_rule(&mut self, kind: RuleKind, backend: &IngressBackend) -> Rule {
        let mut rule = self.rule(Match { path: PathMatch::Any, ..Match::default() }, kind.into(), backend);

        // ingress-nginx serves a host's default backend as the path `/`, and never rewrites for the catch-all.
        if kind == RuleKind::DefaultBackend
            && let Some(target) = &self.annotations.rewrite_target
            && target != "/"
        {
            rule.filters.push(rewrite(target));
        }
        rule
    }

    fn path_rule(&mut self, item: &HTTPIngressPath) -> Rule {
        let annotations = self.annotations;
        let path = item.path();
        let kind = match item.path_type() {
            "Exact" => RuleKind::Exact,
            "Prefix" => RuleKind::Prefix,
            _ => RuleKind::ImplementationSpecific,
        };

        // ingress-nginx skips a rewrite whose target equals the location. An ordinary prefix gains a slash first.
        let location = if path.is_empty() { "/" } else { path };
        let gains_slash = kind != RuleKind::Exact && !annotations.use_regex && !location.ends_with('/');
        let target = annotations.rewrite_target.as_deref().filter(|target| *target != location || gains_slash);

        let declared = Declared { regex: annotations.use_regex || target.is_some(), ..kind.into() };
        let mut rule = self.rule(conditions(path, kind, annotations), declared, item.backend());
        rule.path = path.to_owned();
        rule.filters.extend(target.map(rewrite));
        if path.starts_with(CHALLENGES) {
            rule.to_https = ToHttps::Never;
        }
        rule
    }

    /// Builds a rule for one backend. An invalid backend is reported, and replaced by one without a Service.
    fn rule(&mut self, conditions: Match, declared: Declared, backend: &IngressBackend) -> Rule {
        let backend = self.services.backend(backend, self.behaviour).unwrap_or_else(|error| {
            self.report.invalid_backends.insert(error.to_string());
            Backend { weight: 1, ..Backend::default() }
        });
        Rule {
            matches: vec![conditions],
            declared: Some(declared),
            backends: vec![backend],
            ..self.behaviour.rule.clone()
        }
    }
}

fn route(annotations: &RoutingAnnotations, host: &str, rules: Vec<Rule>) -> Route {
    let ports = if annotations.routing.entry_points.has_https() { PORTS.into() } else { vec![HTTP] };
    Route { ports, hosts: vec![host.to_ascii_lowercase()], rules, ..Route::default() }
}

fn rewrite(target: &str) -> Filter {
    Filter::Rewrite(Rewrite { host: None, path: Some(PathChange::Captures(target.to_owned())) })
}

/// Returns what a path matches in Mesh's own dialect.
fn conditions(written: &str, kind: RuleKind, annotations: &RoutingAnnotations) -> Match {
    let is_regex = annotations.has_expressions();
    let path = match (kind, annotations.routing.path_matcher) {
        _ if written.is_empty() => PathMatch::default(),
        (RuleKind::Exact, _) | (RuleKind::ImplementationSpecific, Some(PathMatcher::Exact)) => {
            PathMatch::Exact(written.to_owned())
        }
        // cert-manager writes this type before version 1.18. Only an exact path outranks Mesh's own responder.
        (RuleKind::ImplementationSpecific, _) if solver::is_token_path(written) => PathMatch::Exact(written.to_owned()),
        (RuleKind::ImplementationSpecific, Some(PathMatcher::Regex)) => {
            PathMatch::Regex(regex::anywhere(written), false)
        }
        _ if is_regex && !regex::is_plain(written) => PathMatch::Regex(written.to_owned(), true),
        (RuleKind::Prefix, _) => PathMatch::Prefix(written.to_owned()),
        // Cloud load balancers write a prefix as `/a/*`.
        _ if written == "/*" => PathMatch::default(),
        _ => PathMatch::Prefix(written.strip_suffix("/*").unwrap_or(written).to_owned()),
    };

    // This is the text of the `location` that nginx would have for the path. Its length ranks the rule.
    let location = match &path {
        PathMatch::Prefix(prefix) if kind == RuleKind::Prefix && !is_regex => {
            format!("{}/", prefix.trim_end_matches('/'))
        }
        PathMatch::Prefix(prefix) => prefix.clone(),
        PathMatch::Regex(..) => written.to_owned(),
        PathMatch::Exact(_) | PathMatch::Any => String::new(),
    };
    Match { path, location, ..Match::default() }
}

/// Returns a canary for each rule.
pub(super) fn canaries(routes: &[Route], template: &Canary) -> Vec<Canary> {
    let rules = routes.iter().flat_map(|route| route.rules.iter().map(move |rule| (route, rule)));
    let canaries = rules.filter_map(|(route, rule)| {
        Some(Canary {
            host: route.hosts.first()?.clone(),
            path: rule.path.clone(),
            backend: rule.backends.first()?.clone(),
            ..template.clone()
        })
    });
    canaries.collect()
}

/// Adds what `app-root`, `server-alias` and `from-to-www-redirect` ask for.
pub(super) fn add_host_annotations(routes: &mut Vec<Route>, annotations: &RoutingAnnotations) {
    if let Some(root) = &annotations.app_root {
        let to = Redirect { path: Some(PathChange::Full(root.clone())), status: 302, ..Redirect::default() };
        let rule = redirect(RuleKind::AppRoot, PathMatch::Exact("/".into()), to);
        routes.iter_mut().for_each(|route| route.rules.push(rule.clone()));
    }

    routes.extend(alias_routes(routes, annotations));
    if annotations.www_redirect {
        routes.extend(www_routes(routes, annotations));
    }
}

fn redirect(kind: RuleKind, path: PathMatch, to: Redirect) -> Rule {
    Rule {
        matches: vec![Match { path, ..Match::default() }],
        filters: vec![Filter::Redirect(to)],
        declared: Some(kind.into()),
        ..Rule::default()
    }
}

/// Returns the routes that serve the annotation `server-alias`, one for each host that the aliases may stand for.
fn alias_routes(routes: &[Route], annotations: &RoutingAnnotations) -> Vec<Route> {
    let Some(first) = routes.first() else { return Vec::new() };
    if annotations.aliases.is_empty() {
        return Vec::new();
    }

    // ingress-nginx offers the aliases to every host of the Ingress, and Mesh's dialect to the first.
    let offered = if annotations.routing.dialect == Dialect::Nginx { routes } else { &routes[..1] };
    let primaries: BTreeSet<&String> = offered.iter().flat_map(|route| &route.hosts).collect();
    let aliases = primaries.into_iter().take(MAX_ALIASED_HOSTS).map(|primary| Route {
        ports: first.ports.clone(),
        hosts: annotations.aliases.clone(),
        alias_of: Some(primary.clone()),
        rules: if first.hosts.contains(primary) { first.rules.clone() } else { Vec::new() },
        ..Route::default()
    });
    aliases.collect()
}

/// Maximum hosts of one Ingress that compete for its aliases. Each has a copy of the list, and the first usually wins.
const MAX_ALIASED_HOSTS: usize = 16;

/// Returns routes that redirect from `www.a.test` to `a.test` or the reverse, if only one of the two is served.
fn www_routes(routes: &[Route], annotations: &RoutingAnnotations) -> Vec<Route> {
    // In ingress-nginx, an alias neither gets a redirect nor prevents one.
    let is_considered = |route: &&Route| route.alias_of.is_none() || annotations.routing.dialect != Dialect::Nginx;
    let hosts: BTreeSet<&String> = routes.iter().filter(is_considered).flat_map(|route| &route.hosts).collect();

    let mut redirects = Vec::new();
    for host in hosts.iter().filter(|host| !host.is_empty() && !host.starts_with('*')) {
        let other = host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
        if !hosts.contains(&other) {
            let to = Redirect { host: Some(host.to_string()), status: 308, ..Redirect::default() };
            redirects.push(route(annotations, &other, vec![redirect(RuleKind::WwwRedirect, PathMatch::Any, to)]));
        }
    }
    redirects
}

/// Sends each host's TLS connections to the backend of its shortest path, and redirects plain HTTP.
pub(super) fn pass_through(routes: &mut Vec<Route>) {
    let mut streams = Vec::new();
    for route in routes.iter_mut() {
        let forwarding = route.rules.iter().filter(|rule| !rule.backends.is_empty());
        let Some(shortest) = forwarding.min_by_key(|rule| rule.path.len()) else { continue };
        streams.push(Route {
            ports: vec![HTTPS],
            hosts: route.hosts.clone(),
            passthrough: true,
            rules: vec![Rule { backends: shortest.backends.clone(), ..Rule::default() }],
            ..Route::default()
        });

        route.ports = vec![HTTP];
        for rule in route.rules.iter_mut().filter(|rule| !rule.path.starts_with(CHALLENGES)) {
            rule.to_https = ToHttps::Always;
        }
    }
    routes.extend(streams);
}

/// Returns a guarded rule that outranks every other path of the Ingress's hosts. A table reads it as the requirement for
/// client certificates, unless it is blocked.
pub(super) fn whole_hosts(routes: &[Route], listeners: &[Listener]) -> Route {
    // nginx also applies such a setting to the hosts that only the TLS section names.
    let secured = listeners.iter().map(|listener| &listener.host).filter(|host| !host.is_empty());
    let is_www_redirect = |rule: &Rule| rule.declared == Some(RuleKind::WwwRedirect.into());
    let served = routes.iter().filter(|route| !route.rules.iter().any(is_www_redirect));
    let hosts: BTreeSet<&String> = served.flat_map(|route| &route.hosts).chain(secured).collect();

    let mut rule = Rule { matches: vec![Match { whole_host: true, ..Match::default() }], ..Rule::default() };
    rule.guard();
    Route { ports: PORTS.into(), hosts: hosts.into_iter().cloned().collect(), rules: vec![rule], ..Route::default() }
}

/// Returns the HTTP and HTTPS listeners, plus one per TLS host with its certificate.
pub(super) fn listeners(ingress: &Ingress, claimant: &Claimant) -> Vec<Listener> {
    let port = |port, protocol| Listener { port, protocol, ..Listener::default() };
    let mut listeners = vec![port(HTTP, Protocol::Http), port(HTTPS, Protocol::Https)];

    for tls in ingress.spec().tls().iter().filter(|tls| !tls.secret_name().is_empty()) {
        let mut hosts: BTreeSet<&str> = tls.hosts().iter().filter_map(Value::as_str).collect();
        if hosts.is_empty() {
            hosts.extend(ingress.spec().rules().iter().map(|rule| rule.host()));
        }

        listeners.extend(hosts.into_iter().map(|host| Listener {
            host: host.to_ascii_lowercase(),
            certificates: vec![Name::new(ingress.metadata().namespace(), tls.secret_name())],
            claimant: Some(claimant.clone()),
            ..port(HTTPS, Protocol::Https)
        }));
    }
    listeners
}
