//! Evaluates one connection against the policies and reports which ones decide it, for troubleshooting.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::cluster::{ClusterPolicy, ClusterRule, Tier};
use super::compiler::ordered;
use super::pod::Pod;
use super::policy::{PeerSelector, Policy, Port, Rule, Set};
use super::rule::{Action, Ports, Protocol};

/// The direction of a connection, from the evaluated pod's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// A connection to the pod.
    Ingress,
    /// A connection from the pod.
    Egress,
}

/// Labels, as pairs of name and value.
pub type Labels<'a> = &'a [(String, String)];

/// The other side of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionPeer<'a> {
    /// The peer's address in the pod network.
    pub address: IpAddr,
    /// The peer's namespace, namespace labels and pod, if it is a pod.
    pub pod: Option<(&'a str, Labels<'a>, &'a Pod)>,
}

/// The result of evaluating a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyVerdict {
    /// No policy selects the pod in this direction.
    Open,
    /// These policies allow it.
    Passes(Vec<String>),
    /// These policies isolate the pod, and none allows the connection.
    Dropped(Vec<String>),
    /// This cluster-wide rule denies it.
    Denied(String),
}

/// Evaluates a connection to or from a pod: first the admin tier, then the namespace's NetworkPolicies, then the
/// baseline tier.
pub fn evaluate_connection<'a>(
    cluster: &BTreeMap<String, ClusterPolicy>,
    policies: impl Iterator<Item = (&'a str, &'a Policy)>,
    (namespace, pod): (Labels<'_>, &Pod),
    direction: Direction,
    other: ConnectionPeer<'_>,
    destination_port: (Protocol, u16),
) -> PolicyVerdict {
    // The first matching rule of a tier decides. `None` leaves the decision to the next step.
    let tier_verdict = |tier| {
        let selecting =
            ordered(cluster).into_iter().filter(|(_, policy)| policy.tier == tier && policy.selects(namespace, pod));
        let (rules, server): (fn(&ClusterPolicy) -> &Vec<ClusterRule>, _) = match direction {
            Direction::Ingress => (|policy| &policy.ingress, Some(pod)),
            Direction::Egress => (|policy| &policy.egress, other.pod.map(|(.., pod)| pod)),
        };

        let mut rules_in_order =
            selecting.flat_map(|(name, policy)| rules(policy).iter().map(move |rule| (name, rule)));
        let (name, rule) = rules_in_order.find(|(_, rule)| rule.rule.matches(other, server, destination_port))?;

        let label = if rule.name.is_empty() { name.clone() } else { format!("{name} ({})", rule.name) };
        match rule.action {
            Action::Accept => Some(PolicyVerdict::Passes(vec![label])),
            Action::Deny => Some(PolicyVerdict::Denied(label)),
            Action::Pass => None,
        }
    };

    if let Some(verdict) = tier_verdict(Tier::Admin) {
        return verdict;
    }
    match evaluate_namespaced(policies, pod, direction, other, destination_port) {
        PolicyVerdict::Open => tier_verdict(Tier::Baseline).unwrap_or(PolicyVerdict::Open),
        verdict => verdict,
    }
}

/// Evaluates a connection against the namespace's NetworkPolicies.
fn evaluate_namespaced<'a>(
    policies: impl Iterator<Item = (&'a str, &'a Policy)>,
    pod: &Pod,
    direction: Direction,
    other: ConnectionPeer<'_>,
    destination_port: (Protocol, u16),
) -> PolicyVerdict {
    let mut allowing = Vec::new();
    let mut isolating = Vec::new();

    for (name, policy) in policies.filter(|(_, policy)| policy.pods.matches(&pod.labels)) {
        // Named ports are resolved against the pod that receives the connection.
        let (rules, server) = match direction {
            Direction::Ingress => (&policy.ingress, Some(pod)),
            Direction::Egress => (&policy.egress, other.pod.map(|(.., pod)| pod)),
        };

        let Some(rules) = rules else { continue };
        isolating.push(name.to_owned());
        if rules.iter().any(|rule| rule.matches(other, server, destination_port)) {
            allowing.push(name.to_owned());
        }
    }

    if isolating.is_empty() {
        return PolicyVerdict::Open;
    }
    if allowing.is_empty() { PolicyVerdict::Dropped(isolating) } else { PolicyVerdict::Passes(allowing) }
}

impl Rule {
    /// Returns whether the rule matches a connection with `other` to this port. Named ports are resolved against
    /// `server`, the pod that receives the connection.
    pub(crate) fn matches(
        &self,
        other: ConnectionPeer<'_>,
        server: Option<&Pod>,
        (protocol, port): (Protocol, u16),
    ) -> bool {
        let matches_port = |candidate: &Port| match candidate {
            Port::Numbers(Ports::Range { protocol: rule_protocol, first, last }) => {
                *rule_protocol == protocol && (*first..=*last).contains(&port)
            }
            Port::Numbers(Ports::Named(_)) => false,
            Port::Named(rule_protocol, name) => {
                *rule_protocol == protocol
                    && server.is_some_and(|pod| pod.ports_named(*rule_protocol, name).any(|number| number == port))
            }
        };

        self.peers.iter().any(|peer| peer.matches(other))
            && self.ports.as_ref().is_none_or(|ports| ports.iter().any(matches_port))
    }
}

impl PeerSelector {
    fn matches(&self, end: ConnectionPeer<'_>) -> bool {
        match (self, end.pod) {
            (Self::Any, _) => true,
            (Self::Block { cidr, except }, _) => {
                cidr.contains(&end.address) && !except.iter().any(|range| range.contains(&end.address))
            }
            (Self::Pods(set), Some((namespace, labels, pod))) => match set {
                _ if pod.stands_in_for(set) => true,
                // The nodes' listeners are pseudo-pods without a namespace.
                _ if namespace.is_empty() => false,
                Set::Within(only, pods) => only == namespace && pods.matches(&pod.labels),
                Set::Among(namespaces, pods) => namespaces.matches(labels) && pods.matches(&pod.labels),
                Set::Port(..) => false,
            },
            (Self::Pods(_), None) => false,
        }
    }
}
