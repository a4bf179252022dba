//! All sources as one table: port, host, then path, method, headers and parameters. Main type: [`Table`].
//!
//! The more specific wins, as the Gateway API orders it: host, exact path, longer prefix, method, headers, parameters; of equals the older
//! object, then the first by name. A request that no rule of its own host wants goes to those of wider patterns.
//! A Gateway with addresses of its own has a table of its own ([`Table::at`]).
//! Spec: <https://gateway-api.sigs.k8s.io/reference/spec/#httprouterule>.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use http::{HeaderMap, Method};
use regex::{Regex, RegexBuilder};

use crate::host;
use crate::path::{after_prefix, canonical};
use crate::source::{
    Dedicated, Filter, LEVEL, Listener, Match, Name, PathMatch, Protocol, Route, Rule, Source, ValueMatch,
};

/// Largest expression once compiled, in bytes: users write them.
const REGEX_BYTES: usize = 256 << 10;

/// See the file's head.
#[derive(Debug, Default)]
pub struct Table {
    ports: BTreeMap<u16, PortTable>,
    /// Of Gateways with addresses of their own.
    gateways: HashMap<Name, Table>,
    /// Which of them has a port of an address.
    addresses: HashMap<(IpAddr, u16), Name>,
}

#[derive(Debug, Default)]
struct PortTable {
    protocols: BTreeSet<Protocol>,
    /// The patterns of hosts that its listeners are for.
    listeners: BTreeSet<String>,
    /// Secrets by the pattern of hosts that they are for.
    certificates: HashMap<String, Vec<Name>>,
    hosts: HashMap<String, Vec<Entry>>,
    /// For TLS that ends at the backend.
    streams: HashMap<String, Vec<Entry>>,
}

/// One match of one rule.
#[derive(Debug)]
struct Entry {
    tests: Tests,
    except: Arc<[String]>,
    rule: Arc<Rule>,
}

#[derive(Debug)]
struct Tests {
    path: PathTest,
    method: Option<Method>,
    headers: Vec<ValueTest>,
    query: Vec<ValueTest>,
}

#[derive(Debug)]
enum PathTest {
    Any,
    Exact(String),
    Prefix(String),
    Regex(Regex),
    /// An expression that cannot be read matches nothing.
    Never,
}

#[derive(Debug)]
struct ValueTest {
    name: String,
    value: String,
    regex: Option<Regex>,
}

/// A request, as rules see it.
#[derive(Clone, Copy, Debug)]
pub struct Asked<'a> {
    /// The port it came to.
    pub port: u16,
    /// Its host: [`host::of_authority`].
    pub host: &'a str,
    /// Its path, as written.
    pub path: &'a str,
    /// Its query, without the question mark.
    pub query: &'a str,
    /// Its method.
    pub method: &'a Method,
    /// Its headers.
    pub headers: &'a HeaderMap,
}

/// The rule that a request falls under.
#[derive(Clone, Debug)]
pub struct Found {
    /// It.
    pub rule: Arc<Rule>,
    /// What follows the prefix that matched, as [`canonical`] has it; the whole path where none did.
    pub rest: String,
    /// What the expression of the path caught, the whole first.
    pub captures: Vec<String>,
}

impl Table {
    /// Of all sources, by the name of their objects.
    pub fn new<'a>(sources: impl IntoIterator<Item = (&'a str, &'a Source)>) -> Self {
        let mut sources: Vec<_> = sources.into_iter().filter(|(_, source)| source.needs <= LEVEL).collect();
        sources.sort_by_key(|(name, source)| (source.created.as_str(), *name));
        let mut table = Self::default();
        for (_, source) in &sources {
            table.listen(&source.listeners);
            table.route(&source.routes);
            source.dedicated.iter().for_each(|part| table.dedicate(part));
        }
        // An authority asks wherever a host's name leads.
        let challenges = sources.iter().flat_map(|(_, source)| &source.routes).filter(|route| is_challenge(route));
        let challenges: Vec<Route> = challenges.cloned().collect();
        for own in table.gateways.values_mut() {
            own.route(&challenges);
            own.rank();
        }
        table.rank();
        table
    }

    fn rank(&mut self) {
        // Stable: of equals the first source stays first.
        let hosts = self.ports.values_mut().flat_map(|port| port.hosts.values_mut());
        hosts.for_each(|entries| entries.sort_by_key(|entry| Reverse(entry.tests.rank())));
    }

    fn dedicate(&mut self, part: &Dedicated) {
        for (ip, listener) in part.addresses.iter().flat_map(|ip| part.listeners.iter().map(move |one| (ip, one))) {
            self.addresses.entry((*ip, listener.port)).or_insert_with(|| part.gateway.clone());
        }
        let own = self.gateways.entry(part.gateway.clone()).or_default();
        own.listen(&part.listeners);
        own.route(&part.routes);
    }

    fn listen(&mut self, listeners: &[Listener]) {
        for listener in listeners {
            let port = self.ports.entry(listener.port).or_default();
            port.protocols.insert(listener.protocol);
            port.listeners.insert(listener.host.clone());
            if !listener.certificates.is_empty() {
                let known = port.certificates.entry(listener.host.clone()).or_default();
                known.extend(listener.certificates.iter().cloned());
            }
        }
    }

    fn route(&mut self, routes: &[Route]) {
        for route in routes {
            let except: Arc<[String]> = route.except.clone().into();
            for rule in &route.rules {
                let rule = Arc::new(rule.clone());
                let all = [Match::default()];
                let matches = if rule.matches.is_empty() { &all[..] } else { &rule.matches[..] };
                for (port, host) in route.ports.iter().flat_map(|port| route.hosts.iter().map(move |host| (port, host)))
                {
                    let port = self.ports.entry(*port).or_default();
                    let hosts = if route.passthrough { &mut port.streams } else { &mut port.hosts };
                    let entries = hosts.entry(host.clone()).or_default();
                    entries.extend(matches.iter().map(|one| Entry {
                        tests: Tests::new(one),
                        except: except.clone(),
                        rule: rule.clone(),
                    }));
                }
            }
        }
    }

    /// The ports to listen at, and how they are spoken to.
    pub fn ports(&self) -> impl Iterator<Item = (u16, &BTreeSet<Protocol>)> {
        let wanted = self.ports.iter().filter(|(_, port)| !port.protocols.is_empty());
        wanted.map(|(number, port)| (*number, &port.protocols))
    }

    /// Whether any Gateway is reached at an address of its own.
    #[must_use]
    pub fn has_addresses(&self) -> bool {
        !self.addresses.is_empty()
    }

    /// What is served at a port of a Gateway's own address, or of the nodes' where none is given.
    #[must_use]
    pub fn at(&self, address: Option<IpAddr>, port: u16) -> Option<&Self> {
        address.map_or(Some(self), |address| self.gateways.get(self.addresses.get(&(address, port))?))
    }

    /// Whether a port is spoken to by TLS.
    #[must_use]
    pub fn is_secure(&self, port: u16) -> bool {
        self.ports.get(&port).is_some_and(|port| !port.protocols.contains(&Protocol::Http))
    }

    /// Whether a host is another listener's than the one that the client named in its handshake (RFC 9110, section 15.5.20).
    #[must_use]
    pub fn is_misdirected(&self, port: u16, named: &str, host: &str) -> bool {
        let Some(port) = self.ports.get(&port) else { return false };
        let listener = |host: &str| host::patterns(host).find(|pattern| port.listeners.contains(pattern));
        named != host && listener(host).is_some_and(|own| Some(own) != listener(named))
    }

    /// The Secrets whose certificates are for this host, the best first.
    pub fn certificates<'a>(&'a self, port: u16, host: &'a str) -> impl Iterator<Item = &'a Name> {
        let port = self.ports.get(&port);
        host::patterns(host).filter_map(move |pattern| port?.certificates.get(&pattern)).flatten()
    }

    /// Every Service that a rule names.
    pub fn services(&self) -> BTreeSet<Name> {
        let ports = self.gateways.values().chain([self]).flat_map(|table| table.ports.values());
        let entries = ports.flat_map(|port| port.hosts.values().chain(port.streams.values()).flatten());
        entries.flat_map(|entry| entry.rule.backends()).map(|backend| backend.service.clone()).collect()
    }

    /// Whether TLS at this port may end at a backend.
    #[must_use]
    pub fn passes(&self, port: u16) -> bool {
        self.ports.get(&port).is_some_and(|port| !port.streams.is_empty())
    }

    /// Whether TLS at this port may end here.
    #[must_use]
    pub fn terminates(&self, port: u16) -> bool {
        self.ports.get(&port).is_some_and(|port| port.protocols.contains(&Protocol::Https))
    }

    /// The rule for TLS that a client wants with this host, where it ends at a backend.
    #[must_use]
    pub fn stream(&self, port: u16, host: &str) -> Option<Arc<Rule>> {
        open(&self.ports.get(&port)?.streams, host).next().map(|entry| entry.rule.clone())
    }

    /// The rule for a request.
    #[must_use]
    pub fn find(&self, asked: &Asked<'_>) -> Option<Found> {
        let port = self.ports.get(&asked.port)?;
        let path = canonical(asked.path);
        let entry = open(&port.hosts, asked.host).find(|entry| entry.tests.hold(asked, &path))?;
        let (rest, captures) = entry.tests.path.rest(&path);
        Some(Found { rule: entry.rule.clone(), rest, captures })
    }
}

fn is_challenge(route: &Route) -> bool {
    matches!(&route.rules[..], [rule] if matches!(rule.filters[..], [Filter::Challenge(_)]))
}

/// What there is for a host, the most specific first.
fn open<'a>(hosts: &'a HashMap<String, Vec<Entry>>, host: &'a str) -> impl Iterator<Item = &'a Entry> {
    let entries = host::patterns(host).filter_map(|pattern| hosts.get(&pattern)).flatten();
    entries.filter(move |entry| !entry.except.iter().any(|pattern| host::fits(pattern, host)))
}

impl Rule {
    /// A backend by weight, for a number that `random` draws below the sum of all weights; none where nobody has any.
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

    /// All that it may ask, copies included.
    pub fn backends(&self) -> impl Iterator<Item = &crate::Backend> {
        let filters = self.filters.iter().chain(self.backends.iter().flat_map(|backend| &backend.filters));
        let mirrors = filters.filter_map(|filter| match filter {
            Filter::Mirror(mirror) => Some(&mirror.backend),
            _ => None,
        });
        self.backends.iter().chain(mirrors)
    }
}

impl Tests {
    fn new(one: &Match) -> Self {
        let path = match &one.path {
            PathMatch::Any => PathTest::Any,
            PathMatch::Exact(path) => PathTest::Exact(canonical(path).into_owned()),
            PathMatch::Prefix(path) => PathTest::Prefix(canonical(path).into_owned()),
            PathMatch::Regex(text, any_case) => {
                expression(&format!("^(?:{text})"), *any_case).map_or(PathTest::Never, PathTest::Regex)
            }
        };
        let tests = |all: &[ValueMatch]| all.iter().map(ValueTest::new).collect();
        Self {
            path,
            method: one.method.parse().ok().filter(|_| !one.method.is_empty()),
            headers: tests(&one.headers),
            query: tests(&one.query),
        }
    }

    /// The larger the more specific.
    fn rank(&self) -> (u8, usize, bool, usize, usize) {
        let (kind, length) = match &self.path {
            PathTest::Exact(path) => (2, path.len()),
            PathTest::Regex(text) => (1, text.as_str().len()),
            PathTest::Prefix(path) => (0, path.trim_end_matches('/').len() + 1),
            PathTest::Any | PathTest::Never => (0, 0),
        };
        (kind, length, self.method.is_some(), self.headers.len(), self.query.len())
    }

    fn hold(&self, asked: &Asked<'_>, path: &str) -> bool {
        self.path.holds(path)
            && self.method.as_ref().is_none_or(|method| method == asked.method)
            && self.headers.iter().all(|test| test.header(asked.headers))
            && self.query.iter().all(|test| test.parameter(asked.query))
    }
}

impl PathTest {
    fn holds(&self, path: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exact(exact) => exact == path,
            Self::Prefix(prefix) => after_prefix(path, prefix).is_some(),
            Self::Regex(regex) => regex.is_match(path),
            Self::Never => false,
        }
    }

    fn rest(&self, path: &str) -> (String, Vec<String>) {
        match self {
            Self::Prefix(prefix) => (after_prefix(path, prefix).unwrap_or(path).to_owned(), Vec::new()),
            Self::Regex(regex) => {
                let caught = regex.captures(path);
                let groups = caught.iter().flat_map(|caught| caught.iter());
                let text = |group: Option<regex::Match<'_>>| group.map_or(String::new(), |one| one.as_str().to_owned());
                (path.to_owned(), groups.map(text).collect())
            }
            _ => (path.to_owned(), Vec::new()),
        }
    }
}

impl ValueTest {
    fn new(one: &ValueMatch) -> Self {
        // What cannot be read matches nothing.
        let regex =
            one.regex.then(|| expression(&format!("^(?:{})$", one.value), false).or_else(|| expression("$^x", false)));
        Self { name: one.name.clone(), value: one.value.clone(), regex: regex.flatten() }
    }

    fn fits(&self, value: &str) -> bool {
        self.regex.as_ref().map_or(self.value == value, |regex| regex.is_match(value))
    }

    /// Several fields of one name are one, joined by commas (RFC 9110, section 5.3).
    fn header(&self, headers: &HeaderMap) -> bool {
        let mut values = headers.get_all(self.name.as_str()).iter().filter_map(|value| value.to_str().ok());
        let Some(first) = values.next() else { return false };
        match values.next() {
            None => self.fits(first),
            Some(second) => self.fits(&[first, second].into_iter().chain(values).collect::<Vec<_>>().join(",")),
        }
    }

    /// The first parameter of that name counts.
    fn parameter(&self, query: &str) -> bool {
        let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let decoded = |text: &str| crate::path::decode(&text.replace('+', " "));
        let value = pairs.find(|(name, _)| *name == self.name || decoded(name) == self.name);
        value.is_some_and(|(_, value)| self.fits(&decoded(value)))
    }
}

fn expression(text: &str, any_case: bool) -> Option<Regex> {
    RegexBuilder::new(text).case_insensitive(any_case).size_limit(REGEX_BYTES).build().ok()
}

#[cfg(test)]
mod tests;
