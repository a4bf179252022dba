//! Keeps a table up to date. A change to an object recompiles only the hosts that it names, and their aliases.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;

use super::members::HostIndex;
use super::object::{Entry, Object, ObjectId, Part, PortUse};
use super::virtual_host::VirtualHost;
use super::{OpenPort, Table};
use crate::claims::{Claim, Ledger};
use crate::host::PatternMap;
use crate::regex::budget::RegexCache;
use crate::settings::ProxySettings;
use crate::source::{Name, Source};

/// The sources of all objects, from which tables are built.
#[derive(Debug, Default)]
pub struct TableBuilder {
    objects: HashMap<Arc<str>, Object>,
    next_serial: u64,
    /// The shared table, whose key is `None`, and the dedicated ones.
    tables: BTreeMap<Option<Name>, TableState>,
    /// The dedicated tables that ask for each address and port. The oldest object's gets it.
    addresses: BTreeSet<AddressRequest>,
    challenges: Arc<HashMap<String, Entry>>,
    claims: Ledger,
    claim_counts: OrdMap<Claim, usize>,
    services: OrdMap<Name, usize>,
    settings: BTreeMap<ObjectId, ProxySettings>,
    regexes: RegexCache,
}

/// An object's request to serve a dedicated table at an address and port.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AddressRequest {
    address: (IpAddr, u16),
    object: ObjectId,
    table: Name,
}

#[derive(Debug, Default)]
struct TableState {
    index: HostIndex,
    hosts: PatternMap<Arc<VirtualHost>>,
    /// The patterns whose objects have changed since they were compiled.
    stale: BTreeSet<String>,
    ports: OrdMap<(u16, PortUse), usize>,
}

impl TableBuilder {
    /// Sets or removes the source of an object, whose name has the form `namespace/plural/name`.
    pub fn set(&mut self, name: &str, source: Option<Source>) {
        self.remove(name);
        if let Some(source) = source {
            self.add(name, source);
        }
    }

    /// Whether there are no sources.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    pub(super) fn add(&mut self, name: &str, source: Source) {
        let object = Object::compile(name, self.next_serial, source, &mut self.regexes);
        self.next_serial += 1;

        for (table, part) in &object.parts {
            self.tables.entry(table.clone()).or_default().add(&object.id, part);
        }
        for (claim, grant) in &object.claims {
            increment(&mut self.claim_counts, claim);
            self.claims.insert(claim.clone(), grant.clone());
        }
        for service in &object.services {
            increment(&mut self.services, service);
        }
        for (host, entry) in &object.challenges {
            Arc::make_mut(&mut self.challenges).insert(host.clone(), entry.clone());
        }

        self.addresses.extend(addresses(&object));
        self.settings.extend(object.settings.clone().map(|settings| (object.id.clone(), settings)));
        self.objects.insert(object.id.name.clone(), object);
    }

    fn remove(&mut self, name: &str) {
        let Some(object) = self.objects.remove(name) else { return };

        for (table, part) in &object.parts {
            self.tables.entry(table.clone()).or_default().remove(&object.id, part);
        }
        for (claim, _) in &object.claims {
            if decrement(&mut self.claim_counts, claim) == 0 {
                self.claims.remove(claim);
            }
        }
        for service in &object.services {
            decrement(&mut self.services, service);
        }
        if !object.challenges.is_empty() {
            Arc::make_mut(&mut self.challenges).retain(|_, entry| entry.scope.id != object.id);
        }

        for address in addresses(&object) {
            self.addresses.remove(&address);
        }
        self.settings.remove(&object.id);
    }

    /// Returns the table for the current sources.
    pub fn build(&mut self) -> Table {
        self.tables.retain(|_, state| !state.index.is_empty() || !state.ports.is_empty());
        for state in self.tables.values_mut() {
            state.compile_stale_hosts(&mut self.regexes);
        }
        self.regexes.release_unused();

        let shared = self.tables.get(&None).map(|state| self.table(state, false));
        let dedicated = self.tables.iter().filter_map(|(name, state)| {
            let name = name.as_ref()?;
            // An IngressClass has no namespace.
            Some((name.clone(), self.table(state, !name.namespace.is_empty())))
        });

        Table {
            dedicated: dedicated.collect(),
            // The last item for a key stays.
            addresses: self.addresses.iter().rev().map(|request| (request.address, request.table.clone())).collect(),
            services: self.services.clone(),
            settings: self.settings.values().next_back().cloned().unwrap_or_default(),
            ..shared.unwrap_or_default()
        }
    }

    /// Builds the table for one set of addresses. A Gateway with dedicated addresses gets no claims to hosts.
    fn table(&self, state: &TableState, is_gateway: bool) -> Table {
        let mut ports = BTreeMap::<u16, OpenPort>::new();
        for (number, usage) in state.ports.keys() {
            let port = ports.entry(*number).or_default();
            match usage {
                PortUse::Listener(protocol) => _ = port.protocols.insert(*protocol),
                PortUse::DefaultListener => port.has_default_listener = true,
                PortUse::Passthrough => port.has_passthrough = true,
            }
        }

        Table {
            ports,
            hosts: state.hosts.clone(),
            challenges: self.challenges.clone(),
            is_gateway,
            claims: if is_gateway { Ledger::default() } else { self.claims.clone() },
            ..Table::default()
        }
    }
}

impl TableState {
    fn add(&mut self, id: &ObjectId, part: &Part) {
        for (pattern, host) in &part.hosts {
            self.index.insert(pattern, id, host.clone());
            self.stale.insert(pattern.clone());
        }
        for port in &part.ports {
            increment(&mut self.ports, port);
        }
    }

    fn remove(&mut self, id: &ObjectId, part: &Part) {
        for pattern in part.hosts.keys() {
            self.index.remove(pattern, id);
            self.stale.insert(pattern.clone());
        }
        for port in &part.ports {
            decrement(&mut self.ports, port);
        }
    }

    fn compile_stale_hosts(&mut self, cache: &mut RegexCache) {
        let mut stale = std::mem::take(&mut self.stale);
        let dependents: Vec<String> = stale.iter().flat_map(|pattern| self.index.dependents(pattern)).collect();
        stale.extend(dependents);

        for pattern in stale {
            self.hosts.set(&pattern, VirtualHost::compile(&pattern, &self.index, cache).map(Arc::new));
        }
    }
}

fn addresses(object: &Object) -> Vec<AddressRequest> {
    let mut requests = Vec::new();
    for (table, part) in &object.parts {
        let Some(table) = table else { continue };
        for &address in &part.addresses {
            requests.push(AddressRequest { address, object: object.id.clone(), table: table.clone() });
        }
    }
    requests
}

fn increment<K: Clone + Ord>(counts: &mut OrdMap<K, usize>, key: &K) {
    *counts.entry(key.clone()).or_default() += 1;
}

/// Returns the remaining count, and removes the key if that is zero.
fn decrement<K: Clone + Ord>(counts: &mut OrdMap<K, usize>, key: &K) -> usize {
    let remaining = counts.remove(key).unwrap_or_default().saturating_sub(1);
    if remaining > 0 {
        counts.insert(key.clone(), remaining);
    }
    remaining
}
