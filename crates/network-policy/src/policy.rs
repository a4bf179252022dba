//! Parses NetworkPolicies. Anything that the API would have rejected allows no traffic.

use std::collections::BTreeSet;
use std::fmt;

use api::kinds::read::{items, text};
use api::selector::Labels;
use api_json::Value;
use ipnet::IpNet;

use super::pod::Pod;
use super::rule::{ConnectionMatch, Peer, Ports, Protocol};

/// A parsed NetworkPolicy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The pods that it isolates in its namespace.
    pub(crate) pods: Labels,
    /// The ingress rules, or `None` if the policy does not cover ingress.
    pub(crate) ingress: Option<Vec<Rule>>,
    /// The egress rules, or `None` if the policy does not cover egress.
    pub(crate) egress: Option<Vec<Rule>>,
}

/// A rule that matches any of its peers on any of its ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) peers: Vec<PeerSelector>,
    /// `None` matches all ports.
    pub(crate) ports: Option<Vec<Port>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerSelector {
    Any,
    Pods(Set),
    Block { cidr: IpNet, except: Vec<IpNet> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    Numbers(Ports),
    Named(Protocol, String),
}

/// A set of pods or named ports that rules refer to. Its ID is derived from its `Display` output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Set {
    /// Selected pods in one namespace.
    Within(String, Labels),
    /// Selected pods in selected namespaces.
    Among(Labels, Labels),
    /// The pod ports with this name.
    Port(Protocol, String),
}

impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Within(namespace, pods) => write!(f, "{namespace}/{pods}"),
            Self::Among(namespaces, pods) => write!(f, "({namespaces})/{pods}"),
            Self::Port(protocol, name) => write!(f, "{protocol:?}:{name}"),
        }
    }
}

impl Policy {
    /// Parses a policy in `namespace`.
    pub fn read(namespace: &str, policy: &Value) -> Self {
        let types = items(policy, "/spec/policyTypes");
        let rules = |direction: &str, rules: &str, peers: &str| {
            let is_covered = types.iter().any(|policy_type| policy_type == direction);
            is_covered.then(|| items(policy, rules).iter().map(|rule| Rule::read(namespace, rule, peers)).collect())
        };

        Self {
            // An absent selector is an empty one.
            pods: policy.pointer("/spec/podSelector").map_or_else(Labels::everything, selector),
            ingress: rules("Ingress", "/spec/ingress", "/from"),
            egress: rules("Egress", "/spec/egress", "/to"),
        }
    }

    /// Returns the namespaces that its ingress rules admit by name.
    pub fn admitted_namespaces(&self) -> impl Iterator<Item = &str> {
        let peers = self.ingress.iter().flatten().flat_map(|rule| &rule.peers);

        peers.filter_map(|peer| match peer {
            PeerSelector::Pods(Set::Among(namespaces, _)) => namespaces.exact(crate::proxy::NAMESPACE_NAME),
            _ => None,
        })
    }
}

/// Parses a label selector. An invalid one matches nothing.
pub(crate) fn selector(selector: &Value) -> Labels {
    Labels::from_object(selector).unwrap_or_else(|_| Labels::nothing())
}

impl Rule {
    /// Parses a rule. `peers` is the JSON pointer of its peers: `/from` or `/to`.
    fn read(namespace: &str, rule: &Value, peers: &str) -> Self {
        let peers = items(rule, peers);
        let ports = items(rule, "/ports");

        // An empty list matches everything, whereas a list whose entries are all invalid matches nothing.
        Self {
            peers: match peers {
                [] => vec![PeerSelector::Any],
                peers => peers.iter().filter_map(|peer| PeerSelector::read(namespace, peer)).collect(),
            },
            ports: (!ports.is_empty()).then(|| ports.iter().filter_map(Port::read).collect()),
        }
    }

    /// Returns the connections that the rule matches, and adds the sets that it refers to. Named ports are resolved
    /// against `destination` if it is known, as it is for ingress.
    pub(crate) fn compile(&self, destination: Option<&Pod>, sets: &mut Vec<Set>) -> BTreeSet<ConnectionMatch> {
        let ports: Option<Vec<Ports>> = self.ports.as_ref().map(|ports| {
            let mut compiled: Vec<_> = ports.iter().flat_map(|port| port.compile(destination, sets)).collect();
            compiled.sort();
            compiled.dedup();
            compiled
        });

        // For example, the pod has no port with any of the names.
        if ports.as_ref().is_some_and(Vec::is_empty) {
            return BTreeSet::new();
        }

        self.peers.iter().map(|peer| ConnectionMatch { peer: peer.compile(sets), ports: ports.clone() }).collect()
    }
}

impl PeerSelector {
    /// Parses one entry of `from` or `to`. Returns `None` if it is invalid.
    fn read(namespace: &str, peer: &Value) -> Option<Self> {
        if let Some(block) = peer.get("ipBlock") {
            let range = |text: &str| text.parse::<IpNet>().ok().map(|range| range.trunc());
            let except = items(block, "/except").iter().map(|entry| range(entry.as_str()?));
            return Some(Self::Block { cidr: range(text(block, "/cidr"))?, except: except.collect::<Option<_>>()? });
        }

        let pods = peer.get("podSelector").map(selector);
        let set = match (peer.get("namespaceSelector").map(selector), pods) {
            (Some(namespaces), pods) => Set::Among(namespaces, pods.unwrap_or_else(Labels::everything)),
            (None, Some(pods)) => Set::Within(namespace.to_owned(), pods),
            (None, None) => return None,
        };
        Some(Self::Pods(set))
    }

    fn compile(&self, sets: &mut Vec<Set>) -> Peer {
        match self {
            Self::Any => Peer::Any,
            Self::Block { cidr, except } => Peer::Block { cidr: *cidr, except: except.clone() },
            Self::Pods(set) => {
                sets.push(set.clone());
                Peer::Set(set.id())
            }
        }
    }
}

impl Port {
    /// Parses one entry of `ports`. Returns `None` if its number is invalid.
    fn read(port: &Value) -> Option<Self> {
        let protocol = Protocol::read(text(port, "/protocol"));
        let number =
            |field: &str| port.get(field).and_then(Value::as_u64).and_then(|number| u16::try_from(number).ok());

        match port.get("port") {
            None => Some(Self::Numbers(Ports::Range { protocol, first: 0, last: u16::MAX })),
            Some(Value::String(name)) => Some(Self::Named(protocol, name.clone())),
            Some(_) => {
                let first = number("port")?;
                Some(Self::Numbers(Ports::Range { protocol, first, last: number("endPort").unwrap_or(first) }))
            }
        }
    }

    /// Resolves a named port against `destination`. Without one, refers to the set of all pod ports with that name, and
    /// adds it to `sets`.
    fn compile(&self, destination: Option<&Pod>, sets: &mut Vec<Set>) -> Vec<Ports> {
        match (self, destination) {
            (Self::Numbers(ports), _) => vec![ports.clone()],
            (Self::Named(protocol, name), Some(pod)) => {
                let numbers = pod.ports_named(*protocol, name);
                numbers.map(|number| Ports::Range { protocol: *protocol, first: number, last: number }).collect()
            }
            (Self::Named(protocol, name), None) => {
                let set = Set::Port(*protocol, name.clone());
                let id = set.id();
                sets.push(set);
                vec![Ports::Named(id)]
            }
        }
    }
}
