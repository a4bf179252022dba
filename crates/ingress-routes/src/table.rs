//! The routing table built from all sources. Lookup is by port, host, and then path, method, headers and query
//! parameters. See <https://gateway-api.sigs.k8s.io/reference/spec/#httprouterule>.
//!
//! The most specific match wins, in the Gateway API's order: host, exact path, longer prefix, method, headers,
//! parameters. Ties go to the older object, then to the first by name. Ingress regular expressions rank among prefixes
//! by their length, as in ingress-nginx.
//!
//! A request that matches no rule of its own host falls back to wider patterns, unless they belong to another
//! namespace. A Gateway with dedicated addresses has its own table ([`Table::at`]).

mod matcher;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use http::{HeaderMap, Method};
use matcher::Matcher;

use crate::claims::{Claimant, Ledger};
use crate::host;
use crate::options::{Canary, ClientCa};
use crate::path::canonical;
use crate::regex::budget::{self, RegexCache};
use crate::regex::{OutOfSteps, Steps};
use crate::settings::ProxySettings;
use crate::source::{Dedicated, Filter, LEVEL, Listener, Match, Name, Protocol, Route, Rule, RuleObject, Source};

/// A compiled routing table.
#[derive(Debug, Default)]
pub struct Table {
    ports: BTreeMap<u16, PortTable>,
    /// The tables of Gateways with dedicated addresses.
    gateways: HashMap<Name, Table>,
    /// The Gateway that owns each address and port.
    addresses: HashMap<(IpAddr, u16), Name>,
    /// The owners of hosts. Empty in a Gateway's own table.
    claims: Ledger,
    /// The cluster-wide settings.
    pub settings: ProxySettings,
}

/// What the rules of one source are compiled with.
struct Compilation<'a> {
    object: Arc<RuleObject>,
    /// All canaries, by namespace, host and path.
    canaries: &'a HashMap<(&'a str, &'a str, &'a str), Arc<Canary>>,
    cache: &'a mut RegexCache,
}

#[derive(Debug, Default)]
struct PortTable {
    protocols: BTreeSet<Protocol>,
    /// The host patterns of the port's listeners.
    listeners: BTreeSet<String>,
    /// Certificate Secrets by host pattern.
    certificates: HashMap<String, Vec<(Name, Option<Claimant>)>>,
    hosts: HashMap<String, Vec<Entry>>,
    /// TLS passthrough entries by host pattern.
    streams: HashMap<String, Vec<Entry>>,
    /// The entries of Ingresses that require client certificates, by host pattern.
    client_cas: HashMap<String, Vec<Entry>>,
}

/// One match of one rule.
#[derive(Debug)]
struct Entry {
    matcher: Arc<Matcher>,
    scope: Arc<Scope>,
    rule: Arc<Rule>,
}

/// Excludes a route's entries from some of the hosts that their pattern matches.
#[derive(Debug)]
struct Scope {
    except: Vec<String>,
    claimant: Option<Claimant>,
}

/// The parts of a request that rules match on.
#[derive(Clone, Copy, Debug)]
pub struct RouteRequest<'a> {
    /// The port that it arrived on.
    pub port: u16,
    /// The host, from [`host::of_authority`].
    pub host: &'a str,
    /// The raw path.
    pub path: &'a str,
    /// The query string, without the question mark.
    pub query: &'a str,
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
    /// The [`canonical`] path after the matched prefix, or the whole path if the match was not a prefix.
    pub rest: String,
    /// The captures of the path's regular expression, starting with the whole match.
    pub captures: Vec<String>,
    /// The host pattern that matched.
    pub host: String,
    /// The object whose client certificate requirement applies, which can be another Ingress of the host.
    pub client_ca: Option<Arc<RuleObject>>,
}

impl RouteMatch {
    /// Returns the requirement for client certificates.
    #[must_use]
    pub fn client_ca(&self) -> Option<&ClientCa> {
        self.client_ca.as_ref()?.options.access.client_ca.as_ref()
    }
}

impl Table {
    /// Builds a table from sources and the names of their objects, which have the form `namespace/plural/name`.
    pub fn new<'a>(sources: impl IntoIterator<Item = (&'a str, &'a Source)>) -> Self {
        Self::with_cache(sources, &mut RegexCache::default())
    }

    /// Like [`Table::new`], but reuses the expressions that were compiled for the previous table.
    pub fn with_cache<'a>(sources: impl IntoIterator<Item = (&'a str, &'a Source)>, cache: &mut RegexCache) -> Self {
        let mut sources: Vec<_> = sources.into_iter().collect();
        sources.sort_by_key(|(name, source)| (source.created.as_str(), *name));
        let mut table = Self::default();
        cache.start();
        let mut canaries = HashMap::new();
        for (name, source) in &sources {
            let namespace = name.split('/').next().unwrap_or_default();
            for canary in &source.canaries {
                canaries.entry((namespace, &*canary.host, &*canary.path)).or_insert_with(|| Arc::new(canary.clone()));
            }
        }
        for (name, source) in &sources {
            let cx = &mut Compilation { object: Arc::new(object(name, source)), canaries: &canaries, cache };
            if source.needs <= LEVEL {
                table.add(source, cx);
            } else {
                let mut blocked = Source::clone(source);
                blocked.rules_mut().for_each(Rule::block);
                table.add(&blocked, cx);
            }
        }
        // A CA validates a host at whichever address it resolves to, so every Gateway needs the challenge routes.
        let challenges = sources.iter().flat_map(|(_, source)| &source.routes).filter(|route| is_challenge(route));
        let challenges: Vec<Route> = challenges.cloned().collect();
        for own in table.gateways.values_mut() {
            own.route(&challenges, &mut Compilation { object: Arc::default(), canaries: &canaries, cache });
            own.rank();
        }
        cache.finish();
        table.rank();
        table
    }

    fn add(&mut self, source: &Source, cx: &mut Compilation<'_>) {
        source.settings.iter().for_each(|settings| self.settings = settings.clone());
        source.claims.iter().for_each(|(claim, grant)| self.claims.insert(claim.clone(), grant.clone()));
        self.listen(&source.listeners);
        self.route(&source.routes, cx);
        source.dedicated.iter().for_each(|part| self.dedicate(part, cx));
    }

    fn rank(&mut self) {
        // The sort is stable, so the earlier source wins ties.
        let hosts = self.ports.values_mut().flat_map(|port| port.hosts.values_mut());
        hosts.for_each(|entries| entries.sort_by(|one, other| other.matcher.rank.cmp(&one.matcher.rank)));
    }

    fn dedicate(&mut self, part: &Dedicated, cx: &mut Compilation<'_>) {
        for (ip, listener) in part.addresses.iter().flat_map(|ip| part.listeners.iter().map(move |one| (ip, one))) {
            self.addresses.entry((*ip, listener.port)).or_insert_with(|| part.gateway.clone());
        }
        let own = self.gateways.entry(part.gateway.clone()).or_default();
        own.listen(&part.listeners);
        own.route(&part.routes, cx);
    }

    fn listen(&mut self, listeners: &[Listener]) {
        for listener in listeners {
            let port = self.ports.entry(listener.port).or_default();
            port.protocols.insert(listener.protocol);
            port.listeners.insert(listener.host.clone());
            if !listener.certificates.is_empty() {
                let known = port.certificates.entry(listener.host.clone()).or_default();
                known.extend(listener.certificates.iter().map(|secret| (secret.clone(), listener.claimant.clone())));
            }
        }
    }

    fn route(&mut self, routes: &[Route], cx: &mut Compilation<'_>) {
        for route in routes {
            let scope = Arc::new(Scope { except: route.except.clone(), claimant: route.claimant.clone() });
            for rule in &route.rules {
                let is_client_ca = rule.guarded && rule.matches.iter().any(|one| one.whole_host);
                let (rule, matchers) = compile(cx.link(route, rule.clone()), is_challenge(route), cx.cache);
                for (port, host) in route.ports.iter().flat_map(|port| route.hosts.iter().map(move |host| (port, host)))
                {
                    let port = self.ports.entry(*port).or_default();
                    let hosts = match (route.passthrough, is_client_ca) {
                        (true, _) => &mut port.streams,
                        (_, true) => &mut port.client_cas,
                        _ => &mut port.hosts,
                    };
                    let entries = hosts.entry(host.clone()).or_default();
                    entries.extend(matchers.iter().map(|matcher| Entry {
                        matcher: matcher.clone(),
                        scope: scope.clone(),
                        rule: rule.clone(),
                    }));
                }
            }
        }
    }

    /// Iterates over the ports to listen on and their protocols.
    pub fn ports(&self) -> impl Iterator<Item = (u16, &BTreeSet<Protocol>)> {
        let listening = self.ports.iter().filter(|(_, port)| !port.protocols.is_empty());
        listening.map(|(number, port)| (*number, &port.protocols))
    }

    /// Returns whether any Gateway has a dedicated address.
    #[must_use]
    pub fn has_addresses(&self) -> bool {
        !self.addresses.is_empty()
    }

    /// Returns the table for a port of a Gateway's dedicated address, or the shared table if `address` is `None`.
    #[must_use]
    pub fn at(&self, address: Option<IpAddr>, port: u16) -> Option<&Self> {
        address.map_or(Some(self), |address| self.gateways.get(self.addresses.get(&(address, port))?))
    }

    /// Whether a port uses TLS. Gateways that share it may disagree. Then TLS wins, except on port 80, so that one tenant's HTTP
    /// listener cannot make Mesh serve the HTTPS routes of others in clear text.
    #[must_use]
    pub fn is_secure(&self, port: u16) -> bool {
        let Some(PortTable { protocols, .. }) = self.ports.get(&port) else { return false };
        !protocols.contains(&Protocol::Http) || (port != crate::acme::HTTP && protocols.len() > 1)
    }

    /// Returns whether `host` belongs to a different listener than the SNI name `named` (RFC 9110, section 15.5.20).
    #[must_use]
    pub fn is_misdirected(&self, port: u16, named: &str, host: &str) -> bool {
        let Some(port) = self.ports.get(&port) else { return false };
        let listener = |host: &str| host::patterns(host).find(|pattern| port.listeners.contains(pattern));
        named != host && listener(host).is_some_and(|own| Some(own) != listener(named))
    }

    /// Returns the certificate Secrets for a host, best match first.
    pub fn certificates<'a>(&'a self, port: u16, host: &'a str) -> impl Iterator<Item = &'a Name> {
        let port = self.ports.get(&port);
        let all = host::patterns(host).filter_map(move |pattern| port?.certificates.get_key_value(&pattern));
        all.flat_map(move |(pattern, secrets)| {
            let applies = self.claims.applies(pattern, host);
            let own = secrets.iter().filter(move |(_, claimant)| applies(claimant.as_ref()));
            own.map(|(secret, _)| secret)
        })
    }

    /// Returns every Service that a rule refers to.
    pub fn services(&self) -> BTreeSet<Name> {
        let ports = self.gateways.values().chain([self]).flat_map(|table| table.ports.values());
        let entries = ports.flat_map(|port| port.hosts.values().chain(port.streams.values()).flatten());
        entries.flat_map(|entry| entry.rule.backends()).map(|backend| backend.service.clone()).collect()
    }

    /// Returns whether the TLS handshake for an SNI name must request a client certificate.
    #[must_use]
    pub fn wants_client_certificate(&self, port: u16, host: &str) -> bool {
        host::patterns(host).any(|pattern| self.client_ca(port, &pattern, host).is_some())
    }

    fn client_ca(&self, port: u16, pattern: &str, host: &str) -> Option<&Arc<RuleObject>> {
        let entries = self.ports.get(&port)?.client_cas.get(pattern)?;
        self.candidates(entries, pattern, host).next().map(|entry| &entry.rule.object)
    }

    /// Returns whether this port has TLS passthrough routes.
    #[must_use]
    pub fn has_passthrough(&self, port: u16) -> bool {
        self.ports.get(&port).is_some_and(|port| !port.streams.is_empty())
    }

    /// Returns whether this port terminates TLS.
    #[must_use]
    pub fn terminates(&self, port: u16) -> bool {
        self.ports.get(&port).is_some_and(|port| port.protocols.contains(&Protocol::Https))
    }

    /// Returns the TLS passthrough rule for an SNI name.
    #[must_use]
    pub fn stream(&self, port: u16, host: &str) -> Option<Arc<Rule>> {
        let streams = &self.ports.get(&port)?.streams;
        host::patterns(host).find_map(|pattern| {
            let entry = self.candidates(streams.get(&pattern)?, &pattern, host).next()?;
            Some(entry.rule.clone())
        })
    }

    /// Returns the rule for a request. The rule responds with 503 if regular expression matching exceeds its budget.
    #[must_use]
    pub fn find(&self, request: &RouteRequest<'_>) -> Option<RouteMatch> {
        let (hosts, path) = (&self.ports.get(&request.port)?.hosts, canonical(request.path));
        let mut steps = Steps::default();
        let (found, host) = host::patterns(request.host).find_map(|pattern| {
            let found = self.choose(hosts.get(&pattern)?, &pattern, request, &path, &mut steps).transpose()?;
            Some((found, pattern))
        })?;
        let Ok(entry) = found else {
            let mut rule = Rule::default();
            rule.block();
            return Some(RouteMatch { rule: rule.into(), ..RouteMatch::default() });
        };
        let (rest, captures) = entry.matcher.split(&path);
        let own = Some(&entry.rule.object).filter(|object| object.options.access.client_ca.is_some());
        // A CA that validates the host has no client certificate.
        let of_host = || self.client_ca(request.port, &host, request.host).filter(|_| !entry.matcher.is_challenge());
        let client_ca = own.or_else(of_host).cloned();
        Some(RouteMatch { rule: entry.rule.clone(), rest, captures, host, client_ca })
    }

    /// Selects the entry for a request among those of one host pattern.
    fn choose<'a>(
        &'a self,
        entries: &'a [Entry],
        pattern: &str,
        request: &RouteRequest<'_>,
        path: &str,
        steps: &mut Steps,
    ) -> Result<Option<&'a Entry>, OutOfSteps> {
        let mut chosen: Option<&Entry> = None;
        let candidates = || self.candidates(entries, pattern, request.host);
        for entry in candidates() {
            if entry.matcher.matches(request, path, steps)? {
                chosen = Some(entry);
                break;
            }
        }
        // By length alone, `/(.*)` would outrank an allowlist on `/v1`. It would also let `/ADMIN` past one on `/admin`.
        if let Some(regex) = chosen.and_then(|entry| entry.matcher.user_regex()) {
            for entry in candidates().filter(|entry| entry.rule.is_restricted()) {
                if entry.matcher.is_narrower_match(regex, request, path, steps)? {
                    return Ok(Some(entry));
                }
            }
        }
        Ok(chosen)
    }

    /// Returns the entries of a pattern that apply to `host`.
    fn candidates<'a, 'h>(
        &'a self,
        entries: &'a [Entry],
        pattern: &str,
        host: &'h str,
    ) -> impl Iterator<Item = &'a Entry> + use<'a, 'h> {
        let applies = self.claims.applies(pattern, host);
        entries.iter().filter(move |entry| {
            applies(entry.scope.claimant.as_ref())
                && !entry.scope.except.iter().any(|other| host::matches_pattern(other, host))
        })
    }
}

fn object(name: &str, source: &Source) -> RuleObject {
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    let ingress = name.strip_prefix("ingresses/");
    let options = source.options.clone().unwrap_or_default();
    RuleObject { name: Name::new(namespace, ingress.unwrap_or(name)), options, is_ingress: ingress.is_some() }
}

impl Compilation<'_> {
    /// Connects a rule to its object's options and its canary.
    fn link(&self, route: &Route, mut rule: Rule) -> Rule {
        // A blocked rule, a redirect to another host and an ACME responder have no backends, and need no options.
        if rule.backends.is_empty() && !rule.guarded {
            let RuleObject { name, is_ingress, .. } = &*self.object;
            rule.object = Arc::new(RuleObject { name: name.clone(), options: Arc::default(), is_ingress: *is_ingress });
            return rule;
        }
        if rule.guarded && !rule.filters.is_empty() {
            rule.filters.remove(0);
        }
        let key = (self.object.name.namespace.as_str(), route.hosts.first().map_or("", String::as_str), &*rule.path);
        rule.canary = self.canaries.get(&key).filter(|_| self.object.is_ingress).cloned();
        rule.object = self.object.clone();
        rule
    }
}

/// Compiles a rule's matches. The rule is blocked if one of its expressions cannot be compiled.
fn compile(mut rule: Rule, is_challenge: bool, cache: &mut RegexCache) -> (Arc<Rule>, Vec<Arc<Matcher>>) {
    let mut matchers = |rule: &Rule| -> Option<Vec<Arc<Matcher>>> {
        let all = [Match::default()];
        let matches = if rule.matches.is_empty() { &all[..] } else { &rule.matches[..] };
        matches.iter().map(|one| Matcher::new(one, is_challenge, cache).map(Arc::new)).collect()
    };
    let compiled = matchers(&rule).or_else(|| {
        budget::block(&mut rule);
        matchers(&rule)
    });
    (Arc::new(rule), compiled.unwrap_or_default())
}

fn is_challenge(route: &Route) -> bool {
    matches!(&route.rules[..], [rule] if matches!(rule.filters[..], [Filter::Challenge(_)]))
}

impl Rule {
    /// Selects a backend by weight. `random` returns a number below the total weight. Returns `None` if all weights are
    /// zero.
    pub fn choose(&self, random: impl FnOnce(u64) -> u64) -> Option<&crate::Backend> {
        let total: u64 = self.backends.iter().map(|backend| u64::from(backend.weight)).sum();
        let mut left = if total == 0 { return None } else { random(total) };
        self.backends.iter().find(|backend| {
            let weight = u64::from(backend.weight);
            let chosen = left < weight;
            left = left.saturating_sub(weight);
            chosen
        })
    }

    /// Iterates over all backends, including mirrors, the canary and the authentication server.
    pub fn backends(&self) -> impl Iterator<Item = &crate::Backend> {
        let filters = self.filters.iter().chain(self.backends.iter().flat_map(|backend| &backend.filters));
        let mirrors = filters.filter_map(|filter| match filter {
            Filter::Mirror(mirror) => Some(&mirror.backend),
            _ => None,
        });
        let auth = self.object.options.access.external.iter().flat_map(|auth| &auth.backend);
        self.backends.iter().chain(mirrors).chain(auth).chain(self.canary.iter().map(|canary| &canary.backend))
    }
}

#[cfg(test)]
pub(crate) mod tests;
