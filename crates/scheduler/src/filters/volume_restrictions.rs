//! Rejects a pod whose ReadWriteOncePod claim is in use by another pod.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#access-modes>.

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The VolumeRestrictions filter.
pub(super) const FILTER: Filter = Filter { name: "VolumeRestrictions", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.storage.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    !cycle.storage.taken && !on.state.nominated_ahead(cycle.pod).any(|nominee| cycle.storage.excludes(nominee))
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::resolvable(
        "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode",
    )
}
