//! Restricts a pod with `spec.nodeName` to that node.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#nodename>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The NodeName filter.
pub(super) const FILTER: Filter = Filter { name: "NodeName", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.node.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.pod.node == on.node.name
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::unresolvable("node(s) didn't match the requested node name")
}
