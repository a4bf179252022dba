//! Allows an early eviction only if the pod's replacement could run on another node (ADR 018).
//!
//! Admission gives a replaceable pod a short toleration, but cannot know which nodes will have room when its node fails.
//! Evicting a pod that fits nowhere else gains nothing, and destroys it even if its node was only cut off.

use std::cmp::Reverse;

use api::kinds::pod::POD;
use api::meta;
use api_json::Value;
use api_views::{Pod, Taint};
use jiff::{SignedDuration, Timestamp};
use scheduler::ClusterSnapshot;

use super::{EVICTOR, Tolerance, UNREACHABLE, evict};
use crate::resource_ext::ResourceExt;
use crate::workload::PendingEvent;
use crate::{Plan, View};

/// How often a pod that has to stay is checked again. Changes on other nodes do not enqueue its node.
const RECHECK_INTERVAL: SignedDuration = SignedDuration::from_secs(10);

/// How long the replacement of a deleted pod may take to be created and bound. Its room is reserved meanwhile.
const REPLACEMENT_TIME: SignedDuration = SignedDuration::from_secs(5);

/// Returns whether a pod that has been due since `due` would still stay if it had the ordinary default toleration.
///
/// An eviction is early if it is due only because of the short toleration that admission gives to replaceable pods.
pub(super) fn is_early(view: &dyn View, pod: &Pod, taints: &[&Taint], due: Timestamp, now: Timestamp) -> bool {
    let defaults = view.cluster().default_tolerations;
    let (unreachable, others): (Vec<&Taint>, Vec<&Taint>) = taints.iter().partition(|taint| taint.key() == UNREACHABLE);

    // Any other duration is the user's own choice.
    if !is_replaced_at_once(pod) || Tolerance::wait(pod, &unreachable) != Some(defaults.replaceable) {
        return false;
    }
    if matches!(Tolerance::of(view, pod, &others, now), Tolerance::Until(at) if at <= now) {
        return false;
    }

    now.duration_since(due) < defaults.ordinary - defaults.replaceable
}

/// Evicts those of one node's pods whose replacements fit on other nodes together. `deleted` has its terminating pods.
pub(super) fn evict_replaceable(view: &dyn View, mut pods: Vec<Pod>, deleted: &[Pod], now: Timestamp) -> Plan {
    let mut snapshot = load_snapshot(view);

    for pod in deleted.iter().filter(|pod| is_being_replaced(view, pod, now)) {
        // A replacement that does not fit takes no room.
        reserve(pod, &mut snapshot).ok();
    }

    pods.sort_by_key(|pod| Reverse(pod.spec().priority()));

    let mut plan = Plan::default();
    for pod in pods {
        let Err(reason) = reserve(&pod, &mut snapshot) else {
            plan.actions.extend(evict(&pod, now, &EVICTOR));
            continue;
        };

        let message =
            format!("Waiting for node {}, because no other can run the pod: {reason}", pod.spec().node_name());
        plan.actions.push(PendingEvent::normal("EvictionPostponed", message).record(&pod, EVICTOR.component));
        plan.wake_at = now.checked_add(RECHECK_INTERVAL).ok();
    }
    plan
}

/// Other controllers wait until the old pod has terminated.
fn is_replaced_at_once(pod: &Pod) -> bool {
    pod.controller_ref().is_some_and(|owner| matches!(owner.kind(), "ReplicaSet" | "ReplicationController"))
}

/// Returns whether a pod was evicted so recently that its replacement may not be bound yet.
fn is_being_replaced(view: &dyn View, pod: &Pod, now: Timestamp) -> bool {
    let evicted_at = pod.condition("DisruptionTarget").and_then(|mark| meta::parse_time(mark.last_transition_time()));
    let is_recent = evicted_at.is_some_and(|at| now.duration_since(view.rebase(at)) < REPLACEMENT_TIME);

    is_recent && is_replaced_at_once(pod)
}

fn load_snapshot(view: &dyn View) -> ClusterSnapshot {
    let mut snapshot = ClusterSnapshot::load(|kind| view.list(kind, "").map(|object| Value::clone(&object)).collect());

    for pod in view.list(&POD, "").filter_map(|object| scheduler::Pod::read(&object).ok()) {
        snapshot.set_pod(pod);
    }
    snapshot
}

/// Reserves space in the snapshot for a pod's replacement. Fails if it fits on no other node.
fn reserve(pod: &Pod, snapshot: &mut ClusterSnapshot) -> Result<(), Box<scheduler::Unschedulable>> {
    match scheduler::Pod::read(pod.as_value()) {
        Ok(pod) => scheduler::reserve_replacement(&pod, snapshot),
        // Without a prediction, the toleration applies as it is written.
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests;
