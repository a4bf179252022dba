//! Nominations, which reserve capacity on a node for a pod while its victims terminate.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption/#user-exposed-information>.

use std::sync::Arc;

use super::{ClusterSnapshot, NodeState, Slot};
use crate::amounts::Amounts;
use crate::node::Node;
use crate::pod::Pod;

/// A pending pod and its nominated node.
#[derive(Clone, Debug)]
pub(super) struct Nomination {
    pod: Arc<Pod>,
    slot: Slot,
}

impl ClusterSnapshot {
    /// Nominates a node for a pod. An empty name clears the nomination.
    pub fn nominate(&mut self, pod: &Arc<Pod>, node: &str) {
        self.withdraw(&pod.key());
        if !node.is_empty() {
            let slot = self.slot(node);
            self.slots[slot].nominated_pods.insert(pod.key(), pod.clone());
            self.nominated.insert(pod.key(), Nomination { pod: pod.clone(), slot });
        }
    }

    /// Clears a pod's nomination.
    pub fn withdraw(&mut self, key: &str) {
        if let Some(Nomination { slot, .. }) = self.nominated.remove(key) {
            self.slots[slot].nominated_pods.remove(key);
            self.release(slot);
        }
    }

    /// Returns a pod's nominated node.
    #[must_use]
    pub fn nominated(&self, key: &str) -> Option<&str> {
        self.nominated.get(key).map(|nomination| self.slots[nomination.slot].name.as_str())
    }

    pub(crate) fn has_nominations(&self) -> bool {
        !self.nominated.is_empty()
    }

    /// Returns the nominated pods whose priority is higher than `priority`, each with its node.
    pub(crate) fn nominated_above(&self, priority: i32) -> impl Iterator<Item = (&Pod, &Node)> {
        self.nominated
            .values()
            .filter(move |nomination| nomination.pod.priority > priority)
            .filter_map(|nomination| Some((&*nomination.pod, self.node_at(nomination.slot)?)))
    }
}

impl NodeState {
    /// Returns the other nominated pods of equal or higher priority. Filters treat them as if they ran on this node,
    /// except that they satisfy no affinity, because they may end up elsewhere.
    pub(crate) fn nominated_ahead<'a>(&'a self, pod: &'a Pod) -> impl Iterator<Item = &'a Arc<Pod>> {
        self.nominated_pods.values().filter(|other| other.priority >= pod.priority && other.uid != pod.uid)
    }

    /// Returns the total requests of those pods.
    pub(crate) fn requests_nominated_ahead(&self, pod: &Pod) -> Amounts {
        let mut total = Amounts::default();
        self.nominated_ahead(pod).for_each(|other| total.add(&other.requests));
        total
    }
}
