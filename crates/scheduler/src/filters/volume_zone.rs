//! Requires that the node is in the zone of the pod's volumes.
//! Spec: <https://kubernetes.io/docs/reference/labels-annotations-taints/#topologykubernetesiozone>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The VolumeZone filter.
pub(super) const FILTER: Filter = Filter { name: "VolumeZone", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.storage.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.storage.are_in_zone(on.node)
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::unresolvable("node(s) had no available volume zone")
}
