//! Requires that the node can access the devices of allocated claims, and has devices for unallocated ones.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The DynamicResources filter.
pub(super) const FILTER: Filter = Filter { name: "DynamicResources", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.devices.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.devices.on(on.node).is_ok()
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Rejection {
    match cycle.devices.on(on.node) {
        Ok(_) => Rejection::unexplained(),
        Err(error) => Rejection::unresolvable(&error.to_string()),
    }
}
