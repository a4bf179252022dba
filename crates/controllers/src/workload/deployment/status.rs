//! Computes a Deployment's status: replica counts and rollout progress.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/#deployment-status>.

use api::condition;
use api::kinds::deployment::DEPLOYMENT;
use api_json::Value;
use api_views::{Condition, DeploymentStatus, ReplicaSetStatus};
use jiff::SignedDuration;

use super::conditions::{DONE, DeploymentCondition, PROGRESSING, TIMED_OUT};
use super::sets::{REVISION, Rollout, Set};
use crate::Action;
use crate::resource_ext::ResourceExt;
use crate::workload::set_count;

/// The condition for pods that could not be created or deleted.
const FAILURE: &str = "ReplicaFailure";

impl Rollout<'_> {
    /// Updates the replica counts and the Available condition.
    pub(super) fn update_status(&mut self) {
        let available = self.total_status(ReplicaSetStatus::available_replicas);
        let updated = self.new_set().map_or(0, |set| set.status().replicas());
        for (field, number) in [
            ("observedGeneration", self.deployment.metadata().generation()),
            ("replicas", self.total_status(ReplicaSetStatus::replicas)),
            ("updatedReplicas", updated),
            ("readyReplicas", self.total_status(ReplicaSetStatus::ready_replicas)),
            ("availableReplicas", available),
            ("unavailableReplicas", (self.total() - available).max(0)),
        ] {
            set_count(self.status.as_value_mut(), field, number);
        }
        self.update_terminating();

        let condition = if available >= self.desired - self.max_unavailable() {
            let message = "Deployment has minimum availability.";
            DeploymentCondition::of("Available", "True", "MinimumReplicasAvailable", message)
        } else {
            let message = "Deployment does not have minimum availability.";
            DeploymentCondition::of("Available", "False", "MinimumReplicasUnavailable", message)
        };
        self.set_condition(&condition);
    }

    /// Sets `terminatingReplicas` only if every ReplicaSet reports it.
    fn update_terminating(&mut self) {
        let terminating = |set: &Set| set.status().terminating_replicas_opt();
        let total: Option<i64> = self.sets.iter().map(terminating).sum();

        let Some(status) = self.status.as_value_mut().as_object_mut() else { return };
        match total {
            Some(total) => _ = status.insert("terminatingReplicas", total.into()),
            None => _ = status.remove("terminatingReplicas"),
        }
    }

    /// Updates the replica counts and all conditions, including rollout progress.
    pub(super) fn update_rollout_status(&mut self) {
        self.update_status();
        if !self.has_deadline() {
            condition::remove(self.status.as_value_mut(), PROGRESSING);
        }

        // After a completed rollout, scaling or a failing pod must not start the progress deadline again.
        let done = self.progress().is_some_and(|existing| existing.reason() == DONE);
        let settled = done && self.status.replicas() == self.status.updated_replicas();
        if self.has_deadline() && !settled {
            self.update_progress();
        }

        match self.failure() {
            Some(failure) => self.set_condition(&failure),
            None => condition::remove(self.status.as_value_mut(), FAILURE),
        }
        self.wake_at_deadline();
    }

    /// Sets the Progressing condition if the rollout is complete, has advanced or has timed out.
    fn update_progress(&mut self) {
        let subject = match self.new_set() {
            Some(set) => format!("ReplicaSet {:?}", set.name),
            None => format!("Deployment {:?}", self.deployment.name()),
        };

        if self.is_complete(&self.status) {
            self.set_condition(&DeploymentCondition::progressing(
                DONE,
                format!("{subject} has successfully progressed."),
            ));
        } else if self.progresses() {
            self.record_progress(format!("{subject} is progressing."));
        } else if self.has_timed_out() {
            self.set_condition(&DeploymentCondition::stopped(
                TIMED_OUT,
                format!("{subject} has timed out progressing."),
            ));
        }
    }

    /// Records progress. Each step restarts the deadline, so `lastUpdateTime` changes even if the message does not.
    fn record_progress(&mut self, message: String) {
        let existing = self.progress().filter(|existing| existing.status() == "True");
        let since = existing.map(|existing| existing.last_transition_time().to_owned());

        condition::remove(self.status.as_value_mut(), PROGRESSING);
        self.set_condition(&DeploymentCondition::progressing("ReplicaSetUpdated", message));

        // The status did not change, so restore its transition time.
        let Some(since) = since else { return };
        let list = self.status.as_value_mut().get_mut("conditions").and_then(Value::as_array_mut);
        let new = list.and_then(|list| list.iter_mut().find(|existing| Condition::of(existing).type_() == PROGRESSING));
        if let Some(new) = new {
            new["lastTransitionTime"] = since.into();
        }
    }

    /// Returns whether all pods are updated and available, according to a status.
    fn is_complete(&self, status: &DeploymentStatus) -> bool {
        [status.updated_replicas(), status.replicas(), status.available_replicas()] == [self.desired; 3]
    }

    /// Returns whether the stored status is current and complete.
    pub(super) fn is_stored_complete(&self) -> bool {
        let stored = self.deployment.status();
        self.is_complete(stored) && stored.observed_generation() >= self.deployment.metadata().generation()
    }

    /// Returns whether the counts have improved compared with the stored status.
    fn progresses(&self) -> bool {
        let computed = &self.status;
        let stored = self.deployment.status();

        computed.updated_replicas() > stored.updated_replicas()
            || computed.ready_replicas() > stored.ready_replicas()
            || computed.available_replicas() > stored.available_replicas()
            || computed.replicas() - computed.updated_replicas() < stored.replicas() - stored.updated_replicas()
    }

    fn has_timed_out(&self) -> bool {
        match self.progress().map_or("", |existing| existing.reason()) {
            TIMED_OUT => true,
            DONE => false,
            _ => self.deadline(&self.status).is_some_and(|deadline| deadline < self.now),
        }
    }

    fn wake_at_deadline(&mut self) {
        let reason = self.progress().map_or("", |existing| existing.reason());
        if self.is_complete(&self.status) || reason == TIMED_OUT || reason == DONE {
            return;
        }

        if let Some(deadline) = self.deadline(&self.status) {
            // `has_timed_out` needs a time strictly after the deadline.
            let a_little_later = deadline.saturating_add(SignedDuration::from_secs(1)).unwrap_or(deadline);
            self.wake(a_little_later);
        }
    }

    /// Returns the newest ReplicaSet's ReplicaFailure condition, or else that of any other.
    fn failure(&self) -> Option<DeploymentCondition> {
        let failure_of = |set: &Set| set.object.as_ref()?.condition(FAILURE).map(DeploymentCondition::of_set);
        self.new_set().and_then(failure_of).or_else(|| self.sets.iter().find_map(failure_of))
    }

    /// Writes the status together with the revision annotation.
    pub(super) fn write_status(&self) -> Option<Action> {
        let is_same_revision = self.deployment.annotation(REVISION) == self.revision.as_deref();
        if is_same_revision && *self.deployment.status() == self.status {
            return None;
        }

        let mut object = self.deployment.to_value();
        object["status"] = self.status.to_value();
        if let Some(revision) = &self.revision {
            object["metadata"]["annotations"][REVISION] = revision.as_str().into();
        }
        Some(Action::Update { kind: DEPLOYMENT.clone(), part: "status", object })
    }
}
