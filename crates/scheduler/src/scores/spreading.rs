//! Prefers nodes in domains with fewer matching pods. A pod without constraints is spread over nodes and zones with its
//! controller's other pods.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/topology-spread-constraints/>.
//!
//! Unlike upstream, pods that share only a Service and have no controller are not spread.

use rustc_hash::FxHashMap;

use super::{MAX, Score};
use crate::filters::topology::{counted, counts};
use crate::labels::label;
use crate::node::Node;
use crate::place::{Candidate, Cycle};
use crate::pod::Pod;
use crate::snapshot::{Class, Slot};
use crate::terms::Spread;

/// The PodTopologySpread score.
pub(super) const SCORE: Score = Score { weight: 2, score_nodes };

/// The label whose domains are single nodes.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// The default constraints: topology key and maximum skew.
const DEFAULTS: [(&str, i64); 2] = [(HOSTNAME, 3), ("topology.kubernetes.io/zone", 5)];

/// A constraint with its current pod counts.
struct Constraint<'a> {
    key: &'a str,
    max_skew: i64,
    /// Pod counts for the domains of the feasible nodes.
    domains: FxHashMap<&'a str, i64>,
    /// Pod counts by node, if each node is its own domain.
    nodes: FxHashMap<Slot, i64>,
    /// Compensates for keys with many domains having fewer pods in each.
    weight: f64,
}

/// Returns `None` if there is nothing to spread by: the pod has only required constraints, or has neither constraints
/// nor a controller.
fn score_nodes(cycle: &Cycle<'_>, nodes: &[Candidate<'_>]) -> Option<Vec<i64>> {
    let pod = cycle.pod;
    if pod.spread.is_empty() {
        if pod.controller.is_empty() {
            return None;
        }

        let siblings = |_: &Spread| {
            cycle.snapshot.classes().siblings_of(pod).filter(|class| !class.representative.deleting).collect()
        };
        return Some(normalized(&scores(cycle, nodes, &default_spreads(), MissingKey::SkipConstraint, siblings)));
    }

    let preferred: Vec<Spread> = pod.spread.iter().filter(|spread| !spread.required).cloned().collect();
    if preferred.is_empty() {
        return None;
    }

    let scores = scores(cycle, nodes, &preferred, MissingKey::IgnoreNode, |spread| {
        counted(spread, pod, cycle.snapshot).collect()
    });
    Some(normalized(&scores))
}

fn default_spreads() -> Vec<Spread> {
    let spread = |(key, max_skew): (&str, i64)| Spread {
        topology_key: key.to_owned(),
        max_skew,
        min_domains: 1,
        required: false,
        honors_affinity: true,
        honors_taints: false,
        selector: api::selector::Labels::nothing(),
    };
    DEFAULTS.into_iter().map(spread).collect()
}

/// What to do if a node lacks the topology label of a constraint.
#[derive(PartialEq)]
enum MissingKey {
    SkipConstraint,
    IgnoreNode,
}

/// Returns how full each node's domains are, or `None` for an ignored node.
fn scores<'a>(
    cycle: &'a Cycle<'a>,
    nodes: &[Candidate<'a>],
    spreads: &'a [Spread],
    missing_key: MissingKey,
    matching_classes: impl Fn(&'a Spread) -> Vec<&'a Class>,
) -> Vec<Option<i64>> {
    let is_eligible = |node: &Node| {
        missing_key == MissingKey::SkipConstraint
            || spreads.iter().all(|spread| label(&node.labels, &spread.topology_key).is_some())
    };
    let eligible: Vec<&Candidate<'_>> = nodes.iter().filter(|candidate| is_eligible(candidate.node)).collect();

    let counting = |spread: &'a Spread| constraint(cycle, &eligible, spread, &matching_classes(spread), &is_eligible);
    let constraints: Vec<Constraint<'_>> = spreads.iter().map(counting).collect();

    let sum = |candidate: &Candidate<'_>| -> f64 {
        constraints.iter().filter_map(|constraint| constraint.score(candidate)).sum()
    };
    nodes.iter().map(|candidate| is_eligible(candidate.node).then(|| sum(candidate).round() as i64)).collect()
}

/// Counts the matching pods for one constraint: by node if its key is the hostname, and otherwise by domain.
fn constraint<'a>(
    cycle: &'a Cycle<'a>,
    eligible: &[&Candidate<'a>],
    spread: &'a Spread,
    matching_classes: &[&'a Class],
    is_eligible: &dyn Fn(&Node) -> bool,
) -> Constraint<'a> {
    let key = spread.topology_key.as_str();
    let per_node = key == HOSTNAME;

    let mut domains: FxHashMap<&str, i64> = FxHashMap::default();
    if !per_node {
        domains.extend(
            eligible.iter().filter_map(|candidate| label(&candidate.node.labels, key)).map(|domain| (domain, 0)),
        );
    }
    let domain_count = if per_node { eligible.len() } else { domains.len() };

    let mut nodes = FxHashMap::default();
    for (slot, count) in matching_classes.iter().flat_map(|class| &class.nodes) {
        if per_node {
            *nodes.entry(*slot).or_default() += count;
        } else if let Some(domain) = domain(cycle.pod, cycle.snapshot.node_at(*slot), spread, is_eligible)
            && let Some(total) = domains.get_mut(domain)
        {
            *total += count;
        }
    }

    // Adding 2 keeps the logarithm positive, however few domains there are.
    Constraint { key, max_skew: spread.max_skew, domains, nodes, weight: ((domain_count + 2) as f64).ln() }
}

/// Returns the domain that a node's pods count towards.
fn domain<'a>(
    pod: &Pod,
    node: Option<&'a Node>,
    spread: &Spread,
    is_eligible: &dyn Fn(&Node) -> bool,
) -> Option<&'a str> {
    let node = node.filter(|node| is_eligible(node) && counts(spread, pod, node))?;
    label(&node.labels, &spread.topology_key)
}

impl Constraint<'_> {
    fn score(&self, on: &Candidate<'_>) -> Option<f64> {
        let domain = label(&on.node.labels, self.key)?;
        let count = match self.key {
            HOSTNAME => self.nodes.get(&on.state.slot).copied().unwrap_or_default(),
            _ => self.domains.get(domain).copied().unwrap_or_default(),
        };
        // A larger allowed skew raises all scores alike, which shrinks their differences after normalization.
        Some(count as f64 * self.weight + (self.max_skew - 1) as f64)
    }
}

/// Inverts and scales the scores, so that emptier domains score higher.
fn normalized(scores: &[Option<i64>]) -> Vec<i64> {
    let min = scores.iter().copied().flatten().min().unwrap_or_default();
    let max = scores.iter().copied().flatten().max().unwrap_or_default();

    let invert = |score: i64| if max == 0 { MAX } else { MAX * (max + min - score) / max };
    scores.iter().map(|score| score.map_or(0, invert)).collect()
}
