//! The [`Round`] methods for pods that fit on no node: evicting victims, and keeping nominations up to date.
//!
//! A pod's `nominatedNodeName` is an input only until this scheduler changes the nomination. From then on the snapshot
//! is authoritative and the field is repaired to match, so a late write cannot bring back an old reservation.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use scheduler::{Pod, Preemption, Unschedulable, preempt};
use supervisor::Error;
use tracing::{debug, warn};

use super::hints::Hint;
use super::pending::QueuedPod;
use super::round::{Round, WriteResult};

/// Concurrent evictions for one preemptor, as upstream.
const MAX_EVICTIONS: usize = 16;

impl Round {
    /// Preempts other pods if that helps, and reports why the pod has to wait.
    pub(super) fn on_unschedulable(&mut self, key: &str, waiting: &QueuedPod, mut why: Unschedulable) {
        let pod = &waiting.pod;
        let preemption = preempt(pod, &mut self.snapshot, &mut why);
        self.observe_attempt(self.pending.attempt(key), "unschedulable");
        self.free(&pod.uid, why.to_free.as_slice());

        if why.clears_nomination() {
            self.decide_nomination(pod, "");
        }
        let is_evicting = preemption.is_some_and(|preemption| self.start_preemption(pod, preemption));

        let message = why.to_string();
        debug!(pod = key, message, "pod is unschedulable");
        let client = self.client.clone();
        let object = waiting.object.clone();
        self.spawn_status_write(async move { client.report_failed(&object, "Unschedulable", &message).await });
        self.publish_nomination(pod);

        // The pod stays out of the queue until its victims are marked, or another attempt could choose more victims.
        if !is_evicting {
            self.pending.park(key, self.now(), why.rejected_by);
        }
    }

    /// Nominates the node and starts making room on it. Returns whether evictions are under way.
    fn start_preemption(&mut self, pod: &Arc<Pod>, preemption: Preemption) -> bool {
        let Preemption { node, victims, displaced, .. } = preemption;
        debug!(pod = pod.key(), node, victims = victims.len(), "preempting pods");
        self.decide_nomination(pod, &node);

        for nominee in displaced {
            self.decide_nomination(&nominee, "");
            self.publish_nomination(&nominee);
        }

        let mut to_evict = Vec::new();
        for victim in victims {
            if self.reserved.get(&victim.key()).is_some() {
                // It still waits for its claims, so it can get another node instead of being deleted.
                self.unreserve(&victim.key(), "DefaultPreemption", "preempted by a pod with a higher priority");
            } else if !victim.deleting {
                to_evict.push(victim);
            }
        }
        if to_evict.is_empty() {
            return false;
        }

        self.metrics().preemption_victims.observe(to_evict.len() as f64);
        self.spawn_evictions(pod.clone(), to_evict, node);
        true
    }

    fn spawn_evictions(&mut self, preemptor: Arc<Pod>, victims: Vec<Arc<Pod>>, node: String) {
        let client = self.client.clone();
        self.binds.spawn(async move {
            let evictions: Vec<_> = victims.iter().map(|victim| client.evict(victim, &preemptor.uid, &node)).collect();
            let result = stream::iter(evictions).buffer_unordered(MAX_EVICTIONS).try_collect().await;
            WriteResult::Evicted(preemptor, result)
        });
    }

    /// Returns a preemptor to the queue. It keeps its nomination, because some victims may be gone even after an error.
    pub(super) fn on_evicted(&mut self, preemptor: &Pod, result: Result<(), Error>) {
        let key = preemptor.key();
        if !self.pending.contains(&key, &preemptor.uid) {
            return;
        }

        match result {
            Ok(()) => self.pending.retry(&key, self.now()),
            Err(error) => {
                warn!(%error, preemptor = key, "failed to preempt a pod");
                self.pending.failed(&key, self.now());
            }
        }
    }

    /// Reconciles the snapshot with a new revision of a queued pod.
    pub(super) fn observe_nomination(&mut self, pod: &Arc<Pod>) {
        let key = pod.key();
        if self.snapshot.holds(&key) {
            // The pod is assumed on a node, and a nomination would count it twice.
            return;
        }
        if !self.pending.has_decided_nomination(&key) {
            return self.set_nomination(pod, &pod.nominated);
        }

        let node = self.nominated_node(&key);
        self.set_nomination(pod, &node);
        self.publish_nomination(pod);
    }

    /// Ends the nomination of a pod that now counts on `node`, or on no node if that is empty.
    pub(super) fn end_nomination(&mut self, key: &str, node: &str) {
        if self.snapshot.nominated(key).is_some_and(|nominated| nominated != node) {
            self.hints.insert(Hint::ResourcesFreed);
        }
        self.snapshot.withdraw(key);
    }

    fn nominated_node(&self, key: &str) -> String {
        self.snapshot.nominated(key).unwrap_or_default().to_owned()
    }

    fn set_nomination(&mut self, pod: &Arc<Pod>, node: &str) {
        self.end_nomination(&pod.key(), node);
        self.snapshot.nominate(pod, node);
    }

    /// Sets a pod's nomination, or clears it if `node` is empty. If that differs from the pod's own field, the field is
    /// no longer an input.
    fn decide_nomination(&mut self, pod: &Arc<Pod>, node: &str) {
        if pod.nominated != node {
            self.pending.mark_nomination_decided(&pod.key());
        }
        self.set_nomination(pod, node);
    }

    /// Starts writing `nominatedNodeName` if it differs from the snapshot.
    fn publish_nomination(&mut self, pod: &Arc<Pod>) {
        let node = self.nominated_node(&pod.key());
        if pod.nominated == node {
            return;
        }

        let client = self.client.clone();
        let pod = pod.clone();
        self.binds.spawn(async move {
            let result = client.nominate(&pod, &node).await;
            WriteResult::Nominated(pod.key(), result)
        });
    }

    /// Schedules another attempt after a failed write, which then repeats the write.
    pub(super) fn on_nomination_written(&mut self, key: &str, result: Result<(), Error>) {
        if let Err(error) = result {
            debug!(%error, pod = key, "failed to update the nominated node");
            if self.pending.is_parked(key) {
                self.pending.failed(key, self.now());
            }
        }
    }
}
