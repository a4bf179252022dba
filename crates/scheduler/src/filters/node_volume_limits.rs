//! Enforces each CSI driver's limit of attached volumes per node.
//! Spec: <https://kubernetes.io/docs/concepts/storage/storage-limits/>.

use std::collections::{HashMap, HashSet};

use super::{Filter, Refusal};
use crate::place::{Candidate, Cycle};

/// The NodeVolumeLimits filter.
pub(super) const FILTER: Filter = Filter { name: "NodeVolumeLimits", concerns, check, explain };

fn concerns(cycle: &Cycle<'_>) -> bool {
    !cycle.pod.claims.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    let storage = &cycle.snapshot.storage;
    let Some(limits) = storage.drivers.limits(&on.node.name) else {
        return true;
    };
    let volumes = |pod: &crate::Pod| -> Vec<(String, String)> {
        let names = pod.claims.iter().map(|(name, _)| format!("{}/{name}", pod.namespace));
        names.filter_map(|key| storage.remote(&key)).collect()
    };
    let mut wanted: HashSet<(String, String)> = volumes(cycle.pod).into_iter().collect();
    wanted.retain(|(driver, _)| limits.contains_key(driver));
    if wanted.is_empty() {
        return true;
    }
    wanted.extend(on.state.pods.values().flat_map(|pod| volumes(pod)));
    let mut counts: HashMap<&str, usize> = HashMap::new();
    wanted.iter().for_each(|(driver, _)| *counts.entry(driver).or_default() += 1);
    let own = volumes(cycle.pod);
    own.iter().all(|(driver, _)| limits.get(driver).is_none_or(|most| counts[driver.as_str()] <= *most))
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Refusal {
    Refusal::passing("node(s) exceed max volume count")
}
