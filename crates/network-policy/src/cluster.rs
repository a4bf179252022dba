//! Parses cluster-wide network policies, which are evaluated before or after NetworkPolicies. See
//! <https://network-policy-api.sigs.k8s.io/>.
//!
//! ClusterNetworkPolicy and the older AdminNetworkPolicy and BaselineAdminNetworkPolicy share one representation.
//! Unknown fields fail closed, as the specification requires: they accept nothing and deny everything. Domain name
//! peers are not supported.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::kinds::read::{items, text};
use api::meta;
use api::selector::Labels;
use api_json::{Value, json};

use super::pod::{Pod, labels};
use super::policy::{PeerSelector, Port, Rule, Set, selector};
use super::rule::{Action, Ports, Protocol, TierRule};

/// The API group. Users install its CRDs.
pub const GROUP: &str = "policy.networking.k8s.io";

/// The priority of the single BaselineAdminNetworkPolicy. It comes after all explicit priorities, which are at most
/// 1,000.
const LAST: i64 = 1_001;

/// When a policy is evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// Before NetworkPolicies, which cannot override it.
    Admin,
    /// If no NetworkPolicy selects the pod.
    Baseline,
}

/// A parsed cluster-wide policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterPolicy {
    pub(crate) tier: Tier,
    /// Lower values are evaluated first.
    pub(crate) priority: i64,
    pub(crate) subject: Set,
    pub(crate) ingress: Vec<ClusterRule>,
    pub(crate) egress: Vec<ClusterRule>,
}

/// One rule of a policy. The first matching rule decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterRule {
    pub(crate) name: String,
    pub(crate) action: Action,
    pub(crate) rule: Rule,
}

/// Returns the part of a policy that is sent to nodes, or `None` for other kinds in the group.
#[must_use]
pub fn for_nodes(object: &Value) -> Option<Value> {
    ClusterPolicy::read(object)?;
    Some(json!({ "kind": meta::kind(object), "metadata": { "name": meta::name(object) }, "spec": object["spec"] }))
}

/// Returns whether the policy has a `nodes` peer.
#[must_use]
pub fn names_nodes(policy: &Value) -> bool {
    let peers = items(policy, "/spec/egress").iter().flat_map(|rule| items(rule, "/to"));
    peers.into_iter().any(|peer| peer.get("nodes").is_some())
}

/// Replaces node selectors with the nodes' addresses, so that the compiler does not need Node objects.
pub fn resolve_nodes(policy: &mut Value, nodes: &[Value]) {
    let rules = policy.pointer_mut("/spec/egress").and_then(Value::as_array_mut).into_iter().flatten();
    let peers = rules.filter_map(|rule| rule.get_mut("to")?.as_array_mut()).flatten();

    for peer in peers {
        let Some(node_selector) = peer.get("nodes").map(selector) else { continue };

        let selected = nodes.iter().filter(|node| node_selector.matches(&labels(node)));
        let ips = selected
            .flat_map(|node| items(node, "/status/addresses"))
            .filter_map(|address| text(address, "/address").parse().ok());
        let ranges = ips.map(|ip: IpAddr| format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 }));
        *peer = json!({ "networks": ranges.collect::<BTreeSet<_>>() });
    }
}

impl ClusterPolicy {
    /// Parses a policy. Returns `None` for other kinds.
    #[must_use]
    pub fn read(object: &Value) -> Option<Self> {
        let spec = object.get("spec").unwrap_or(&Value::Null);
        let priority = spec["priority"].as_i64().unwrap_or_default();
        let (tier, priority) = match meta::kind(object) {
            "ClusterNetworkPolicy" if spec["tier"] == "Baseline" => (Tier::Baseline, priority),
            "ClusterNetworkPolicy" | "AdminNetworkPolicy" => (Tier::Admin, priority),
            "BaselineAdminNetworkPolicy" => (Tier::Baseline, LAST),
            _ => return None,
        };

        let no_pods = || Set::Among(Labels::nothing(), Labels::nothing());
        let rules =
            |list: &str, peers: &str| items(object, list).iter().map(|rule| ClusterRule::read(rule, peers)).collect();

        Some(Self {
            tier,
            priority,
            subject: spec.get("subject").and_then(pods).unwrap_or_else(no_pods),
            ingress: rules("/spec/ingress", "/from"),
            egress: rules("/spec/egress", "/to"),
        })
    }

    /// Returns whether the policy selects a pod in a namespace with these labels.
    pub(crate) fn selects(&self, namespace: &[(String, String)], pod: &Pod) -> bool {
        matches!(&self.subject, Set::Among(namespaces, pods) if namespaces.matches(namespace) && pods.matches(&pod.labels))
    }
}

/// Parses a `namespaces` or `pods` peer. Returns `None` for any other.
fn pods(peer: &Value) -> Option<Set> {
    let part = |object: &Value, name: &str| object.get(name).map_or_else(Labels::everything, selector);

    if let Some(namespaces) = peer.get("namespaces") {
        return Some(Set::Among(selector(namespaces), Labels::everything()));
    }
    let pods = peer.get("pods")?;
    Some(Set::Among(part(pods, "namespaceSelector"), part(pods, "podSelector")))
}

impl ClusterRule {
    /// Parses a rule. `peers` is the JSON pointer of its peers: `/from` or `/to`.
    fn read(rule: &Value, peers: &str) -> Self {
        let name = text(rule, "/name").to_owned();
        let action = match text(rule, "/action") {
            "Accept" | "Allow" => Some(Action::Accept),
            "Deny" => Some(Action::Deny),
            "Pass" => Some(Action::Pass),
            _ => None,
        };

        let selectors: Vec<Option<Vec<PeerSelector>>> = items(rule, peers).iter().map(peer_selectors).collect();
        // The older kinds use `ports`.
        let ports: Vec<Option<Vec<Port>>> =
            ["/protocols", "/ports"].iter().flat_map(|list| items(rule, list)).map(ports).collect();
        let is_known = selectors.iter().all(Option::is_some) && ports.iter().all(Option::is_some);
        let has_ports = !ports.is_empty();
        let ports = ports.into_iter().flatten().flatten().collect();

        // To fail closed, an accepting rule keeps only the parts that are understood, and any other denies everything.
        match action {
            Some(action) if is_known || action == Action::Accept => {
                let peers = selectors.into_iter().flatten().flatten().collect();
                Self { name, action, rule: Rule { peers, ports: has_ports.then_some(ports) } }
            }
            _ => Self { name, action: Action::Deny, rule: Rule { peers: vec![PeerSelector::Any], ports: None } },
        }
    }

    /// See [`Rule::compile`].
    pub(crate) fn compile(&self, destination: Option<&Pod>, sets: &mut Vec<Set>) -> TierRule {
        TierRule { action: self.action, connections: self.rule.compile(destination, sets) }
    }
}

/// Parses one entry of `from` or `to`. Returns `None` if it is not understood.
fn peer_selectors(peer: &Value) -> Option<Vec<PeerSelector>> {
    if let Some(set) = pods(peer) {
        return Some(vec![PeerSelector::Pods(set)]);
    }

    let block = |range: &Value| Some(PeerSelector::Block { cidr: range.as_str()?.parse().ok()?, except: Vec::new() });
    peer.get("networks")?.as_array()?.iter().map(block).collect()
}

/// Parses one entry of `protocols` or `ports`, whose only key gives its form. Returns `None` if it is not understood.
fn ports(port: &Value) -> Option<Vec<Port>> {
    const ALL: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
    let (kind, fields) = port.as_object()?.iter().next()?;

    let number = |object: &Value, name: &str| u16::try_from(object.get(name)?.as_u64()?).ok();
    let range = |protocol, first, last| vec![Port::Numbers(Ports::Range { protocol, first, last })];
    let protocol = Protocol::read(text(fields, "/protocol"));

    match kind.as_str() {
        "tcp" | "udp" | "sctp" => {
            let protocol = Protocol::read(&kind.to_uppercase());
            let Some(destination) = fields.get("destinationPort") else { return Some(range(protocol, 0, u16::MAX)) };

            if let Some(port) = number(destination, "number") {
                return Some(range(protocol, port, port));
            }
            let destination = destination.get("range")?;
            Some(range(protocol, number(destination, "start")?, number(destination, "end")?))
        }
        "portNumber" => number(fields, "port").map(|port| range(protocol, port, port)),
        "portRange" => Some(range(protocol, number(fields, "start")?, number(fields, "end")?)),
        "destinationNamedPort" | "namedPort" => {
            let name = fields.as_str()?;
            Some(ALL.map(|protocol| Port::Named(protocol, name.to_owned())).to_vec())
        }
        _ => None,
    }
}
