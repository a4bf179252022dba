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
    self_match: i64,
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
    let classes = snapshot.classes().within(&pod.namespace);
    classes.filter(|class| !class.representative.deleting && selects(spread, &class.representative))
}

/// Returns whether a constraint counts a pod of its namespace. As upstream, an empty selector counts none.
fn selects(spread: &Spread, pod: &Pod) -> bool {
    !spread.selector.is_everything() && spread.selector.matches(&pod.labels)
}

/// Returns the topology keys under which `other` would exceed the skew that `pod` allows, if it joined the domain of
/// `node` first.
pub(super) fn full_keys<'a>(pod: &'a Pod, node: &Node, other: &Pod, snapshot: &'a ClusterSnapshot) -> Vec<&'a str> {
    let is_counted = |spread: &Spread| spread.required && selects(spread, other);
    if pod.namespace != other.namespace || !pod.spread.iter().any(is_counted) {
        return Vec::new();
    }

    let SpreadState(constraints) = SpreadState::of(pod, snapshot);
    constraints
        .into_iter()
        .filter(|constraint| is_counted(constraint.spread) && constraint.holds_with(node, 1) == Some(false))
        .map(|constraint| constraint.spread.topology_key.as_str())
        .collect()
}

impl<'a> SpreadState<'a> {
    pub(crate) fn of(pod: &'a Pod, snapshot: &'a ClusterSnapshot) -> Self {
        let required: Vec<&Spread> = pod.spread.iter().filter(|spread| spread.required).collect();
        Self(required.iter().map(|spread| Constraint::count(spread, &required, pod, snapshot)).collect())
    }
}

/// Returns the pod count of the emptiest domain, or 0 if there are fewer domains than the constraint expects.
fn min_count(spread: &Spread, counts: impl ExactSizeIterator<Item = i64>) -> i64 {
    if i64::try_from(counts.len()).is_ok_and(|domains| domains < spread.min_domains) {
        return 0;
    }
    counts.min().unwrap_or_default()
}

impl<'a> Constraint<'a> {
    /// Counts the matching pods in each domain of `spread`, which is one of the pod's `required` constraints.
    fn count(spread: &'a Spread, required: &[&Spread], pod: &Pod, snapshot: &'a ClusterSnapshot) -> Self {
        let domain_of = |node: &'a Node| {
            let domain = label(&node.labels, &spread.topology_key)?;
            let has_all_keys =
                required.len() == 1 || required.iter().all(|other| label(&node.labels, &other.topology_key).is_some());
            (has_all_keys && counts(spread, pod, node)).then_some(domain)
        };

        // Domains without matching pods count towards the minimum too.
        let mut domains: FxHashMap<&str, i64> =
            snapshot.nodes().filter_map(|(_, node)| domain_of(node)).map(|domain| (domain, 0)).collect();
        for (slot, count) in counted(spread, pod, snapshot).flat_map(|class| &class.nodes) {
            if let Some(domain) = snapshot.node_at(*slot).and_then(domain_of) {
                *domains.entry(domain).or_default() += count;
            }
        }

        let min_count = min_count(spread, domains.values().copied());
        Self { spread, domains, min_count, self_match: i64::from(spread.selector.matches(&pod.labels)) }
    }

    /// Returns whether the skew is allowed, or `None` if the node lacks the topology label.
    fn holds(&self, pod: &Pod, on: &Candidate<'_>) -> Option<bool> {
        let is_counted = |nominee: &Pod| nominee.namespace == pod.namespace && selects(self.spread, nominee);
        let nominees = on.state.nominated_ahead(pod).map(|nominee| i64::from(is_counted(nominee))).sum();
        self.holds_with(on.node, nominees)
    }

    /// Like [`Self::holds`], as if the node had `extra` more matching pods.
    fn holds_with(&self, node: &Node, extra: i64) -> Option<bool> {
        let domain = label(&node.labels, &self.spread.topology_key)?;
        let count = self.domains.get(domain).copied().unwrap_or_default() + extra;

        // The extra pods may have filled the emptiest domain.
        let counts = self.domains.iter().map(|(name, stored)| if *name == domain { count } else { *stored });
        let minimum = if extra == 0 { self.min_count } else { min_count(self.spread, counts) };

        Some(count + self.self_match - minimum <= self.spread.max_skew)
    }
}

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.spreading.0.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.spreading.0.iter().all(|constraint| constraint.holds(cycle.pod, on) == Some(true))
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Rejection {
    for constraint in &cycle.spreading.0 {
        let Some(holds) = constraint.holds(cycle.pod, on) else {
            return Rejection::unresolvable(
                "node(s) didn't match pod topology spread constraints (missing required label)",
            );
        };
        // Only the first constraint that fails decides the reason.
        if !holds {
            break;
        }
    }
    Rejection::resolvable("node(s) didn't match pod topology spread constraints")
}
