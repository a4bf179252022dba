//! Compiles the rules of one Ingress, Gateway or route, and groups them by host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::matcher::Matcher;
use crate::claims::{Claim, Claimant, Grant};
use crate::ingress::{HTTP, HTTPS, PORTS};
use crate::options::Canary;
use crate::regex::budget::{self, RegexCache};
use crate::settings::ProxySettings;
use crate::solver;
use crate::source::{
    Dedicated, EntryPoints, Filter, LEVEL_MAX, Listener, Match, Name, PathMatcher, Protocol, Route, Routing, Rule,
    RuleKind, RuleObject, Source,
};

/// Orders objects by precedence: the oldest first, and then by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectId {
    pub(super) created: Arc<str>,
    pub(super) name: Arc<str>,
    /// Distinguishes sources that were added under one name.
    pub(super) serial: u64,
}

/// A compiled [`Source`].
#[derive(Debug)]
pub(super) struct Object {
    pub(super) id: ObjectId,
    /// Its part of the shared table, whose key is `None`, and of each dedicated table.
    pub(super) parts: BTreeMap<Option<Name>, Part>,
    pub(super) challenges: Vec<(String, Entry)>,
    pub(super) claims: Vec<(Claim, Grant)>,
    pub(super) services: BTreeSet<Name>,
    pub(super) settings: Option<ProxySettings>,
}

/// What an object contributes to one table.
#[derive(Debug, Default)]
pub(super) struct Part {
    pub(super) hosts: BTreeMap<String, Arc<HostPart>>,
    pub(super) ports: BTreeSet<(u16, PortUse)>,
    pub(super) addresses: BTreeSet<(IpAddr, u16)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PortUse {
    Listener(Protocol),
    DefaultListener,
    Passthrough,
}

/// What an object contributes to one host pattern.
#[derive(Clone, Debug, Default)]
pub(super) struct HostPart {
    pub(super) listeners: Vec<Listener>,
    pub(super) routes: Vec<Arc<CompiledRoute>>,
    pub(super) canaries: Vec<Arc<Canary>>,
    /// The other names that the object gives this host.
    pub(super) aliases: Vec<String>,
}

#[derive(Debug)]
pub(super) struct CompiledRoute {
    pub(super) purpose: Purpose,
    pub(super) routing: Option<Routing>,
    pub(super) scope: Arc<Scope>,
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Paths,
    /// Only ACME challenges. Such a route comes and goes, so it must not change how its host is routed.
    Solver,
    /// Redirects to the host with or without `www`.
    WwwRedirect,
    /// Makes its hosts other names of this one.
    AliasOf(String),
    /// Requires client certificates for the whole host, or blocks it.
    WholeHost,
    Passthrough,
}

/// One match of one rule.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) matcher: Arc<Matcher>,
    pub(super) scope: Arc<Scope>,
    pub(super) rule: Arc<Rule>,
    /// Caches [`Rule::is_restricted`].
    pub(super) is_restricted: bool,
}

/// What the entries of a route have in common.
#[derive(Debug)]
pub(super) struct Scope {
    ports: Vec<u16>,
    pub(super) except: Vec<String>,
    pub(super) claimant: Option<Claimant>,
    pub(super) id: ObjectId,
}

impl ObjectId {
    pub(super) fn namespace(&self) -> &str {
        self.name.split_once('/').map_or("", |(namespace, _)| namespace)
    }
}

impl Scope {
    pub(super) fn has_ingress_port(&self) -> bool {
        self.ports.iter().any(|port| PORTS.contains(port))
    }
}

impl Entry {
    /// Returns how lenient its object is about client certificates, if it asks for any.
    pub(super) fn certificate_leniency(&self) -> Option<u8> {
        self.rule.object.options.access.client_ca.as_ref().map(|ca| ca.leniency())
    }

    pub(super) fn has_port(&self, port: u16) -> bool {
        self.scope.ports.contains(&port)
    }

    /// Whether the port is one of its entry points. A rule for HTTPS has port 80 too, but only to redirect.
    pub(super) fn serves(&self, port: u16) -> bool {
        let requires_tls = matches!(self.routing().entry_points, EntryPoints::Https | EntryPoints::Neither);
        self.has_port(port) && !(port == HTTP && requires_tls)
    }

    pub(super) fn routing(&self) -> Routing {
        self.rule.object.routing.unwrap_or_default()
    }

    /// Returns `None` for a rule of the Gateway API, and for one that a voter of release 0.2.0 translated.
    pub(super) fn kind(&self) -> Option<RuleKind> {
        self.rule.declared.map(|declared| declared.kind)
    }

    /// Whether its author chose its precedence with annotations that have a meaning only in Traefik's order.
    pub(super) fn has_custom_order(&self) -> bool {
        let routing = self.routing();
        routing.priority.is_some() || routing.path_matcher == Some(PathMatcher::Regex)
    }

    /// Returns an entry in the same position that only applies one filter.
    pub(super) fn responding(&self, filter: Filter) -> Self {
        let rule = Rule {
            filters: vec![filter],
            path: self.rule.path.clone(),
            declared: self.rule.declared,
            object: without_options(&self.rule.object),
            ..Rule::default()
        };
        Self { is_restricted: rule.is_restricted(), rule: Arc::new(rule), ..self.clone() }
    }
}

impl Object {
    pub(super) fn compile(name: &str, serial: u64, mut source: Source, cache: &mut RegexCache) -> Self {
        if source.needs > LEVEL_MAX {
            source.rules_mut().for_each(Rule::block);
        }

        let owner = Arc::new(rule_object(name, &source));
        let mut object = Self {
            id: ObjectId { created: source.created.into(), name: name.into(), serial },
            parts: BTreeMap::new(),
            challenges: Vec::new(),
            claims: source.claims,
            services: BTreeSet::new(),
            settings: source.settings,
        };

        let Source { listeners, routes, canaries, .. } = source;
        object.add(None, Dedicated { listeners, routes, canaries, ..Dedicated::default() }, &owner, cache);
        for dedicated in source.dedicated {
            object.add(Some(dedicated.gateway.clone()), dedicated, &owner, cache);
        }
        object
    }

    /// Compiles listeners, canaries and routes into this object's part of a table. `None` is the table of the nodes'
    /// shared addresses.
    fn add(&mut self, table: Option<Name>, content: Dedicated, owner: &Arc<RuleObject>, cache: &mut RegexCache) {
        let part = self.parts.entry(table).or_default();
        for listener in content.listeners {
            part.addresses.extend(content.addresses.iter().map(|address| (*address, listener.port)));
            part.listen(listener);
        }

        for canary in content.canaries {
            self.services.insert(canary.backend.service.clone());
            part.host(&canary.host).canaries.push(Arc::new(canary));
        }

        for mut route in content.routes {
            let hosts = std::mem::take(&mut route.hosts);
            let route = Arc::new(CompiledRoute::new(route, &self.id, owner, cache));
            let backends = route.entries.iter().flat_map(|entry| entry.rule.backends());
            self.services.extend(backends.map(|backend| backend.service.clone()));

            // The route that answers ACME challenges is kept apart, because it is tried before all others.
            match &route.entries[..] {
                [entry] if matches!(entry.rule.filters[..], [Filter::Challenge(_)]) => {
                    self.challenges.extend(hosts.into_iter().map(|host| (host, entry.clone())));
                }
                _ => part.route(&hosts, &route),
            }
        }
    }
}

impl Part {
    fn host(&mut self, pattern: &str) -> &mut HostPart {
        Arc::make_mut(self.hosts.entry(pattern.to_owned()).or_default())
    }

    fn listen(&mut self, listener: Listener) {
        self.ports.insert((listener.port, PortUse::Listener(listener.protocol)));
        // Every Ingress has such a listener. As part of a host, it would make each change visit all Ingresses.
        if listener.host.is_empty() && listener.certificates.is_empty() {
            self.ports.insert((listener.port, PortUse::DefaultListener));
        } else {
            self.host(&listener.host).listeners.push(listener);
        }
    }

    /// Adds a route to each of its hosts, and records the ports or aliases that it needs.
    fn route(&mut self, hosts: &[String], route: &Arc<CompiledRoute>) {
        match &route.purpose {
            Purpose::Passthrough => {
                self.ports.extend(route.scope.ports.iter().map(|port| (*port, PortUse::Passthrough)))
            }
            Purpose::AliasOf(primary) => self.host(primary).aliases.extend_from_slice(hosts),
            _ => {}
        }
        for host in hosts {
            self.host(host).routes.push(route.clone());
        }
    }
}

impl CompiledRoute {
    fn new(route: Route, id: &ObjectId, owner: &Arc<RuleObject>, cache: &mut RegexCache) -> Self {
        let Route { mut ports, except, claimant, .. } = route;
        let is_whole_host = route.rules.iter().flat_map(|rule| &rule.matches).any(|conditions| conditions.whole_host);
        let has_https = owner.routing.is_none_or(|routing| routing.entry_points.has_https());
        ports.retain(|port| *port != HTTPS || has_https || is_whole_host);
        let scope = Arc::new(Scope { ports, except, claimant, id: id.clone() });

        let mut entries = Vec::new();
        for mut rule in route.rules {
            let matchers = compile_matches(&mut rule, cache);
            let rule = Arc::new(link(rule, owner));
            entries.extend(matchers.into_iter().map(|matcher| Entry {
                matcher: Arc::new(matcher),
                scope: scope.clone(),
                rule: rule.clone(),
                is_restricted: rule.is_restricted(),
            }));
        }

        let all_entries = |test: fn(&Entry) -> bool| !entries.is_empty() && entries.iter().all(test);
        let purpose = match route.alias_of {
            _ if route.passthrough => Purpose::Passthrough,
            Some(primary) => Purpose::AliasOf(primary),
            None if is_whole_host => Purpose::WholeHost,
            None if all_entries(|entry| entry.kind() == Some(RuleKind::WwwRedirect)) => Purpose::WwwRedirect,
            None if all_entries(|entry| entry.matcher.is_challenge()) => Purpose::Solver,
            None => Purpose::Paths,
        };
        Self { purpose, routing: owner.routing, scope, entries }
    }
}

/// Describes the object that a source's rules belong to. `name` has the form `NAMESPACE/PLURAL/NAME`.
fn rule_object(name: &str, source: &Source) -> RuleObject {
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    let ingress = name.strip_prefix("ingresses/");
    RuleObject {
        name: Name::new(namespace, ingress.unwrap_or(name)),
        options: source.options.clone().unwrap_or_default(),
        is_ingress: ingress.is_some(),
        routing: source.routing,
    }
}

fn without_options(object: &RuleObject) -> Arc<RuleObject> {
    Arc::new(RuleObject { name: object.name.clone(), options: Arc::default(), ..*object })
}

/// Connects a rule to its object's options, and removes the guard that stands in for them.
fn link(mut rule: Rule, owner: &Arc<RuleObject>) -> Rule {
    if rule.guarded && !rule.filters.is_empty() {
        rule.filters.remove(0);
    }

    if let Some(options) = solver::options(&rule, &owner.options) {
        rule.object = Arc::new(RuleObject { name: owner.name.clone(), options: Arc::new(options), ..**owner });
        return rule;
    }

    // A blocked rule, a redirect to another host and an ACME responder have no backends, and need no options.
    let needs_options = rule.guarded || !rule.backends.is_empty();
    rule.object = if needs_options { owner.clone() } else { without_options(owner) };
    rule
}

/// Compiles a rule's matches. Blocks the rule if one of its expressions cannot be compiled.
fn compile_matches(rule: &mut Rule, cache: &mut RegexCache) -> Vec<Matcher> {
    if rule.matches.is_empty() {
        rule.matches.push(Match::default());
    }

    let mut compile = |rule: &Rule| -> Option<Vec<Matcher>> {
        rule.matches.iter().map(|conditions| Matcher::new(conditions, cache)).collect()
    };
    compile(rule).unwrap_or_else(|| {
        budget::block(rule);
        compile(rule).unwrap_or_default()
    })
}
