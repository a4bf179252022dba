//! Preemption: selects lower-priority pods to evict so that a pod fits.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption/>.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::devices;
use crate::place::Cycle;
use crate::pod::Pod;
use crate::snapshot::{BoundPod, ClusterSnapshot};
use crate::storage::PodVolumes;
use crate::unschedulable::{PreemptionStatus, Unschedulable};

/// The maximum number of candidate nodes, as upstream. More would rarely find a better one.
const MAX_CANDIDATES: usize = 100;

/// A preemption decision.
#[derive(Clone, Debug)]
pub struct Preemption {
    /// The nominated node.
    pub node: String,
    /// The pods to evict, most important first.
    pub victims: Vec<Arc<Pod>>,
    /// The lower-priority pods that were nominated to the same node.
    pub displaced: Vec<Arc<Pod>>,
    /// The number of victims whose eviction violates a disruption budget.
    violations: usize,
}

/// Finds the node where preemption does the least harm, and records the outcome in `why`. Leaves the snapshot
/// unchanged.
pub fn preempt(pod: &Pod, snapshot: &mut ClusterSnapshot, why: &mut Unschedulable) -> Option<Preemption> {
    if !matches!(why.preemption, PreemptionStatus::NotHelpful(_)) {
        return None;
    }
    if waits(pod, snapshot) {
        why.preemption = PreemptionStatus::InProgress;
        return None;
    }
    let nodes = candidate_nodes(pod, snapshot);
    let found = nodes
        .iter()
        .filter_map(|node| select_victims(pod, node, snapshot))
        .take(MAX_CANDIDATES)
        .min_by_key(Preemption::cost)?;
    why.preemption = PreemptionStatus::Done;
    Some(found)
}

/// Returns whether earlier victims of this pod are still terminating.
fn waits(pod: &Pod, snapshot: &ClusterSnapshot) -> bool {
    let node = snapshot.nominated(&pod.key()).and_then(|node| snapshot.state(node));
    node.is_some_and(|state| state.pods.values().any(|other| other.preempted && other.priority < pod.priority))
}

/// Returns the nodes whose rejection may be caused by lower-priority pods.
fn candidate_nodes(pod: &Pod, snapshot: &ClusterSnapshot) -> Vec<String> {
    let (Ok(storage), Ok(devices)) = (PodVolumes::of(pod, snapshot), devices::PodClaims::of(pod, snapshot)) else {
        return Vec::new();
    };
    let cycle = Cycle::new(pod, snapshot, storage, devices);
    // Evicting pods frees no devices. They are searched for here, within one budget, and not again for each victim.
    let candidates =
        cycle.candidates().filter(|one| cycle.preemption_may_help(one) && cycle.devices.on(one.node).is_ok());
    candidates.map(|one| one.node.name.clone()).collect()
}

/// Simulates removing all lower-priority pods from a node, then restores those that need not be evicted.
fn select_victims(pod: &Pod, node: &str, snapshot: &mut ClusterSnapshot) -> Option<Preemption> {
    let state = snapshot.state(node)?;
    let mut less: Vec<Arc<Pod>> = state.pods.values().filter(|other| other.priority < pod.priority).cloned().collect();
    less.sort_by(|one, other| importance(one).cmp(&importance(other)));
    let displaced = state.nominated_pods.values().filter(|other| other.priority < pod.priority).cloned().collect();
    let (mut guarded, others): (Vec<_>, Vec<_>) =
        snapshot.budget_violations(&less).into_iter().partition(|(_, guarded)| *guarded);
    guarded.extend(others);
    let taken: Vec<(BoundPod, bool)> =
        guarded.iter().filter_map(|(pod, guarded)| Some((snapshot.take(&pod.key())?, *guarded))).collect();
    let (mut evicted, mut violations) = (Vec::new(), 0);
    let fits_after_eviction = fits_on(pod, node, snapshot);
    for (bound, is_guarded) in taken {
        let other = bound.pod.clone();
        snapshot.put(bound);
        if fits_after_eviction && !fits_on(pod, node, snapshot) {
            violations += usize::from(is_guarded);
            evicted.extend(snapshot.take(&other.key()));
        }
    }
    let mut victims: Vec<Arc<Pod>> = evicted.iter().map(|bound| bound.pod.clone()).collect();
    victims.sort_by(|one, other| importance(one).cmp(&importance(other)));
    evicted.into_iter().for_each(|bound| snapshot.put(bound));
    (fits_after_eviction && !victims.is_empty()).then(|| Preemption {
        node: node.to_owned(),
        victims,
        displaced,
        violations,
    })
}

/// Returns whether the pod currently fits on a node from [`candidate_nodes`].
fn fits_on(pod: &Pod, node: &str, snapshot: &ClusterSnapshot) -> bool {
    let (Ok(storage), Ok(devices)) = (PodVolumes::of(pod, snapshot), devices::PodClaims::of(pod, snapshot)) else {
        return false;
    };
    let cycle = Cycle::new(pod, snapshot, storage, devices.verified());
    cycle.candidate(node).is_some_and(|candidate| cycle.fits(&candidate))
}

/// Returns a sort key with the most important pods first: by priority, then by start time.
fn importance(pod: &Pod) -> (Reverse<i32>, bool, &str) {
    (Reverse(pod.priority), pod.started.is_empty(), &pod.started)
}

impl Preemption {
    /// Returns a sort key with the least harm first, using upstream's criteria.
    fn cost(&self) -> (usize, i32, i64, usize, Reverse<(bool, String)>) {
        let highest = self.victims.first().map_or(i32::MIN, |pod| pod.priority);
        let sum = self.victims.iter().map(|pod| i64::from(pod.priority) - i64::from(i32::MIN)).sum();
        let since = self.victims.first().map_or("", |pod| &pod.started);
        (self.violations, highest, sum, self.victims.len(), Reverse((since.is_empty(), since.to_owned())))
    }
}
