//! Predicts whether pods could be scheduled on another node, after an eviction or a move of their local volumes.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_json::{Value, json};
use api_views::ResourceClaim;

use crate::devices::PodClaims;
use crate::place::{Cycle, place};
use crate::pod::Pod;
use crate::preempt::preempt;
use crate::snapshot::ClusterSnapshot;
use crate::storage::PodVolumes;
use crate::unschedulable::Unschedulable;

/// Pods that are deleted and recreated on the node that their volumes move to.
#[derive(Debug)]
pub struct Relocation {
    /// The pods as they are now.
    current: Vec<Pod>,
    /// The pods as their controllers will recreate them.
    replacements: Vec<Arc<Pod>>,
}

/// The scheduler's reason for rejecting a node.
#[derive(Debug, thiserror::Error)]
#[error("cannot run pod {pod}: {reason}")]
pub struct RelocationError {
    pod: String,
    reason: String,
}

impl Relocation {
    /// `pods` may be bound, pending or terminating. `claims` has the `namespace/name` of each claim that moves.
    #[must_use]
    pub fn new(pods: Vec<Pod>, claims: &BTreeSet<String>) -> Self {
        // On a dead node, a terminating pod remains long after a ReplicaSet has replaced it.
        let is_replaced = |pod: &Pod| pod.deleting && pods.iter().any(|other| replaces(other, pod));
        let recreated = pods.iter().filter(|pod| !is_replaced(pod));

        let replacements = recreated.map(|pod| Arc::new(replacement(pod, claims))).collect();
        Self { current: pods, replacements }
    }

    /// Returns whether [`Self::check`] needs all pods in the snapshot. Otherwise it needs only the pods on the node,
    /// and those that have an anti-affinity.
    #[must_use]
    pub fn needs_all_pods(&self) -> bool {
        self.replacements
            .iter()
            .any(|pod| !pod.pod_affinity.is_empty() || !pod.pod_anti_affinity.is_empty() || !pod.spread.is_empty())
    }

    /// Counts the pods on `node` instead of their current nodes.
    pub fn assume(&self, node: &str, snapshot: &mut ClusterSnapshot) {
        for pod in &self.current {
            snapshot.remove_pod(&pod.key());
        }
        for pod in &self.replacements {
            snapshot.assume(pod.clone(), node);
        }
    }

    /// Checks that all pods together pass the filters on `node`, without preemption. The snapshot is left as it was.
    ///
    /// # Errors
    /// Returns the reason for one pod that does not fit.
    pub fn check(&self, node: &str, snapshot: &mut ClusterSnapshot) -> Result<(), RelocationError> {
        let allocated = self.deallocate_devices(snapshot);
        let result = snapshot.without_pods(&self.current, |snapshot| self.assume_if_feasible(node, snapshot));

        for (key, claim) in allocated {
            snapshot.devices.set_claim(&key, Some(claim));
        }
        result
    }

    /// Like [`Self::check`], but the pods also fit if the scheduler would preempt other pods on `node` for them.
    ///
    /// # Errors
    /// Returns the reason for one pod that does not fit even then.
    pub fn check_with_preemption(&self, node: &str, snapshot: &mut ClusterSnapshot) -> Result<(), RelocationError> {
        let Err(error) = self.check(node, snapshot) else { return Ok(()) };

        // Only a pod that all of them may preempt is certain to make room, in whichever order they are scheduled.
        let is_victim = |other: &Pod| self.replacements.iter().all(|pod| pod.preempts && other.priority < pod.priority);
        let bound = snapshot.state(node).into_iter().flat_map(|state| state.pods.values());
        let victims: Vec<Pod> = bound.filter(|other| is_victim(other)).map(|other| Pod::clone(other)).collect();
        if victims.is_empty() {
            return Err(error);
        }

        snapshot.without_pods(&victims, |snapshot| self.check(node, snapshot))
    }

    /// Assumes all the replacement pods on `node`, or fails with the reason why one of them does not fit.
    fn assume_if_feasible(&self, node: &str, snapshot: &mut ClusterSnapshot) -> Result<(), RelocationError> {
        let mut pending = self.replacements.clone();

        // One pod may have an affinity for another, so rejected pods are retried as long as any pod fits.
        loop {
            let count = pending.len();
            let mut first_error = None;
            for pod in std::mem::take(&mut pending) {
                match filter(&pod, node, snapshot) {
                    Ok(()) => snapshot.assume(pod, node),
                    Err(error) => {
                        first_error.get_or_insert(error);
                        pending.push(pod);
                    }
                }
            }

            let Some(error) = first_error else { return Ok(()) };
            if pending.len() == count {
                return Err(error);
            }
        }
    }

    /// Deallocates the ResourceClaims that no other pod uses, as deleting the pods will. Returns them as they were.
    fn deallocate_devices(&self, snapshot: &mut ClusterSnapshot) -> Vec<(String, Value)> {
        let mut keys = BTreeSet::new();
        for pod in &self.current {
            let names = pod.device_claims.iter().filter_map(|reference| reference.claim.as_ref());
            keys.extend(names.map(|name| format!("{}/{name}", pod.namespace)));
        }

        let mut originals = Vec::new();
        for key in keys {
            let Some(claim) = snapshot.devices.claim(&key).cloned() else { continue };
            let consumers = ResourceClaim::of(&claim).status().reserved_for();
            if !consumers.iter().all(|consumer| self.current.iter().any(|pod| pod.uid == consumer.uid())) {
                continue;
            }

            let mut deallocated = claim.clone();
            deallocated["status"] = json!({});
            snapshot.devices.set_claim(&key, Some(deallocated));
            originals.push((key, claim));
        }
        originals
    }
}

/// Counts the replacement of a pod on an unreachable node where the scheduler would put it, with preemption if needed.
///
/// # Errors
/// Returns why no node can run the replacement. The snapshot is then left as it was.
pub fn reserve_replacement(pod: &Pod, snapshot: &mut ClusterSnapshot) -> Result<(), Box<Unschedulable>> {
    // The old pod terminates only when its node returns, so it keeps its claims and still repels other pods.
    snapshot.set_pod(Pod { deleting: true, ..pod.clone() });

    // No real pod has a slash in its name.
    let mut new = replacement(pod, &BTreeSet::new());
    new.name.push_str("/replacement");

    let relocation = Relocation::new(vec![pod.clone()], &BTreeSet::new());
    let allocated = relocation.deallocate_devices(snapshot);
    let node = place_or_preempt(&new, snapshot);
    for (key, claim) in allocated {
        snapshot.devices.set_claim(&key, Some(claim));
    }

    match &node {
        Ok(node) => snapshot.assume(Arc::new(new), node),
        Err(_) => snapshot.set_pod(pod.clone()),
    }
    node.map(drop)
}

/// Returns a node for the pod, and removes the pods that it would preempt there.
fn place_or_preempt(pod: &Pod, snapshot: &mut ClusterSnapshot) -> Result<String, Box<Unschedulable>> {
    let mut reasons = match place(pod, snapshot) {
        Ok(placement) => return Ok(placement.node),
        Err(reasons) => reasons,
    };

    let preemption = preempt(pod, snapshot, &mut reasons).ok_or(reasons)?;
    for victim in &preemption.victims {
        snapshot.remove_pod(&victim.key());
    }
    Ok(preemption.node)
}

fn replaces(new: &Pod, old: &Pod) -> bool {
    !new.deleting && !new.controller.is_empty() && new.controller == old.controller
}

fn replacement(pod: &Pod, moving: &BTreeSet<String>) -> Pod {
    let mut new = Pod { node: String::new(), deleting: false, ..pod.clone() };

    // Moving volumes will be on the node, and ephemeral ones are created again, so neither restricts the choice.
    new.claims.retain(|(name, is_ephemeral)| !is_ephemeral && !moving.contains(&format!("{}/{name}", pod.namespace)));
    // A ResourceClaim that is not generated yet cannot be checked.
    new.device_claims.retain(|reference| reference.claim.is_some());
    new
}

/// Runs the scheduler's filters for a pod on one node, and fails with the first rejection.
fn filter(pod: &Pod, node: &str, snapshot: &ClusterSnapshot) -> Result<(), RelocationError> {
    let reject = |reason: String| RelocationError { pod: pod.name.clone(), reason };
    let storage = PodVolumes::of(pod, snapshot).map_err(|error| reject(error.to_string()))?;
    let devices = PodClaims::of(pod, snapshot).map_err(|error| reject(error.to_string()))?;

    let cycle = Cycle::new(pod, snapshot, storage, devices);
    let candidate = cycle.candidate(node).ok_or_else(|| reject("node not found".into()))?;
    match cycle.rejection(&candidate) {
        Some((_, rejection)) => Err(reject(rejection.reasons.join(", "))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
