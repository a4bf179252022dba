//! Enforces each CSI driver's limit of attached volumes per node, and its `preventPodSchedulingIfMissing`.
//! Spec: <https://kubernetes.io/docs/concepts/storage/storage-limits/>.

use std::collections::HashSet;

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};
use crate::pod::Pod;
use crate::storage::{CsiVolume, Storage};

/// The NodeVolumeLimits filter.
pub(super) const FILTER: Filter = Filter { name: "NodeVolumeLimits", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.claims.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    missing_driver(cycle, on).is_none() && is_within_limits(cycle, on)
}

fn volumes_of(pod: &Pod, storage: &Storage) -> Vec<CsiVolume> {
    let names = pod.claims.iter().map(|(name, _)| format!("{}/{name}", pod.namespace));
    names.filter_map(|key| storage.csi_volume(&key)).collect()
}

/// Returns a driver that the pod's volumes require and the node lacks.
fn missing_driver(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Option<String> {
    let storage = &cycle.snapshot.storage;
    if !storage.drivers.is_any_required() {
        return None;
    }

    let mut drivers = volumes_of(cycle.pod, storage).into_iter().map(|volume| volume.driver);
    drivers.find(|driver| storage.drivers.is_missing(driver, on.node))
}

/// Whether the pod's volumes, added to those already on the node, stay within each driver's limit.
fn is_within_limits(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    let storage = &cycle.snapshot.storage;
    let Some(limits) = storage.drivers.limits(&on.node.name) else {
        return true;
    };

    let mut needed = volumes_of(cycle.pod, storage);
    needed.retain(|volume| limits.contains_key(&volume.driver));
    if needed.is_empty() {
        return true;
    }

    let others = on.state.pods.values().chain(on.state.nominated_ahead(cycle.pod));
    let mut attached: HashSet<CsiVolume> = others.flat_map(|pod| volumes_of(pod, storage)).collect();

    // A volume that is already attached needs no slot, even on a node that is over its limit.
    needed.retain(|volume| !attached.contains(volume));
    attached.extend(needed.iter().cloned());

    needed.iter().all(|volume| {
        let count = attached.iter().filter(|other| other.driver == volume.driver).count();
        count <= limits[&volume.driver]
    })
}

fn explain(cycle: &Cycle<'_>, on: &Candidate<'_>) -> Rejection {
    match missing_driver(cycle, on) {
        Some(driver) => Rejection::resolvable(&format!("{driver} CSI driver is not installed on the node")),
        None => Rejection::resolvable("node(s) exceed max volume count"),
    }
}
