//! A node reaches the devices of a pod's claims, or has some for those that have none yet.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.

use super::{Filter, Refusal};
use crate::place::{Candidate, Cycle};

/// The row.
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
