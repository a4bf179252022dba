//! The routing table: the ports to listen on, and the compiled rules and certificates of each host (ADR 126).
//!
//! A [`TableBuilder`] compiles each object (`object`), and then all rules of a host together (`virtual_host`). They are
//! ordered three times: by the specifications (`matcher`), as in ingress-nginx (`nginx`) and as in Traefik (`traefik`).
//! `search` selects the rule for a request. A Gateway or class with dedicated addresses has its own table
//! ([`Table::at`]).

mod builder;
mod matcher;
mod members;
mod nginx;
mod object;
mod path_index;
mod search;
mod traefik;
mod virtual_host;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

pub use builder::TableBuilder;
use http::{HeaderMap, Method};
use imbl::OrdMap;
use object::Entry;
use virtual_host::VirtualHost;

use crate::claims::{Claimant, Ledger};
use crate::host::{self, PatternMap};
use crate::options::ClientCa;
use crate::settings::ProxySettings;
use crate::source::{Filter, Name, Protocol, Rule, RuleObject, Source, ToHttps};
use crate::target::Target;

/// A compiled routing table. It shares its unchanged hosts with the previous table.
#[derive(Debug, Default)]
pub struct Table {
    ports: BTreeMap<u16, OpenPort>,
    hosts: PatternMap<Arc<VirtualHost>>,
    /// The built-in ACME responder, by host. Every table has it, because a CA validates a host at whichever address it
    /// resolves to.
    challenges: Arc<HashMap<String, Entry>>,
    /// The tables of Gateways and classes with dedicated addresses.
    dedicated: HashMap<Name, Table>,
    /// The dedicated table of each address and port.
    addresses: HashMap<(IpAddr, u16), Name>,
    /// Whether this is the table of one Gateway.
    is_gateway: bool,
    /// The owners of hosts. Empty in a Gateway's own table.
    claims: Ledger,
    /// The number of objects that refer to each Service.
    services: OrdMap<Name, usize>,
    /// The cluster-wide settings.
    pub settings: ProxySettings,
}

#[derive(Debug, Default)]
struct OpenPort {
    protocols: BTreeSet<Protocol>,
    /// Whether one of its listeners is for all hosts.
    has_default_listener: bool,
    has_passthrough: bool,
}

/// The parts of a request that rules match on.
#[derive(Clone, Copy, Debug)]
pub struct RouteRequest<'a> {
    /// The port that it arrived on.
    pub port: u16,
    /// The host, path and query.
    pub target: &'a Target,
    /// The method.
    pub method: &'a Method,
    /// The headers.
    pub headers: &'a HeaderMap,
}

/// The result of routing a request.
#[derive(Clone, Debug, Default)]
pub struct RouteMatch {
    /// The matching rule.
    pub rule: Arc<Rule>,
    /// Other rules that protect the path. The request must pass their access checks too.
    pub guards: Vec<Arc<Rule>>,
    /// Whether plain HTTP is redirected, which can depend on the other Ingresses of the host.
    pub to_https: ToHttps,
    /// The decoded path after the matched prefix, or all of it if the match was not a prefix. Only set if a filter
    /// needs it.
    pub rest: Vec<u8>,
    /// The decoded captures of the path's regular expression, starting with the whole match. Only set if a filter
    /// needs them.
    pub captures: Vec<Vec<u8>>,
    /// The host pattern that matched.
    pub host: Arc<str>,
    /// The object whose client certificate requirement applies, which can be another Ingress of the host.
    pub client_ca: Option<Arc<RuleObject>>,
}

impl RouteMatch {
    /// Returns the requirement for client certificates.
    #[must_use]
    pub fn client_ca(&self) -> Option<&ClientCa> {
        self.client_ca.as_ref()?.options.access.client_ca.as_ref()
    }

    /// Returns the match with which to run the checks of one of [`Self::guards`].
    #[must_use]
    pub fn with_rule(&self, guard: &Arc<Rule>) -> Self {
        let client_ca = guard.object.options.access.client_ca.as_ref().map(|_| guard.object.clone());
        Self { rule: guard.clone(), guards: Vec::new(), client_ca, ..self.clone() }
    }
}

impl Table {
    /// Builds a table from sources and the names of their objects, which have the form `namespace/plural/name`.
    pub fn new<'a>(sources: impl IntoIterator<Item = (&'a str, &'a Source)>) -> Self {
        let mut builder = TableBuilder::default();
        for (name, source) in sources {
            builder.add(name, source.clone());
        }
        builder.build()
    }

    /// Iterates over the ports to listen on and their protocols.
    pub fn ports(&self) -> impl Iterator<Item = (u16, &BTreeSet<Protocol>)> {
        let listening = self.ports.iter().filter(|(_, port)| !port.protocols.is_empty());
        listening.map(|(number, port)| (*number, &port.protocols))
    }

    /// Returns whether any Gateway or class has a dedicated address.
    #[must_use]
    pub fn has_addresses(&self) -> bool {
        !self.addresses.is_empty()
    }

    /// Returns the table for a port of a dedicated address, or the shared table if `address` is `None`.
    #[must_use]
    pub fn at(&self, address: Option<IpAddr>, port: u16) -> Option<&Self> {
        let Some(address) = address else { return Some(self) };
        let name = self.addresses.get(&(address, port))?;
        self.dedicated.get(name)
    }

    /// Whether a port uses TLS. Gateways that share it may disagree. Then TLS wins, except on port 80, so that one
    /// tenant's HTTP listener cannot make Mesh serve the HTTPS routes of others in clear text.
    #[must_use]
    pub fn is_secure(&self, port: u16) -> bool {
        let Some(OpenPort { protocols, .. }) = self.ports.get(&port) else { return false };
        !protocols.contains(&Protocol::Http) || (port != crate::acme::HTTP && protocols.len() > 1)
    }

    /// Returns whether `host` belongs to a different listener of a Gateway than the SNI name `named` (RFC 9110, section
    /// 15.5.20). On shared addresses any connection may serve any host.
    #[must_use]
    pub fn is_misdirected(&self, port: u16, named: &str, host: &str) -> bool {
        if !self.is_gateway || named == host {
            return false;
        }

        let has_default_listener = self.ports.get(&port).is_some_and(|port| port.has_default_listener);
        let default = has_default_listener.then_some("");
        let listener_pattern = |name| {
            let listening = self.hosts.matching(name).find(|host| host.listeners(port).next().is_some());
            listening.map(|host| &*host.pattern).or(default)
        };
        listener_pattern(host).is_some_and(|pattern| Some(pattern) != listener_pattern(named))
    }

    /// Returns the certificate Secrets for a host, best match first.
    pub fn certificates<'a>(&'a self, port: u16, name: &'a str) -> impl Iterator<Item = &'a Name> {
        self.hosts.matching(name).flat_map(move |host| {
            let may_serve = self.may_serve(host, name);
            let listeners = host.listeners(port).filter(move |listener| may_serve(listener.claimant.as_ref()));
            listeners.flat_map(|listener| &listener.certificates)
        })
    }

    /// Iterates in order over the Services that rules refer to.
    pub fn services(&self) -> impl Iterator<Item = &Name> {
        self.services.keys()
    }

    /// Returns whether the TLS handshake for an SNI name must request a client certificate.
    #[must_use]
    pub fn wants_client_certificate(&self, port: u16, name: &str) -> bool {
        self.hosts.matching(name).any(|host| {
            self.first(host, &host.client_cas, port, name).is_some()
                || (host.has_listener_cas && self.rules(host, port, name).any(|rule| rule.client_ca.is_some()))
        })
    }

    /// Returns the CA that all rules for an SNI name require, so that the handshake can reject other clients.
    #[must_use]
    pub fn required_client_ca(&self, port: u16, name: &str) -> Option<Arc<ClientCa>> {
        let host = self.hosts.matching(name).find(|host| self.rules(host, port, name).next().is_some())?;
        let mut cas = self.rules(host, port, name).map(|rule| rule.client_ca.as_ref());

        let first = cas.next()??;
        (!first.optional && cas.all(|other| other == Some(first))).then(|| first.clone())
    }

    /// Iterates over a host's rules that apply to a port and name.
    fn rules<'a>(&'a self, host: &'a VirtualHost, port: u16, name: &'a str) -> impl Iterator<Item = &'a Rule> {
        let applies = self.applies(host, name);
        host.entries.iter().filter(move |entry| entry.has_port(port) && applies(entry)).map(|entry| &*entry.rule)
    }

    /// Returns whether this port has TLS passthrough routes.
    #[must_use]
    pub fn has_passthrough(&self, port: u16) -> bool {
        self.ports.get(&port).is_some_and(|port| port.has_passthrough)
    }

    /// Returns whether this port terminates TLS.
    #[must_use]
    pub fn terminates(&self, port: u16) -> bool {
        self.ports.get(&port).is_some_and(|port| port.protocols.contains(&Protocol::Https))
    }

    /// Returns the TLS passthrough rule for an SNI name.
    #[must_use]
    pub fn stream(&self, port: u16, name: &str) -> Option<Arc<Rule>> {
        let entry = self.hosts.matching(name).find_map(|host| self.first(host, &host.streams, port, name))?;
        Some(entry.rule.clone())
    }

    /// Returns the rule for a request. If regular expressions cannot decide it, the rule responds with an error.
    #[must_use]
    pub fn find(&self, request: &RouteRequest<'_>) -> Option<RouteMatch> {
        search::find(self, request).unwrap_or_else(|undecided| {
            let rule = Rule { filters: vec![Filter::Respond(undecided.status())], ..Rule::default() };
            Some(RouteMatch { rule: rule.into(), ..RouteMatch::default() })
        })
    }

    /// Returns the first of a host's entries that applies to a port and name.
    fn first<'a>(&self, host: &VirtualHost, entries: &'a [Entry], port: u16, name: &str) -> Option<&'a Entry> {
        if entries.is_empty() {
            return None;
        }
        let applies = self.applies(host, name);
        entries.iter().find(|entry| entry.has_port(port) && applies(entry))
    }

    /// Returns a test of whether an entry of `host` applies to one of the names that its pattern matches.
    fn applies<'a>(&'a self, host: &VirtualHost, name: &'a str) -> impl Fn(&Entry) -> bool + use<'a> {
        let may_serve = self.may_serve(host, name);
        move |entry| {
            may_serve(entry.scope.claimant.as_ref())
                && !entry.scope.except.iter().any(|pattern| host::matches_pattern(pattern, name))
        }
    }

    fn may_serve<'a>(&'a self, host: &VirtualHost, name: &'a str) -> impl Fn(Option<&Claimant>) -> bool + use<'a> {
        // Only a wider pattern can reach into another namespace's host.
        let test = (*host.pattern != *name).then(|| self.claims.applies(&host.pattern, name));
        move |claimant| test.as_ref().is_none_or(|test| test(claimant))
    }
}

impl Rule {
    /// Selects a backend by weight. `random` returns a number below the total weight. Returns `None` if all weights are
    /// zero.
    pub fn choose(&self, random: impl FnOnce(u64) -> u64) -> Option<&crate::Backend> {
        let total: u64 = self.backends.iter().map(|backend| u64::from(backend.weight)).sum();
        if total == 0 {
            return None;
        }

        let mut remaining = random(total);
        for backend in &self.backends {
            let weight = u64::from(backend.weight);
            if remaining < weight {
                return Some(backend);
            }
            remaining -= weight;
        }
        None
    }

    /// Iterates over all backends, including mirrors, the canary and the authentication server.
    pub fn backends(&self) -> impl Iterator<Item = &crate::Backend> {
        let filters = self.filters.iter().chain(self.backends.iter().flat_map(|backend| &backend.filters));
        let mirrors = filters.filter_map(|filter| match filter {
            Filter::Mirror(mirror) => Some(&mirror.backend),
            _ => None,
        });
        let auth = self.object.options.backends();
        self.backends.iter().chain(mirrors).chain(auth).chain(self.canary.iter().map(|canary| &canary.backend))
    }
}

#[cfg(test)]
pub(crate) mod tests;
