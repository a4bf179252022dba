//! Computes a StatefulSet's status.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/stateful-set-v1/#StatefulSetStatus>.

use api_json::{Value, json};
use api_views::{ControllerRevision, Pod};

use super::identity::revision_of;
use super::steps::Set;
use crate::resource_ext::ResourceExt;
use crate::workload::{set_count, to_count};

impl Set<'_> {
    fn count_pods(&self, matches: impl Fn(&Pod) -> bool) -> i64 {
        to_count(self.pods.iter().filter(|pod| matches(pod)).count())
    }

    /// Counts the non-terminating pods of a revision.
    pub(super) fn of_revision(&self, revision: &ControllerRevision) -> i64 {
        self.count_pods(|pod| !pod.is_being_deleted() && revision_of(pod) == revision.name())
    }

    pub(super) fn status(&self) -> Value {
        let replicas = to_count(self.pods.len());
        let updated = self.of_revision(self.update);
        let ready = self.count_pods(|pod| self.is_ready(pod));

        // Once a rolling update is complete, its revision becomes the current one.
        let is_rolling = self.set.spec().update_strategy().type_() == "RollingUpdate";
        let is_complete = replicas == self.desired_replicas() && updated == replicas && ready == replicas;
        let current = if is_rolling && is_complete { self.update } else { self.current };

        let mut status = json!({
            "replicas": replicas,
            "availableReplicas": self.count_pods(|pod| self.is_available(pod)),
            "currentRevision": current.name(),
            "updateRevision": self.update.name(),
            "collisionCount": self.set.status().collision_count(),
        });
        set_count(&mut status, "observedGeneration", self.set.metadata().generation());
        set_count(&mut status, "readyReplicas", ready);
        set_count(&mut status, "currentReplicas", self.of_revision(current));
        set_count(&mut status, "updatedReplicas", updated);

        if let Some(conditions) = self.set.as_value().pointer("/status/conditions") {
            status["conditions"] = conditions.clone();
        }
        status
    }
}
