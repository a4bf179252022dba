//! Which less important pods go so that a pod has a node. Main function: [`preempt`].
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption/>.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::{
    devices,
    place::Cycle,
    pod::Pod,
    snapshot::{Bound, ClusterSnapshot},
    storage::Wants,
    unschedulable::{Preempting, Unschedulable},
};

/// Nodes on which it is tried out, as upstream: more would seldom find better.
const TRIED: usize = 100;

/// What is to be done so that a pod has a node.
#[derive(Clone, Debug)]
pub struct Preemption {
    /// The node.
    pub node: String,
    /// Pods that have to go from it, the most important first.
    pub victims: Vec<Arc<Pod>>,
    /// Less important pods that waited for the same node.
    pub outdone: Vec<Arc<Pod>>,
    /// How many victims a disruption budget would have kept.
    violations: usize,
}

/// The node where least is lost for a pod that none would take as it is; `why` tells then what became of it. The snapshot is the same afterwards.
pub fn preempt(pod: &Pod, snapshot: &mut ClusterSnapshot, why: &mut Unschedulable) -> Option<Preemption> {
    if !matches!(why.preemption, Preempting::Helpless(_)) {
        return None;
    }
    if waits(pod, snapshot) {
        why.preemption = Preempting::Waits;
        return None;
    }
    let nodes = hopeful(pod, snapshot);
    let found = nodes.iter().filter_map(|node| on(pod, node, snapshot)).take(TRIED).min_by_key(Preemption::loss)?;
    why.preemption = Preempting::Done;
    Some(found)
}

/// Whether pods are already going for it.
fn waits(pod: &Pod, snapshot: &ClusterSnapshot) -> bool {
    let node = snapshot.nominated(&pod.key()).and_then(|node| snapshot.state(node));
    node.is_some_and(|state| state.pods.values().any(|other| other.preempted && other.priority < pod.priority))
}

/// Nodes that refuse it for what less important pods may be to blame for.
fn hopeful(pod: &Pod, snapshot: &ClusterSnapshot) -> Vec<String> {
    let (Ok(storage), Ok(devices)) = (Wants::of(pod, snapshot), devices::Wants::of(pod, snapshot)) else {
        return Vec::new();
    };
    let cycle = Cycle::new(pod, snapshot, storage, devices);
    // Evicting pods frees no devices. They are searched for here, within one budget, and not again for each victim.
    let candidates = cycle.candidates().filter(|one| cycle.may_yield(one) && cycle.devices.on(one.node).is_ok());
    candidates.map(|one| one.node.name.clone()).collect()
}

/// Takes all less important pods from a node, and gives back those that do not stand in the way.
fn on(pod: &Pod, node: &str, snapshot: &mut ClusterSnapshot) -> Option<Preemption> {
    let state = snapshot.state(node)?;
    let mut less: Vec<Arc<Pod>> = state.pods.values().filter(|other| other.priority < pod.priority).cloned().collect();
    less.sort_by(|one, other| importance(one).cmp(&importance(other)));
    let outdone = state.awaited.values().filter(|other| other.priority < pod.priority).cloned().collect();
    let (mut guarded, others): (Vec<_>, Vec<_>) =
        snapshot.guarded(&less).into_iter().partition(|(_, guarded)| *guarded);
    guarded.extend(others);
    let taken: Vec<(Bound, bool)> =
        guarded.iter().filter_map(|(pod, guarded)| Some((snapshot.take(&pod.key())?, *guarded))).collect();
    let (mut gone, mut violations) = (Vec::new(), 0);
    let helps = takes(pod, node, snapshot);
    for (bound, is_guarded) in taken {
        let other = bound.pod.clone();
        snapshot.put(bound);
        if helps && !takes(pod, node, snapshot) {
            violations += usize::from(is_guarded);
            gone.extend(snapshot.take(&other.key()));
        }
    }
    let mut victims: Vec<Arc<Pod>> = gone.iter().map(|bound| bound.pod.clone()).collect();
    victims.sort_by(|one, other| importance(one).cmp(&importance(other)));
    gone.into_iter().for_each(|bound| snapshot.put(bound));
    (helps && !victims.is_empty()).then(|| Preemption { node: node.to_owned(), victims, outdone, violations })
}

/// Whether a node from [`hopeful`] would take a pod as things are.
fn takes(pod: &Pod, node: &str, snapshot: &ClusterSnapshot) -> bool {
    let (Ok(storage), Ok(devices)) = (Wants::of(pod, snapshot), devices::Wants::of(pod, snapshot)) else {
        return false;
    };
    let cycle = Cycle::new(pod, snapshot, storage, devices.verified());
    cycle.candidate(node).is_some_and(|candidate| cycle.fits(&candidate))
}

/// Sorts the most important pods first: by priority, then by how long they have run.
fn importance(pod: &Pod) -> (Reverse<i32>, bool, &str) {
    (Reverse(pod.priority), pod.started.is_empty(), &pod.started)
}

impl Preemption {
    /// Sorts the least harm first, as upstream weighs it.
    fn loss(&self) -> (usize, i32, i64, usize, Reverse<(bool, String)>) {
        let highest = self.victims.first().map_or(i32::MIN, |pod| pod.priority);
        let sum = self.victims.iter().map(|pod| i64::from(pod.priority) - i64::from(i32::MIN)).sum();
        let since = self.victims.first().map_or("", |pod| &pod.started);
        (self.violations, highest, sum, self.victims.len(), Reverse((since.is_empty(), since.to_owned())))
    }
}
