//! Deployment conditions: Progressing, Available and ReplicaFailure.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/#deployment-status>.

use api::{condition, meta};
use api_json::json;
use api_views::{Condition, DeploymentStatus};
use jiff::{SignedDuration, Timestamp};

use super::sets::Rollout;

pub(super) const PROGRESSING: &str = "Progressing";

/// The reason for a rollout that exceeded its deadline.
pub(super) const TIMED_OUT: &str = "ProgressDeadlineExceeded";

/// The reason for a completed rollout.
pub(super) const DONE: &str = "NewReplicaSetAvailable";

/// The `progressDeadlineSeconds` value that disables the deadline.
const NO_DEADLINE: i64 = i32::MAX as i64;

/// A Deployment condition.
#[derive(Clone, Debug)]
pub(super) struct DeploymentCondition {
    kind: &'static str,
    status: &'static str,
    reason: String,
    message: String,
    /// The last transition time, if it is copied from another object.
    since: Option<String>,
}

impl DeploymentCondition {
    pub(super) fn progressing(reason: &str, message: String) -> Self {
        Self::of(PROGRESSING, "True", reason, message)
    }

    pub(super) fn stopped(reason: &str, message: String) -> Self {
        Self::of(PROGRESSING, "False", reason, message)
    }

    pub(super) fn of(kind: &'static str, status: &'static str, reason: &str, message: impl Into<String>) -> Self {
        Self { kind, status, reason: reason.to_owned(), message: message.into(), since: None }
    }

    /// Copies a ReplicaSet's ReplicaFailure condition.
    pub(super) fn of_set(condition: &Condition) -> Self {
        let status = if condition.status() == "True" { "True" } else { "False" };
        let since = condition.last_transition_time().to_owned();
        Self { since: Some(since), ..Self::of("ReplicaFailure", status, condition.reason(), condition.message()) }
    }
}

pub(super) fn find<'a>(status: &'a DeploymentStatus, kind: &str) -> Option<&'a api_views::DeploymentCondition> {
    status.conditions().iter().find(|condition| condition.type_() == kind)
}

/// Sets a condition, unless one with the same status and reason exists.
pub(super) fn set(status: &mut DeploymentStatus, desired: &DeploymentCondition, now: Timestamp) {
    let existing = find(status, desired.kind).filter(|existing| existing.status() == desired.status);
    if existing.is_some_and(|existing| existing.reason() == desired.reason) {
        return;
    }

    let updated = desired.since.clone().unwrap_or_else(|| meta::time(now));
    let since = existing.map(|existing| existing.last_transition_time());
    let new = json!({
        "type": desired.kind, "status": desired.status, "reason": desired.reason, "message": desired.message,
        "lastUpdateTime": updated, "lastTransitionTime": since.unwrap_or(&updated),
    });

    condition::remove(status.as_value_mut(), desired.kind); // The most recently updated condition goes last.
    condition::set(status.as_value_mut(), new, now);
}

impl Rollout<'_> {
    pub(super) fn set_condition(&mut self, condition: &DeploymentCondition) {
        set(&mut self.status, condition, self.now);
    }

    pub(super) fn deadline_seconds(&self) -> Option<i64> {
        let seconds = self.deployment.spec().progress_deadline_seconds_opt();
        seconds.filter(|seconds| *seconds < NO_DEADLINE)
    }

    pub(super) fn has_deadline(&self) -> bool {
        self.deadline_seconds().is_some()
    }

    /// Returns the current Progressing condition.
    pub(super) fn progress(&self) -> Option<&api_views::DeploymentCondition> {
        find(&self.status, PROGRESSING)
    }

    /// Records that the Deployment was paused or resumed. No progress is expected while it is paused.
    pub(super) fn update_paused_condition(&mut self) {
        let reason = self.progress().map_or("", |progress| progress.reason());
        if !self.has_deadline() || reason == TIMED_OUT {
            return;
        }

        let unknown = |reason: &str, message: &str| DeploymentCondition::of(PROGRESSING, "Unknown", reason, message);
        let was_paused = reason == "DeploymentPaused";
        if self.is_paused() && !was_paused {
            self.set_condition(&unknown("DeploymentPaused", "Deployment is paused"));
        } else if was_paused && !self.is_paused() {
            self.set_condition(&unknown("DeploymentResumed", "Deployment is resumed"));
        }
    }

    /// Returns the progress deadline, counted from the last progress.
    pub(super) fn deadline(&self, status: &DeploymentStatus) -> Option<Timestamp> {
        let since = meta::parse_time(find(status, PROGRESSING)?.last_update_time())?;
        self.view.rebase(since).checked_add(SignedDuration::from_secs(self.deadline_seconds()?)).ok()
    }
}
