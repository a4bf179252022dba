//! Prunes old ReplicaSets according to `revisionHistoryLimit`.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/#clean-up-policy>.

use api::meta;
use api_views::ReplicaSet;

use super::sets::{REVISION, Rollout, Set};

/// The value that disables the limit.
const NO_LIMIT: i64 = i32::MAX as i64;

impl Rollout<'_> {
    /// Deletes the oldest empty ReplicaSets that exceed the revision history limit.
    pub(super) fn prune_history(&mut self) {
        let limit = self.deployment.spec().revision_history_limit_opt();
        let Some(limit) = limit.filter(|limit| *limit < NO_LIMIT) else { return };
        let alive = |set: &Set| set.object.as_ref().is_some_and(|object| !meta::is_being_deleted(object));
        let mut old: Vec<usize> = self.old().into_iter().filter(|at| alive(&self.sets[*at])).collect();
        let surplus = old.len().saturating_sub(usize::try_from(limit).unwrap_or_default());
        old.sort_by_key(|at| self.sets[*at].int_annotation(REVISION).unwrap_or_default());
        for at in old.into_iter().take(surplus) {
            self.sets[at].deleted = is_empty(&self.sets[at]);
        }
    }
}

fn is_empty(set: &Set) -> bool {
    let is_observed = |object: &ReplicaSet| meta::generation(object) <= object.status().observed_generation();
    set.size == 0 && set.status().replicas() == 0 && set.object.as_ref().is_some_and(is_observed)
}
