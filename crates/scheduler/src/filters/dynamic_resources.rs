//! Requires that the node can access the devices of allocated claims, and has devices for unallocated ones.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.

use super::{Filter, Refusal};
use crate::place::{Candidate, Cycle};

/// The DynamicResources filter.
pub(super) const FILTER: Filter = Filter { name: "DynamicResources", concerns, check, explain };

fn concerns(cycle: &Cycle<'_>) -> bool {
    !cycle.devices.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.devices.on(on.node).is_ok()
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Refusal {
    cycle.devices.on(on.node).err().map_or(Refusal { reasons: vec![], lasting: true }, |why| Refusal::lasting(&why))
}
