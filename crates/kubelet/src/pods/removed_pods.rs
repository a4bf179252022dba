//! Pods that vanish without a graceful deletion: force-deleted pods, and static pods whose manifest changed or is gone.

use std::sync::Arc;
use std::time::Duration;

use api::meta;
use api_json::Value;
use api_views::Pod;
use kubelet_core::observed::{ContainerState, References};
use kubelet_core::{Input, Observed, Outcome, Plan, pod};
use tracing::warn;

use crate::Kubelet;
use crate::pods::pod_worker::{PlanState, PodWorker};

/// How often a new static pod checks whether the one that it replaces has stopped.
pub(crate) const RECHECK: Duration = Duration::from_millis(250);

/// The last known version of a pod, which has its preStop hooks and grace period.
#[derive(Clone, Debug)]
pub(crate) struct LastSeen {
    object: Arc<Value>,
    is_static: bool,
    is_removed: bool,
}

impl PodWorker {
    /// Returns whether this static pod is being cleaned up. If its manifest comes back, the pod has the same UID, and
    /// can start only after the cleanup.
    pub(crate) fn is_removed_static_pod(&self) -> bool {
        self.inner.lock().last_seen.as_ref().is_some_and(|seen| seen.is_static && seen.is_removed)
    }

    /// Marks the pod as removed, and returns its last known version, if there is one.
    fn mark_removed(&self) -> Option<LastSeen> {
        let mut inner = self.inner.lock();
        let seen = inner.last_seen.as_mut()?;
        seen.is_removed = true;
        Some(seen.clone())
    }
}

impl Kubelet {
    /// Keeps a pod's latest version for [`Self::plan_removed`].
    pub(crate) fn remember(&self, worker: &PodWorker, object: &Arc<Value>) {
        let is_static = self.is_static(worker);
        worker.inner.lock().last_seen = Some(LastSeen { object: object.clone(), is_static, is_removed: false });
    }

    fn is_static(&self, worker: &PodWorker) -> bool {
        self.kubelet.pods.manager.static_pods().values().any(|pod| meta::uid(pod) == worker.uid)
    }

    /// Returns whether a new static pod must wait for its previous version, which uses the same ports and host paths.
    pub(crate) fn awaits_predecessor(&self, worker: &PodWorker, object: &Pod) -> bool {
        let is_new = worker.inner.lock().history.first_seen.is_none();
        // No pod is removed before the pod list has synced, so the wait would not end.
        if !is_new || !self.is_static(worker) || !self.kubelet.pods.manager.is_authoritative() {
            return false;
        }

        self.kubelet.runtime.cache.containers().iter().any(|container| {
            let pod = &container.pod;
            let has_same_name = pod.namespace == object.metadata().namespace() && pod.name == object.metadata().name();
            has_same_name
                && matches!(container.state, ContainerState::Running { .. })
                && self.kubelet.pod(&pod.uid).is_none()
        })
    }

    /// Plans the stop of a pod that no longer exists, and then its cleanup.
    pub(crate) fn plan_removed(&self, worker: &Arc<PodWorker>) -> Plan {
        let PlanState { mut history, results, in_flight } = worker.begin_plan();
        let observed = self.observe(worker);
        let now = crate::follow_clock(&mut history);

        if let Some(seen) = worker.mark_removed()
            && !self.kubelet.pods.manager.is_leaving()
            && has_running_container(&observed)
        {
            let pod = Pod::of(&seen.object);
            let input = Input {
                pod,
                observed: &observed,
                history: &history,
                results: &results,
                in_flight: &in_flight,
                references: &References::default(),
                node: &self.kubelet.node_info(),
                rejection: None,
                pending: None,
                evicted: None,
                now,
            };

            // The API removes a running pod only with a grace period of 0. A static pod gets its own.
            let grace_seconds = if seen.is_static { None } else { Some(0) };
            let mut plan = pod::plan_removed(&input, grace_seconds);
            for event in plan.events.drain(..) {
                self.kubelet.recorder.pod(pod, event);
            }
            return plan;
        }

        for result in &results {
            if let Outcome::Failed { message } = &result.outcome {
                warn!(pod = worker.uid, message, "an action failed for a pod that no longer exists");
            }
        }
        pod::plan_orphan(&observed, &history, &results, &in_flight, now)
    }
}

fn has_running_container(observed: &Observed) -> bool {
    observed.containers.iter().any(|container| matches!(container.state, ContainerState::Running { .. }))
}
