//! Nominations, which reserve capacity on a node for a pod while its victims terminate.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption/#user-exposed-information>.

use std::sync::Arc;

use super::{ClusterSnapshot, NodeState};
use crate::amounts::Amounts;
use crate::pod::Pod;

impl ClusterSnapshot {
    /// Nominates a node for a pod. An empty name clears the nomination.
    pub fn nominate(&mut self, pod: &Arc<Pod>, node: &str) {
        self.withdraw(&pod.key());
        if !node.is_empty() {
            let slot = self.slot(node);
            self.slots[slot].nominated_pods.insert(pod.key(), pod.clone());
            self.nominated.insert(pod.key(), node.to_owned());
        }
    }

    /// Clears a pod's nomination.
    pub fn withdraw(&mut self, key: &str) {
        let node = self.nominated.remove(key);
        if let Some(slot) = node.and_then(|node| self.by_name.get(&node).copied()) {
            self.slots[slot].nominated_pods.remove(key);
            self.release(slot);
        }
    }

    /// Returns a pod's nominated node.
    #[must_use]
    pub fn nominated(&self, key: &str) -> Option<&str> {
        self.nominated.get(key).map(String::as_str)
    }
}

impl NodeState {
    /// Returns the other nominated pods of equal or higher priority.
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
