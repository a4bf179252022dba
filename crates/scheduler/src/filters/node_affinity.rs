//! Requires that the node matches the pod's node selector and required node affinity.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#node-affinity>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The NodeAffinity filter.
pub(super) const FILTER: Filter = Filter { name: "NodeAffinity", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.node_selector.is_empty() || cycle.pod.node_terms.is_some()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.pod.matches_node(on.node)
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::unresolvable("node(s) didn't match Pod's node affinity/selector")
}
