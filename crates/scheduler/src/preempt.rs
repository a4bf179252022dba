//! Preemption: selects lower-priority pods to evict so that a pod fits.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption/>.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::devices;
use crate::filters::Rejection;
use crate::place::Cycle;
use crate::pod::Pod;
use crate::snapshot::{BoundPod, ClusterSnapshot};
use crate::storage::PodVolumes;
use crate::unschedulable::{PreemptionStatus, Unschedulable};

#[cfg(test)]
mod tests;

/// The search stops after this many candidate nodes, as upstream, unless they all violate a disruption budget.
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
    if waits_for_victims(pod, snapshot, why) {
        why.preemption = PreemptionStatus::InProgress;
        return None;
    }

    let mut candidates: Vec<Preemption> = Vec::new();
    for node in nodes_with_devices(pod, snapshot, why) {
        candidates.extend(select_victims(pod, &node, snapshot, why));
        if candidates.len() >= MAX_CANDIDATES && candidates.iter().any(|candidate| candidate.violations == 0) {
            break;
        }
    }

    let best = candidates.into_iter().min_by_key(Preemption::cost)?;
    why.preemption = PreemptionStatus::Done;
    Some(best)
}

/// Returns whether victims are still terminating on the pod's nominated node.
fn waits_for_victims(pod: &Pod, snapshot: &ClusterSnapshot, why: &Unschedulable) -> bool {
    let Some(node) = snapshot.nominated(&pod.key()).and_then(|name| snapshot.state(name)) else { return false };

    // A node that was tainted, cordoned or deleted will not take the pod, and its victims may never terminate.
    if !why.preemptible_nodes.contains(&node.name) {
        return false;
    }

    node.pods.values().any(|other| other.preempted && other.priority < pod.priority)
}

/// Returns the preemptible nodes that have the pod's devices. Evicting pods frees no devices, so they are searched
/// for once, within one budget, and not again for each victim.
fn nodes_with_devices(pod: &Pod, snapshot: &ClusterSnapshot, why: &mut Unschedulable) -> Vec<String> {
    let Ok(claims) = devices::PodClaims::of(pod, snapshot) else { return Vec::new() };

    let mut nodes = Vec::new();
    for name in std::mem::take(&mut why.preemptible_nodes) {
        let Some(node) = snapshot.node(&name) else { continue };
        match claims.on(node) {
            Ok(_) => nodes.push(name),
            Err(error) => why.record_failed_preemption("DynamicResources", vec![error.to_string()]),
        }
    }
    nodes
}

/// Simulates removing all lower-priority pods from a node, then restores those that need not be evicted.
fn select_victims(
    pod: &Pod,
    node: &str,
    snapshot: &mut ClusterSnapshot,
    why: &mut Unschedulable,
) -> Option<Preemption> {
    let removed = remove_lower_priority_pods(pod, node, snapshot);
    if let Some((filter, rejection)) = rejection_on(pod, node, snapshot) {
        why.record_failed_preemption(filter, rejection.reasons);
        removed.into_iter().for_each(|removed| snapshot.put(removed.bound));
        return None;
    }

    // Each pod is put back in turn, and becomes a victim only if the preemptor then no longer fits.
    let mut evicted = Vec::new();
    let mut violations = 0;
    for RemovedPod { bound, violates_budget } in removed {
        let key = bound.pod.key();
        snapshot.put(bound);
        if rejection_on(pod, node, snapshot).is_some() {
            violations += usize::from(violates_budget);
            evicted.extend(snapshot.take(&key));
        }
    }

    let mut victims: Vec<Arc<Pod>> = evicted.iter().map(|bound| bound.pod.clone()).collect();
    victims.sort_by(|left, right| importance(left).cmp(&importance(right)));

    // This was only a simulation. The victims stay in the snapshot until their deletion is observed.
    evicted.into_iter().for_each(|bound| snapshot.put(bound));
    if victims.is_empty() {
        return None;
    }

    let nominees = snapshot.state(node)?.nominated_pods.values();
    let displaced = nominees.filter(|nominee| nominee.priority < pod.priority).cloned().collect();
    Some(Preemption { node: node.to_owned(), victims, displaced, violations })
}

/// A possible victim that was taken out of the snapshot.
struct RemovedPod {
    bound: BoundPod,
    violates_budget: bool,
}

/// Removes the possible victims, and returns them in the order in which to spare them: first those that a disruption
/// budget protects, then by importance.
fn remove_lower_priority_pods(pod: &Pod, node: &str, snapshot: &mut ClusterSnapshot) -> Vec<RemovedPod> {
    let Some(state) = snapshot.state(node) else { return Vec::new() };
    let mut lower: Vec<Arc<Pod>> = state.pods.values().filter(|other| other.priority < pod.priority).cloned().collect();
    lower.sort_by(|left, right| importance(left).cmp(&importance(right)));

    let mut removed = Vec::new();
    for (other, violates_budget) in snapshot.budget_violations(&lower) {
        removed.extend(snapshot.take(&other.key()).map(|bound| RemovedPod { bound, violates_budget }));
    }
    // The sort is stable, so the order of importance holds within each group.
    removed.sort_by_key(|removed| !removed.violates_budget);
    removed
}

/// Returns the first filter that currently rejects a node from [`nodes_with_devices`], and its reasons.
fn rejection_on(pod: &Pod, node: &str, snapshot: &ClusterSnapshot) -> Option<(&'static str, Rejection)> {
    // These lookups succeeded for `place`, and do not depend on the removed pods. If one failed, no victim is chosen.
    let storage = PodVolumes::of(pod, snapshot).ok()?;
    let devices = devices::PodClaims::of(pod, snapshot).ok()?;

    let cycle = Cycle::new(pod, snapshot, storage, devices.verified());
    cycle.rejection(&cycle.candidate(node)?)
}

/// Returns a sort key with the most important pods first: by priority, then by start time.
fn importance(pod: &Pod) -> (Reverse<i32>, bool, &str) {
    (Reverse(pod.priority), pod.started.is_empty(), &pod.started)
}

/// The harm of a preemption. The fields are upstream's criteria, in the order in which they are compared.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    violations: usize,
    highest_priority: i32,
    priority_sum: i64,
    victims: usize,
    /// Whether the most important victim has started, and when. A later start loses less work.
    has_started: bool,
    started: Reverse<String>,
}

impl Preemption {
    fn cost(&self) -> Cost {
        let most_important = self.victims.first();
        let started = most_important.map_or("", |pod| &pod.started);

        Cost {
            violations: self.violations,
            highest_priority: most_important.map_or(i32::MIN, |pod| pod.priority),
            // The offset keeps a victim with a negative priority from lowering the sum.
            priority_sum: self.victims.iter().map(|pod| i64::from(pod.priority) - i64::from(i32::MIN)).sum(),
            victims: self.victims.len(),
            has_started: !started.is_empty(),
            started: Reverse(started.to_owned()),
        }
    }
}
