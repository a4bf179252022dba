//! The desired state of this node's policy table, updated incrementally. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::batch::Batch;
use super::chain::{self, Direction};
use super::objects::{ConnectionMatch, Member, Peer, PodRules, Ports};
use super::ref_counts::RefCounts;
use crate::services::frontend_state::Element;
use crate::services::{Family, NodeNetwork, ObjectKey};

/// The desired sets, chains and elements for network policies.
#[derive(Debug)]
pub struct Table {
    node_network: NodeNetwork,
    is_enabled: bool,
    pods: BTreeMap<ObjectKey, PodRules>,
    members: BTreeMap<ObjectKey, Member>,
    /// Types of sets, by name.
    sets: RefCounts<String, String>,
    /// Rules of chains, by name.
    chains: RefCounts<String, Vec<String>>,
    /// Element data by set and key. If an address has two verdicts, the `goto` to a chain wins.
    elements: RefCounts<(String, String), String>,
}

/// The kernel objects that one API object needs.
#[derive(Default)]
struct KernelObjects {
    sets: Vec<(String, String)>,
    chains: Vec<(String, Vec<String>)>,
    elements: Vec<Element>,
}

impl Table {
    /// Creates a table without policies.
    pub fn new(node_network: NodeNetwork) -> Self {
        Self {
            node_network,
            is_enabled: false,
            pods: BTreeMap::new(),
            members: BTreeMap::new(),
            sets: RefCounts::default(),
            chains: RefCounts::default(),
            elements: RefCounts::default(),
        }
    }

    /// Sets whether any policies exist. Without any, the kernel has no table.
    pub fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Sets the rules of a local pod, or removes them with `None`.
    pub fn set_rules(&mut self, key: ObjectKey, rules: Option<PodRules>) {
        let after = rules.as_ref().map(KernelObjects::of_rules);
        let before = match rules {
            Some(rules) => self.pods.insert(key, rules),
            None => self.pods.remove(&key),
        };
        self.replace(before.as_ref().map(KernelObjects::of_rules), after);
    }

    /// Sets a pod's set memberships, or removes them with `None`.
    pub fn set_member(&mut self, key: ObjectKey, member: Option<Member>) {
        let after = member.as_ref().map(KernelObjects::of_member);
        let before = match member {
            Some(member) => self.members.insert(key, member),
            None => self.members.remove(&key),
        };
        self.replace(before.as_ref().map(KernelObjects::of_member), after);
    }

    /// Moves one API object's references from its old kernel objects to its new ones.
    fn replace(&mut self, before: Option<KernelObjects>, after: Option<KernelObjects>) {
        let after = after.unwrap_or_default();
        for (name, kind) in after.sets {
            self.sets.add(name, kind);
        }
        for (name, rules) in after.chains {
            self.chains.add(name, rules);
        }
        for element in after.elements {
            self.elements.add((element.set, element.key), element.data);
        }

        let before = before.unwrap_or_default();
        for (name, kind) in &before.sets {
            self.sets.remove(name, kind);
        }
        for (name, rules) in &before.chains {
            self.chains.remove(name, rules);
        }
        for element in before.elements {
            self.elements.remove(&(element.set, element.key), &element.data);
        }
    }

    /// Returns the configuration that the static part is built from.
    pub fn node_network(&self) -> &NodeNetwork {
        &self.node_network
    }

    /// Returns the number of local pods that a policy selects.
    pub fn isolated(&self) -> usize {
        self.pods.values().filter(|rules| rules.is_isolated()).count()
    }

    /// Returns all changes since the last call.
    pub fn batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        for (name, _, after) in self.sets.changes() {
            match after {
                Some(kind) => drop(batch.sets.insert(name, kind)),
                None => drop(batch.gone_sets.insert(name)),
            }
        }

        for (name, _, after) in self.chains.changes() {
            match after {
                Some(rules) => drop(batch.chains.insert(name, rules)),
                None => drop(batch.gone_chains.insert(name)),
            }
        }

        for ((set, key), before, after) in self.elements.changes() {
            let element = |data| Element { set: set.clone(), key: key.clone(), data };
            batch.delete.extend(before.map(element));
            batch.add.extend(after.map(element));
        }
        batch
    }

    /// Returns the full desired state, as a batch for an empty table.
    pub(super) fn everything(&self) -> Batch {
        let element = |((set, key), data): (&(String, String), &String)| Element {
            set: set.clone(),
            key: key.clone(),
            data: data.clone(),
        };

        Batch {
            sets: self.sets.all().map(|(name, kind)| (name.clone(), kind.clone())).collect(),
            chains: self.chains.all().map(|(name, rules)| (name.clone(), rules.clone())).collect(),
            add: self.elements.all().map(element).collect(),
            ..Batch::default()
        }
    }
}

impl KernelObjects {
    /// Returns the sets, chains and elements that enforce one pod's rules.
    fn of_rules(rules: &PodRules) -> Self {
        let mut objects = Self::default();

        let tier_rules =
            [&rules.admin, &rules.baseline].into_iter().flat_map(|tier| tier.ingress.iter().chain(&tier.egress));
        let network_policies = [&rules.egress, &rules.ingress].into_iter().flatten();
        objects.sets.extend(sets_of(network_policies.flatten().chain(tier_rules.flat_map(|rule| &rule.connections))));

        for direction in [Direction::Egress, Direction::Ingress] {
            objects.add_chains(direction, rules);
        }

        // A pod may always reach itself.
        if rules.is_isolated() {
            let itself = |ip: &IpAddr| Element::new("selves", Family::of(ip), format!("{ip} . {ip}"), String::new());
            objects.elements.extend(rules.addresses.iter().map(itself));
        }
        objects
    }

    /// Adds the chains for `rules`, and the map elements that point to them from the pod's addresses.
    fn add_chains(&mut self, direction: Direction, rules: &PodRules) {
        let (verdict, chains) = chain::chains(direction, rules);
        self.chains.extend(chains.into_iter().map(|rules| (chain::name(direction, &rules), rules)));

        let element = |ip: &IpAddr| Element::new(direction.map(), Family::of(ip), ip.to_string(), verdict.clone());
        self.elements.extend(rules.addresses.iter().map(element));
    }

    /// Returns a pod's set elements. A member also references its sets, because the rules that use them may arrive
    /// later.
    fn of_member(member: &Member) -> Self {
        let mut objects = Self::default();
        for ip in &member.addresses {
            let family = Family::of(ip);
            let mut element = |(name, kind): (String, String), key: String| {
                objects.elements.push(Element { set: name.clone(), key, data: String::new() });
                objects.sets.push((name, kind));
            };

            member.sets.iter().for_each(|id| element(set_of_peers(family, id), ip.to_string()));
            for (id, protocol, number) in &member.ports {
                element(set_of_ports(family, id), format!("{ip} . {} . {number}", protocol.number()));
            }
        }
        objects
    }
}

fn address_type(family: Family) -> &'static str {
    match family {
        Family::V4 => "ipv4_addr",
        Family::V6 => "ipv6_addr",
    }
}

/// Returns the name and nft type of a set of peers.
fn set_of_peers(family: Family, id: &str) -> (String, String) {
    (chain::peers(family, id), address_type(family).to_owned())
}

/// Returns the name and nft type of a named port's set.
fn set_of_ports(family: Family, id: &str) -> (String, String) {
    (chain::ports(family, id), format!("{} . inet_proto . inet_service", address_type(family)))
}

/// Returns the distinct sets that the rules refer to.
fn sets_of<'a>(allowed: impl Iterator<Item = &'a ConnectionMatch>) -> BTreeSet<(String, String)> {
    let mut sets = BTreeSet::new();
    for (connection, family) in allowed.flat_map(|connection| Family::ALL.map(|family| (connection, family))) {
        if let Peer::Set(id) = &connection.peer {
            sets.insert(set_of_peers(family, id));
        }
        for ports in connection.ports.iter().flatten() {
            if let Ports::Named(id) = ports {
                sets.insert(set_of_ports(family, id));
            }
        }
    }
    sets
}
