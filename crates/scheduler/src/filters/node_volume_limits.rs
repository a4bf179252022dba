//! Enforces each CSI driver's limit of attached volumes per node.
//! Spec: <https://kubernetes.io/docs/concepts/storage/storage-limits/>.

use std::collections::HashSet;

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};
use crate::storage::CsiVolume;

/// The NodeVolumeLimits filter.
pub(super) const FILTER: Filter = Filter { name: "NodeVolumeLimits", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.claims.is_empty()
}

/// Whether the pod's volumes, added to those already on the node, stay within each driver's limit.
fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    let storage = &cycle.snapshot.storage;
    let Some(limits) = storage.drivers.limits(&on.node.name) else {
        return true;
    };
    let volumes_of = |pod: &crate::Pod| -> Vec<CsiVolume> {
        let names = pod.claims.iter().map(|(name, _)| format!("{}/{name}", pod.namespace));
        names.filter_map(|key| storage.csi_volume(&key)).collect()
    };

    let mut needed = volumes_of(cycle.pod);
    needed.retain(|volume| limits.contains_key(&volume.driver));
    if needed.is_empty() {
        return true;
    }

    let others = on.state.pods.values().chain(on.state.nominated_ahead(cycle.pod));
    let mut attached: HashSet<CsiVolume> = others.flat_map(|pod| volumes_of(pod)).collect();

    // A volume that is already attached needs no slot, even on a node that is over its limit.
    needed.retain(|volume| !attached.contains(volume));
    attached.extend(needed.iter().cloned());

    needed.iter().all(|volume| {
        let count = attached.iter().filter(|other| other.driver == volume.driver).count();
        count <= limits[&volume.driver]
    })
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::resolvable("node(s) exceed max volume count")
}
