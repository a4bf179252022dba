//! The cluster's DNS records, built incrementally from Services and EndpointSlices. Follows version 1.1.0 of
//! <https://github.com/kubernetes/dns/blob/master/docs/specification.md>.
//!
//! The zone does no I/O and is independent of the wire format. An update costs time proportional to the changed object,
//! and a query proportional to its answer. It also has the nodes' names. Other names and addresses are left to the
//! server to forward.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use api_json::Value;

use crate::Custom;

mod answer;
mod nodes;
mod read;
mod service;
#[cfg(test)]
mod tests;

pub use answer::{Answer, Data, Kind, Record};
use nodes::Nodes;
use read::{Service, Slice};

/// The TTL of all cluster records in seconds. Matches the CoreDNS default.
pub const TTL: u32 = 5;

/// A change to an object.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// The object's kind.
    pub kind: Object,
    /// The object's namespace.
    pub namespace: &'a str,
    /// The object's name.
    pub name: &'a str,
    /// The new object, or `None` if it was deleted.
    pub object: Option<&'a Value>,
}

/// The kinds that records are built from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Object {
    /// `v1` Service.
    Service,
    /// `discovery.k8s.io/v1` EndpointSlice.
    EndpointSlice,
}

/// All DNS names of a cluster.
#[derive(Clone, Debug)]
pub struct Zone {
    /// The labels of the cluster domain, in lower case, from left to right.
    domain: Vec<String>,
    /// Services by namespace and name.
    services: HashMap<String, HashMap<String, Entry>>,
    /// Maps a slice's namespace and name to its Service.
    owners: HashMap<(String, String), String>,
    /// The names of each address, sorted, for reverse lookups.
    reverse: HashMap<IpAddr, Vec<Pointer>>,
    nodes: Nodes,
    /// Incremented with every change.
    serial: u32,
    /// The administrator's additions, which the server consults first.
    pub(crate) custom: Option<Custom>,
}

/// A Service and its slices. Either may arrive first.
#[derive(Clone, Debug, Default)]
struct Entry {
    service: Option<Service>,
    slices: BTreeMap<String, Slice>,
}

/// One name of an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pointer {
    source: Source,
    /// Relative to `svc.<domain>`.
    name: String,
}

/// The origin of a [`Pointer`]. A reverse lookup returns only the names of the first source that has any, because most
/// clients take one name, and members of a StatefulSet identify each other by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    ClusterIp,
    HeadlessEndpoint,
    Endpoint,
}

impl Zone {
    /// Creates a zone without Services.
    #[must_use]
    pub fn new(domain: &str) -> Self {
        let labels = domain.trim_matches('.').split('.').map(str::to_ascii_lowercase);
        Self {
            domain: labels.filter(|label| !label.is_empty()).collect(),
            services: HashMap::new(),
            owners: HashMap::new(),
            reverse: HashMap::new(),
            nodes: Nodes::default(),
            serial: 1,
            custom: None,
        }
    }

    /// Returns the cluster domain, without a trailing dot.
    #[must_use]
    pub fn domain(&self) -> String {
        self.domain.join(".")
    }

    /// Returns the serial number of the SOA record.
    pub(crate) fn serial(&self) -> u32 {
        self.serial
    }

    /// Returns the number of Services.
    #[must_use]
    pub fn services(&self) -> usize {
        self.services.values().map(HashMap::len).sum()
    }

    /// Replaces the nodes' names and addresses.
    pub fn set_nodes(&mut self, nodes: BTreeMap<String, Vec<IpAddr>>) {
        self.nodes = Nodes::new(nodes);
    }

    /// Applies a change. It is idempotent except for the serial number.
    pub fn apply(&mut self, change: Change<'_>) {
        self.serial = self.serial.wrapping_add(1);

        match change.kind {
            Object::Service => {
                let service = change.object.map(Service::read);
                self.edit(change.namespace, change.name, |entry| entry.service = service);
            }
            Object::EndpointSlice => self.apply_slice(change),
        }
    }

    /// Sets or removes an EndpointSlice. Also handles a slice that moves to another Service.
    fn apply_slice(&mut self, change: Change<'_>) {
        let key = (change.namespace.to_owned(), change.name.to_owned());
        let owner = change.object.and_then(read::service_of);

        if let Some(former) = self.owners.remove(&key).filter(|former| Some(former.as_str()) != owner) {
            self.edit(change.namespace, &former, |entry| _ = entry.slices.remove(change.name));
        }

        if let Some((object, owner)) = change.object.zip(owner) {
            let slice = Slice::read(object);
            self.edit(change.namespace, owner, |entry| _ = entry.slices.insert(change.name.to_owned(), slice));
            self.owners.insert(key, owner.to_owned());
        }
    }

    /// Modifies an entry and updates its reverse records. Removes the entry if it is empty.
    fn edit(&mut self, namespace: &str, name: &str, change: impl FnOnce(&mut Entry)) {
        let of_namespace = self.services.entry(namespace.to_owned()).or_default();
        let entry = of_namespace.entry(name.to_owned()).or_default();

        let before = entry.pointers(namespace, name);
        change(entry);
        let after = entry.pointers(namespace, name);

        // Empty entries are removed, because a namespace's name exists only while it has an entry.
        if entry.service.is_none() && entry.slices.is_empty() {
            of_namespace.remove(name);
        }
        if of_namespace.is_empty() {
            self.services.remove(namespace);
        }

        self.update_reverse(&before, &after);
    }

    /// Updates the index for reverse lookups from an entry's old and new pointers.
    fn update_reverse(&mut self, before: &BTreeSet<(IpAddr, Pointer)>, after: &BTreeSet<(IpAddr, Pointer)>) {
        for (ip, pointer) in before.difference(after) {
            if let Some(pointers) = self.reverse.get_mut(ip) {
                pointers.retain(|other| other != pointer);
                if pointers.is_empty() {
                    self.reverse.remove(ip);
                }
            }
        }

        for (ip, pointer) in after.difference(before) {
            // Most addresses have one name, and every node stores all of them.
            let pointers = self.reverse.entry(*ip).or_insert_with(|| Vec::with_capacity(1));
            pointers.insert(pointers.partition_point(|other| other < pointer), pointer.clone());
        }
    }
}

impl Entry {
    /// Returns the entry's addresses and their names.
    fn pointers(&self, namespace: &str, name: &str) -> BTreeSet<(IpAddr, Pointer)> {
        let mut pointers = BTreeSet::new();
        let Some(service) = self.service.as_ref().filter(|service| service.external.is_none()) else { return pointers };

        for ip in &service.addresses {
            pointers.insert((*ip, Pointer { source: Source::ClusterIp, name: format!("{name}.{namespace}") }));
        }

        let source = if service.headless { Source::HeadlessEndpoint } else { Source::Endpoint };
        for endpoint in self.slices.values().flat_map(|slice| &slice.endpoints) {
            for ip in &endpoint.addresses {
                let name = format!("{}.{name}.{namespace}", endpoint.hostname(*ip));
                pointers.insert((*ip, Pointer { source, name }));
            }
        }
        pointers
    }
}

/// Formats an address with dashes, as in the names of pods and of endpoints without a hostname.
fn dashed(ip: IpAddr) -> String {
    let label = ip.to_string().replace(['.', ':'], "-");

    // A host name must not end with a dash.
    if label.ends_with('-') { label + "0" } else { label }
}

/// The inverse of [`dashed`]. Also accepts the long form of IPv6.
fn undashed(label: &str) -> Option<IpAddr> {
    let four = label.replace('-', ".").parse::<Ipv4Addr>().map(IpAddr::V4);
    four.or_else(|_| label.replace('-', ":").parse::<Ipv6Addr>().map(IpAddr::V6)).ok()
}
