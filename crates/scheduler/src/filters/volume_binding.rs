//! Requires that the node can access the pod's bound volumes, and that its delayed-binding claims can be satisfied
//! there.
//! Spec: <https://kubernetes.io/docs/concepts/storage/storage-classes/#volume-binding-mode>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The VolumeBinding filter.
pub(super) const FILTER: Filter = Filter { name: "VolumeBinding", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.storage.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    cycle.storage.on(on.node).is_ok()
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Rejection {
    match cycle.storage.on(on.node) {
        Ok(_) => Rejection::unexplained(),
        Err(conflict) => Rejection { reasons: vec![conflict.to_string()], unresolvable: true },
    }
}
