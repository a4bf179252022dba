//! Keeps a pod from invalidating the nomination of a pod with a higher priority (ADR 125).
//!
//! The other filters see a nominee only on its own node, as upstream's do. That is not enough for rules that span
//! nodes: a victim's replacement could start elsewhere in the zone, be preempted there, and so on without end.

use super::affinity::repelling_keys;
use super::topology::full_keys;
use super::{Filter, Rejection};
use crate::labels::label;
use crate::place::{Candidate, Cycle};
use crate::pod::Pod;
use crate::snapshot::ClusterSnapshot;
use crate::storage::PodVolumes;

/// The NominatedPods filter. Upstream has no such plugin.
pub(super) const FILTER: Filter = Filter { name: "NominatedPods", applies, check, explain };

/// The nodes on which a pod would be in a nominee's way.
#[derive(Default)]
pub(crate) struct ReservedNodes<'a> {
    /// Set if a nominee needs one of the pod's ReadWriteOncePod claims.
    all: bool,
    /// Topology keys and values.
    domains: Vec<(&'a str, &'a str)>,
}

impl<'a> ReservedNodes<'a> {
    /// Finds the topology domains in which the pod would keep a nominated pod of a higher priority from starting.
    pub(crate) fn of(pod: &'a Pod, volumes: &PodVolumes<'_>, snapshot: &'a ClusterSnapshot) -> Self {
        let mut reserved = Self::default();
        for (nominee, node) in snapshot.nominated_above(pod.priority) {
            reserved.all |= volumes.excludes(nominee);

            let keys = repelling_keys(nominee, pod, snapshot)
                .chain(repelling_keys(pod, nominee, snapshot))
                .chain(full_keys(nominee, node, pod, snapshot));
            reserved.domains.extend(keys.filter_map(|key| Some((key, label(&node.labels, key)?))));
        }
        reserved
    }
}

fn applies(cycle: &Cycle<'_>) -> bool {
    cycle.reserved.all || !cycle.reserved.domains.is_empty()
}

fn check(cycle: &Cycle<'_>, on: &Candidate<'_>) -> bool {
    let is_in_domain = |(key, value): &(&str, &str)| label(&on.node.labels, key) == Some(value);
    !cycle.reserved.all && !cycle.reserved.domains.iter().any(is_in_domain)
}

fn explain(_: &Cycle<'_>, _: &Candidate<'_>) -> Rejection {
    Rejection::resolvable("node(s) were reserved for a nominated pod with a higher priority")
}
