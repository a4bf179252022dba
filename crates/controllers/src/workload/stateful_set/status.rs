//! Computes a StatefulSet's status.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/stateful-set-v1/#StatefulSetStatus>.

use api::meta;
use api_json::{Value, json};
use api_views::{ControllerRevision, Pod};

use super::identity::revision_of;
use super::steps::Set;
use crate::workload::set_count;

impl Set<'_> {
    fn counted(&self, is: impl Fn(&Pod) -> bool) -> i64 {
        i64::try_from(self.pods.iter().filter(|pod| is(pod)).count()).unwrap_or(i64::MAX)
    }

    /// Counts the non-terminating pods of a revision.
    pub(super) fn of_revision(&self, revision: &ControllerRevision) -> i64 {
        self.counted(|pod| !meta::is_being_deleted(pod) && revision_of(pod) == meta::name(revision))
    }

    pub(super) fn status(&self) -> Value {
        let (mut current, mut name) = (self.of_revision(self.current), meta::name(self.current));
        let (all, updated) = (self.counted(|_| true), self.of_revision(self.update));
        let (ready, update) = (self.counted(|pod| self.is_ready(pod)), meta::name(self.update));
        let rolling = self.set.spec().update_strategy().type_() == "RollingUpdate";
        if rolling && [updated, ready, all] == [self.desired_replicas(); 3] {
            (current, name) = (updated, update);
        }
        let available = self.counted(|pod| self.is_available(pod));
        let mut status = json!({
            "replicas": all, "availableReplicas": available, "currentRevision": name, "updateRevision": update,
            "collisionCount": self.set.status().collision_count(),
        });
        for (field, number) in [
            ("observedGeneration", meta::generation(self.set)),
            ("readyReplicas", ready),
            ("currentReplicas", current),
            ("updatedReplicas", updated),
        ] {
            set_count(&mut status, field, number);
        }
        if let Some(conditions) = self.set.pointer("/status/conditions") {
            status["conditions"] = conditions.clone();
        }
        status
    }
}
