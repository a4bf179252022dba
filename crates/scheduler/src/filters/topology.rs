//! Enforces required topology spread constraints.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/topology-spread-constraints/>.

use rustc_hash::FxHashMap;

use super::{Filter, Rejection};
use crate::labels::label;
use crate::node::Node;
use crate::place::{Candidate, Cycle};
use crate::pod::Pod;
use crate::snapshot::{Class, ClusterSnapshot};
use crate::terms::Spread;

/// The PodTopologySpread filter.
pub(super) const FILTER: Filter = Filter { name: "PodTopologySpread", applies, check, explain };

/// A pod's required constraints, with the current pod counts.
pub(crate) struct SpreadState<'a>(Vec<Constraint<'a>>);

struct Constraint<'a> {
    spread: &'a Spread,
    domains: FxHashMap<&'a str, i64>,
    /// The pod count of the emptiest domain.
    min_count: i64,
    /// 1 if the pod matches the constraint's selector, otherwise 0.
    own: i64,
}

/// Returns whether a node's pods count towards a constraint.
pub(crate) fn counts(spread: &Spread, pod: &Pod, node: &Node) -> bool {
    (!spread.honors_affinity || pod.matches_node(node))
        && (!spread.honors_taints || pod.untolerated_taint(node).is_none())
}

/// Returns the pod classes in the pod's namespace that a constraint matches.
pub(crate) fn counted<'a>(
    spread: &'a Spread,
    pod: &Pod,
    snapshot: &'a ClusterSnapshot,
) -> impl Iterator<Item = &'a Class> {
    let all = snapshot.classes().within(&pod.namespace);
    all.filter(|class| !class.representative.deleting && spread.selector.matches(&class.representative.labels))
}

impl<'a> SpreadState<'a> {
    pub(crate) fn of(pod: &'a Pod, snapshot: &'a ClusterSnapshot) -> Self {
        let required: Vec<&Spread> = pod.spread.iter().filter(|spread| spread.required).collect();
        let has_all = |node: &Node| {
            required.len() == 1 || required.iter().all(|spread| label(&node.labels, &spread.topology_key).is_some())
        };
        let constraint = |spread: &'a Spread| {
            let within = |node: &'a Node| {
                label(&node.labels, &spread.topology_key).filter(|_| has_all(node) && counts(spread, pod, node))
            };
            let mut domains: FxHashMap<&str, i64> =
                snapshot.nodes().filter_map(|(_, node)| within(node)).map(|domain| (domain, 0)).collect();
            for (slot, count) in counted(spread, pod, snapshot).flat_map(|class| &class.nodes) {
                if let Some(domain) = snapshot.node_at(*slot).and_then(within) {
                    *domains.entry(domain).or_default() += count;
                }
            }
            let few = i64::try_from(domains.len()).is_ok_and(|there| there < spread.min_domains);
            let min_count = if few { 0 } else { domains.values().copied().min().unwrap_or_default() };
            Constraint { spread, domains, min_count, own: i64::from(spread.selector.matches(&pod.labels)) }
        };
        Self(required.iter().map(|spread| constraint(spread)).collect())
    }
}

impl Constraint<'_> {
    /// Returns whether the skew is allowed, or `None` if the node lacks the topology label.
    fn holds(&self, node: &Node) -> Option<bool> {
        let domain = label(&node.labels, &self.spread.topology_key)?;
        let there = self.domains.get(domain).copied().unwrap_or_default();
        Some(there + self.own - self.min_count <= self.spread.max_skew)
    }
}

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.spreading.0.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.spreading.0.iter().all(|constraint| constraint.holds(on.node) == Some(true))
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Rejection {
    let broken = cycle.spreading.0.iter().map(|constraint| constraint.holds(on.node)).find(|held| *held != Some(true));
    match broken {
        Some(None) => {
            Rejection::unresolvable("node(s) didn't match pod topology spread constraints (missing required label)")
        }
        _ => Rejection::resolvable("node(s) didn't match pod topology spread constraints"),
    }
}
