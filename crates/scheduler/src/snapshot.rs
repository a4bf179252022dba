//! The scheduler's cache of nodes, their pods and the totals that scheduling needs.
//!
//! Updates are incremental: their cost depends on the changed object, not on the cluster's size. A pod can be seen
//! before its node and can outlive it. The node is then a placeholder that accepts no pods.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::amounts::Amounts;
use crate::delta::Delta;
use crate::devices::Devices;
use crate::labels::Labels;
use crate::node::Node;
use crate::pod::{HostPort, Pod};
use crate::storage::Storage;

mod budget;
mod classes;
mod load;
mod nomination;

pub use budget::Budget;
pub(crate) use classes::{Class, Classes};
use nomination::Nomination;

/// The index of a node in the snapshot.
pub(crate) type Slot = usize;

/// The cluster state that scheduling decisions are based on.
#[derive(Clone, Debug, Default)]
pub struct ClusterSnapshot {
    /// Node states by slot. Free slots are reused.
    slots: Vec<NodeState>,
    free: Vec<Slot>,
    by_name: HashMap<String, Slot>,
    node_count: usize,
    pods: HashMap<String, BoundPod>,
    classes: Classes,
    namespaces: HashMap<String, Labels>,
    /// The number of nodes that have each image.
    images: HashMap<String, usize>,
    /// The PVCs, volumes and StorageClasses.
    pub storage: Storage,
    /// The ResourceClaims, devices and DeviceClasses.
    pub devices: Devices,
    /// The number of pods that use each PVC.
    claims: HashMap<String, usize>,
    /// The PodDisruptionBudgets, by namespace and name.
    pub budgets: BTreeMap<String, Budget>,
    /// The nominated node of each preempting pod.
    nominated: HashMap<String, Nomination>,
}

/// A node and the resources that its pods use.
#[derive(Clone, Debug, Default)]
pub struct NodeState {
    /// The node's name.
    pub name: String,
    /// The node, or `None` if only its pods are known.
    pub node: Option<Node>,
    /// The sum of its pods' requests.
    pub requested: Amounts,
    /// The same sum with the default requests used for scoring.
    pub scoring_requested: Amounts,
    /// Its pods, by namespace and name.
    pub pods: BTreeMap<String, Arc<Pod>>,
    /// The host ports in use, each with its number of pods.
    pub ports: BTreeMap<HostPort, usize>,
    /// The pending pods nominated to this node, by namespace and name.
    pub nominated_pods: BTreeMap<String, Arc<Pod>>,
    pub(crate) slot: Slot,
}

impl NodeState {
    /// Updates the totals for a pod that has been removed from `pods`.
    fn subtract_requests(&mut self, removed: &Pod) {
        if !self.requested.is_saturated() && !self.scoring_requested.is_saturated() {
            self.requested.subtract(&removed.requests);
            self.scoring_requested.subtract(&removed.scoring_requests);
            return;
        }

        // A pod that sets `nodeName` can request any amount. A saturated total has lost part of the sum, so subtracting
        // from it would free too much.
        self.requested = Amounts::default();
        self.scoring_requested = Amounts::default();
        for pod in self.pods.values() {
            self.requested.add(&pod.requests);
            self.scoring_requested.add(&pod.scoring_requests);
        }
    }
}

/// A pod that is bound to, or assumed on, a node.
#[derive(Clone, Debug)]
pub(crate) struct BoundPod {
    pub(crate) pod: Arc<Pod>,
    slot: Slot,
    assumed: bool,
}

impl ClusterSnapshot {
    /// Adds or updates a node. Returns whether unschedulable pods may fit now.
    pub fn set_node(&mut self, node: Node) -> bool {
        let slot = self.slot(&node.name);
        let may_help = self.slots[slot].node.as_ref().is_none_or(|old| old.differs(&node));

        self.count_images(slot, Delta::Remove);
        self.node_count += usize::from(self.slots[slot].node.is_none());
        self.slots[slot].node = Some(node);
        self.count_images(slot, Delta::Add);

        may_help
    }

    /// Removes a node. Its pods stay until they are removed.
    pub fn remove_node(&mut self, name: &str) {
        let Some(slot) = self.by_name.get(name).copied() else { return };

        self.count_images(slot, Delta::Remove);
        self.node_count -= usize::from(self.slots[slot].node.take().is_some());
        self.release(slot);
    }

    /// Adds or updates a pod. An unbound pod is not counted, but stays assumed if it already is.
    pub fn set_pod(&mut self, pod: Pod) {
        let key = pod.key();
        let is_assumed = self.pods.get(&key).is_some_and(|bound| bound.assumed && bound.pod.uid == pod.uid);
        // An update from before the binding must not free the room that the binding is about to take.
        if pod.node.is_empty() && !pod.finished && is_assumed {
            return;
        }

        self.remove_pod(&key);
        if !pod.node.is_empty() && !pod.finished {
            let slot = self.slot(&pod.node);
            self.insert(key, BoundPod { pod: pod.into(), slot, assumed: false });
        }
    }

    /// Returns whether setting this bound pod would free resources, because it has shrunk or was assumed on another
    /// node.
    #[must_use]
    pub fn is_freed_by(&self, pod: &Pod) -> bool {
        let Some(cached) = self.pods.get(&pod.key()) else { return false };
        self.slots[cached.slot].name != pod.node || cached.pod.requests.exceeds(&pod.requests)
    }

    /// Removes a pod. `key` is its namespace and name.
    pub fn remove_pod(&mut self, key: &str) {
        self.take(key);
    }

    /// Removes a pod and returns what [`Self::put`] needs to restore it.
    pub(crate) fn take(&mut self, key: &str) -> Option<BoundPod> {
        let bound = self.pods.remove(key)?;

        let state = &mut self.slots[bound.slot];
        state.pods.remove(key);
        state.subtract_requests(&bound.pod);

        for port in &bound.pod.ports {
            if let Some(count) = state.ports.get_mut(port) {
                *count -= 1;
            }
        }
        state.ports.retain(|_, count| *count > 0);

        self.classes.remove(&bound.pod, bound.slot);
        self.count_claims(&bound.pod, Delta::Remove);
        self.release(bound.slot);
        Some(bound)
    }

    /// Undoes [`Self::take`] on a known node.
    pub(crate) fn put(&mut self, bound: BoundPod) {
        self.insert(bound.pod.key(), bound);
    }

    /// Runs `trial` without these pods, and then restores them. `trial` may assume them on any node.
    pub(crate) fn without_pods<T>(&mut self, pods: &[Pod], trial: impl FnOnce(&mut Self) -> T) -> T {
        let mut removed = Vec::new();
        for pod in pods {
            if let Some(bound) = self.take(&pod.key()) {
                removed.push((self.slots[bound.slot].name.clone(), bound));
            }
        }

        let result = trial(self);

        for pod in pods {
            self.remove_pod(&pod.key());
        }
        for (node, bound) in removed {
            // A deleted node loses its slot with its last pod.
            let slot = self.slot(&node);
            self.put(BoundPod { slot, ..bound });
        }
        result
    }

    /// Counts a pod on a node before its binding is observed through [`ClusterSnapshot::set_pod`].
    pub fn assume(&mut self, pod: Arc<Pod>, node: &str) {
        let key = pod.key();
        self.remove_pod(&key);
        let slot = self.slot(node);
        self.insert(key, BoundPod { pod, slot, assumed: true });
    }

    /// Removes an assumed pod whose binding failed.
    pub fn forget(&mut self, key: &str) {
        if self.pods.get(key).is_some_and(|bound| bound.assumed) {
            self.remove_pod(key);
        }
    }

    /// Returns whether the pod is counted on a node.
    #[must_use]
    pub fn holds(&self, key: &str) -> bool {
        self.pods.contains_key(key)
    }

    /// Sets a namespace's labels, for namespace selectors.
    pub fn set_namespace(&mut self, name: &str, labels: Labels) {
        self.namespaces.insert(name.to_owned(), labels);
    }

    /// Removes a namespace.
    pub fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
    }

    /// Returns the number of known nodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.node_count
    }

    /// Returns whether no node is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.node_count == 0
    }

    /// Iterates over the known nodes.
    pub fn nodes(&self) -> impl Iterator<Item = (&NodeState, &Node)> {
        self.slots.iter().filter_map(|state| Some((state, state.node.as_ref()?)))
    }

    pub(crate) fn node(&self, name: &str) -> Option<&Node> {
        self.state(name)?.node.as_ref()
    }

    pub(crate) fn state(&self, name: &str) -> Option<&NodeState> {
        Some(&self.slots[*self.by_name.get(name)?])
    }

    pub(crate) fn classes(&self) -> &Classes {
        &self.classes
    }

    pub(crate) fn node_at(&self, slot: Slot) -> Option<&Node> {
        self.slots[slot].node.as_ref()
    }

    pub(crate) fn labels_of_namespace(&self, name: &str) -> &Labels {
        const NONE: &Labels = &Vec::new();
        self.namespaces.get(name).unwrap_or(NONE)
    }

    pub(crate) fn nodes_with_image(&self, name: &str) -> usize {
        self.images.get(name).copied().unwrap_or_default()
    }

    fn insert(&mut self, key: String, bound: BoundPod) {
        let pod = &bound.pod;
        let state = &mut self.slots[bound.slot];
        state.requested.add(&pod.requests);
        state.scoring_requested.add(&pod.scoring_requests);
        for port in &pod.ports {
            *state.ports.entry(port.clone()).or_default() += 1;
        }
        state.pods.insert(key.clone(), pod.clone());

        self.classes.add(pod, bound.slot);
        self.count_claims(pod, Delta::Add);
        self.pods.insert(key, bound);
    }

    /// Returns a node's slot, allocating one if needed.
    fn slot(&mut self, name: &str) -> Slot {
        if let Some(slot) = self.by_name.get(name) {
            return *slot;
        }

        let slot = self.free.pop().unwrap_or(self.slots.len());
        let state = NodeState { name: name.to_owned(), slot, ..NodeState::default() };
        match self.slots.get_mut(slot) {
            Some(free) => *free = state,
            None => self.slots.push(state),
        }
        self.by_name.insert(name.to_owned(), slot);
        slot
    }

    /// Frees a slot that has no node and no pods.
    fn release(&mut self, slot: Slot) {
        let state = &self.slots[slot];
        if state.node.is_none() && state.pods.is_empty() && state.nominated_pods.is_empty() {
            self.by_name.remove(&state.name);
            self.free.push(slot);
        }
    }

    /// Returns the number of pods that use a PVC.
    pub(crate) fn uses_of_claim(&self, key: &str) -> usize {
        self.claims.get(key).copied().unwrap_or_default()
    }

    fn count_claims(&mut self, pod: &Pod, delta: Delta) {
        for (name, _) in &pod.claims {
            let key = format!("{}/{name}", pod.namespace);
            match delta.apply(self.uses_of_claim(&key)) {
                0 => _ = self.claims.remove(&key),
                count => _ = self.claims.insert(key, count),
            }
        }
    }

    fn count_images(&mut self, slot: Slot, delta: Delta) {
        let Some(node) = &self.slots[slot].node else { return };

        for (name, _) in &node.images {
            let count = self.images.entry(name.clone()).or_default();
            *count = delta.apply(*count);
        }

        if delta == Delta::Remove {
            self.images.retain(|_, count| *count > 0);
        }
    }
}
