//! Enforces each CSI driver's limit of attached volumes per node.
//! Spec: <https://kubernetes.io/docs/concepts/storage/storage-limits/>.

use std::collections::{HashMap, HashSet};

use super::{Filter, Rejection};
use crate::place::{Candidate, Cycle};

/// The NodeVolumeLimits filter.
pub(super) const FILTER: Filter = Filter { name: "NodeVolumeLimits", applies, check, explain };

fn applies(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.claims.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    let storage = &cycle.snapshot.storage;
    let Some(limits) = storage.drivers.limits(&on.node.name) else {
        return true;
    };
    let volumes = |pod: &crate::Pod| -> Vec<(String, String)> {
        let names = pod.claims.iter().map(|(name, _)| format!("{}/{name}", pod.namespace));
        names.filter_map(|key| storage.csi_volume(&key)).collect()
    };
    let mut attached: HashSet<(String, String)> = volumes(cycle.pod).into_iter().collect();
    attached.retain(|(driver, _)| limits.contains_key(driver));
    if attached.is_empty() {
        return true;
    }
    attached.extend(on.state.pods.values().flat_map(|pod| volumes(pod)));
    let mut counts: HashMap<&str, usize> = HashMap::new();
    attached.iter().for_each(|(driver, _)| *counts.entry(driver).or_default() += 1);
    let own = volumes(cycle.pod);
    own.iter().all(|(driver, _)| limits.get(driver).is_none_or(|max| counts[driver.as_str()] <= *max))
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::resolvable("node(s) exceed max volume count")
}
