//! Translates an Ingress into a routing source. See <https://kubernetes.io/docs/concepts/services-networking/ingress/>.
//!
//! One Ingress is translated at a time. The [`Dialect`] of its class decides how a [`crate::Table`] then orders its paths
//! among those of the host's other Ingresses.

mod annotations;
mod auth;
mod backends;
mod middlewares;
mod nginx;
mod routes;
mod routing;
mod secrets;
mod service_annotations;
mod snippet;
mod summary;
mod tls_options;
mod traefik_objects;
mod values;

use std::collections::BTreeSet;
use std::sync::Arc;

use annotations::{Annotations, Behaviour};
pub use annotations::{Effect, Problem};
use api::kinds::ingress::CLASS_ANNOTATION;
use api::meta;
use api_json::Value;
use api_views::Ingress;
use routes::RuleReader;
use routing::RoutingAnnotations;
pub use traefik_objects::GROUPS as MIDDLEWARE_GROUPS;

use crate::claims::Claimant;
use crate::options::Options;
use crate::regex::budget;
use crate::settings::Settings;
use crate::source::{Dialect, LEVEL, Listener, Name, Protocol, Route, Rule, Source};

/// The controller name of mesh's IngressClasses.
pub const CONTROLLER: &str = api::kinds::ingress_class::BUILT_IN_CONTROLLER;

/// The ports on which every Ingress is served.
pub const PORTS: [u16; 2] = [HTTP, HTTPS];

pub(crate) const HTTP: u16 = 80;
pub(crate) const HTTPS: u16 = 443;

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
    /// Whether it has a default backend that the controller of its class would not serve.
    pub ignores_default_backend: bool,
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
        let mut messages = Vec::new();
        if self.is_refused()
            && let Some(Problem { annotation, why, effect, .. }) = self.worst()
        {
            let paths = if *effect == Effect::BlocksHosts { "all paths of its hosts" } else { "its paths" };
            messages.push(("Refused", format!("not served: annotation {annotation}: {why}; {paths} return 503")));
        }

        if let Some(why) = &self.invalid_paths {
            messages.push(("InvalidPath", format!("{why}; the affected paths return 503")));
        }
        messages.extend(self.invalid_backends.iter().map(|why| ("InvalidBackend", why.clone())));
        if self.ignores_default_backend {
            let message = "as in Traefik, spec.defaultBackend is ignored if there are rules; to serve it, add a path /";
            messages.push(("DefaultBackendIgnored", message.to_owned()));
        }

        for Problem { annotation, why, .. } in self.problems.iter().filter(|problem| problem.effect == Effect::Ignored)
        {
            messages.push(("AnnotationsIgnored", format!("annotation {annotation} is ignored: {why}")));
        }

        messages.truncate(MAX_MESSAGES);
        messages
    }
}

/// Maximum number of messages about one Ingress.
const MAX_MESSAGES: usize = 20;

/// Looks up an object by its storage key (see [`api::key`]).
/// The key prefix of a namespace's NetworkPolicies, or of all TLSOptions, gives an array of them.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<Value>;

/// The objects and settings that an Ingress can depend on.
struct Environment<'a> {
    lookup: Lookup<'a>,
    settings: &'a Settings,
    /// The Ingress's namespace.
    namespace: &'a str,
    /// The dialect of the Ingress's class.
    dialect: Dialect,
    /// Whether a tenant chose the servers that the object names.
    is_restricted: bool,
}

impl Environment<'_> {
    fn get(&self, group: &str, plural: &str, name: &Name) -> Option<Value> {
        (self.lookup)(&api::key::object(group, plural, &name.namespace, &name.name))
    }
}

/// Returns an Ingress's class name, or an empty string if it has none.
#[must_use]
pub fn class(ingress: &Value) -> &str {
    match Ingress::of(ingress).spec().ingress_class_name() {
        "" => meta::annotation(ingress, CLASS_ANNOTATION).unwrap_or_default(),
        class => class,
    }
}

/// Returns the names of the TLS Secrets that an Ingress refers to in its own namespace.
pub fn secrets(ingress: &Value) -> impl Iterator<Item = &str> {
    Ingress::of(ingress).spec().tls().iter().map(|tls| tls.secret_name()).filter(|name| !name.is_empty())
}

/// Translates an Ingress with the default settings, as if no other object existed.
#[must_use]
pub fn read(ingress: &Value) -> ParsedIngress {
    read_in(ingress, &Settings::default(), &|_| None)
}

/// Translates an Ingress in the dialect that the name of its class implies.
#[must_use]
pub fn read_in(ingress: &Value, settings: &Settings, lookup: Lookup<'_>) -> ParsedIngress {
    read_as(ingress, settings.classes.dialect(ingress), settings, lookup)
}

/// Translates an Ingress that Mesh serves. The result is valid until an object that was looked up changes.
#[must_use]
pub fn read_as(ingress: &Value, dialect: Dialect, settings: &Settings, lookup: Lookup<'_>) -> ParsedIngress {
    let is_restricted = ::auth::exposure::is_restricted(ingress);
    let environment = Environment { lookup, settings, namespace: meta::namespace(ingress), dialect, is_restricted };
    let ingress = Ingress::of(ingress);

    let mut annotations = Annotations::of(ingress, dialect);
    let routing = RoutingAnnotations::read(&mut annotations, ingress, environment.dialect);
    let mut behaviour = Behaviour::default();
    behaviour.rule.to_https = routing.to_https;
    nginx::read(&mut annotations, &mut behaviour, &environment);
    middlewares::read(&mut annotations, &mut behaviour, &environment);
    let problems = annotations.finish(&mut behaviour);

    let mut report = Report { class: class(ingress.as_value()).to_owned(), problems, ..Report::default() };
    let services = backends::Services::new(&environment);
    let reader = RuleReader { annotations: &routing, services, behaviour: &mut behaviour, report: &mut report };
    let routes = reader.routes(ingress);
    report.problems.append(&mut behaviour.service_problems);

    let mut source = if let Some(canary) = &behaviour.canary {
        // A canary shares the paths of a primary Ingress and inherits its access control. Blocking the paths would only
        // take the primary down.
        report.problems.iter_mut().for_each(|problem| problem.effect = Effect::Ignored);
        Source { canaries: routes::canaries(&routes, canary), ..Source::default() }
    } else {
        let effect = report.worst().map_or(Effect::Ignored, |problem| problem.effect);
        primary_source(ingress, routes, &routing, behaviour, effect)
    };

    let usage = budget::limit(source.rules_mut().collect());
    report.invalid_paths = usage.error;
    source.regex_bytes = usage.bytes;
    source.needs = LEVEL;
    source.created = ingress.metadata().creation_timestamp().to_owned();
    source.claim_hosts();
    ParsedIngress { source, report }
}

/// Completes the routes of an Ingress that is not a canary. `effect` is that of its worst problem.
fn primary_source(
    ingress: &Ingress,
    mut routes: Vec<Route>,
    annotations: &RoutingAnnotations,
    behaviour: Behaviour,
    effect: Effect,
) -> Source {
    let claimant = Claimant { namespace: ingress.metadata().namespace().to_owned(), ..Claimant::default() };
    let mut listeners = routes::listeners(ingress, &claimant);
    let is_served = effect == Effect::Ignored;

    if behaviour.needs_guard || behaviour.options.is_restricted() {
        routes.iter_mut().flat_map(|route| &mut route.rules).for_each(Rule::guard);
    }
    // A data plane of release 0.2.0 protects a path only on the ports of its route. Newer ones read the entry points.
    if !is_served || behaviour.rule.is_restricted() || behaviour.options.is_restricted() {
        routes.iter_mut().for_each(|route| route.ports = PORTS.into());
    }

    routes::add_host_annotations(&mut routes, annotations);
    if behaviour.passthrough && is_served {
        listeners.push(Listener { port: HTTPS, protocol: Protocol::Passthrough, ..Listener::default() });
        routes::pass_through(&mut routes);
    }
    if effect == Effect::BlocksHosts || behaviour.options.access.client_ca.is_some() {
        routes.push(routes::whole_hosts(&routes, &listeners));
    }
    routes.iter_mut().for_each(|route| route.claimant = Some(claimant.clone()));

    let mut source = Source { listeners, routes, routing: Some(annotations.routing), ..Source::default() };
    if !is_served {
        source.rules_mut().for_each(Rule::block);
    } else if behaviour.options != Options::default() {
        source.options = Some(Arc::new(behaviour.options));
    }
    source
}

#[cfg(test)]
mod annotation_tests;
#[cfg(test)]
mod dialect_tests;
#[cfg(test)]
mod protection_tests;
#[cfg(test)]
mod tests;
