//! Requires that the node declares the features that the pod uses.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/node-declared-features/>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The NodeDeclaredFeatures filter.
pub(super) const FILTER: Filter = Filter { name: "NodeDeclaredFeatures", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.required_features.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.pod.required_features.iter().all(|name| on.node.declared_features.iter().any(|declared| declared == name))
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::unresolvable("node(s) didn't match Pod's required features")
}
