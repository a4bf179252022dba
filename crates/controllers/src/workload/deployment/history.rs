//! Prunes old ReplicaSets according to `revisionHistoryLimit`.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/#clean-up-policy>.

use api_views::ReplicaSet;

use super::sets::{REVISION, Rollout, Set};
use crate::resource_ext::ResourceExt;

/// The value that disables the limit.
const NO_LIMIT: i64 = i32::MAX as i64;

impl Rollout<'_> {
    /// Deletes the oldest empty ReplicaSets that exceed the revision history limit.
    pub(super) fn prune_history(&mut self) {
        let limit = self.deployment.spec().revision_history_limit_opt();
        let Some(limit) = limit.filter(|limit| *limit < NO_LIMIT) else { return };

        let alive = |set: &Set| set.object.as_ref().is_some_and(|object| !object.is_being_deleted());
        let mut old: Vec<usize> = self.old().into_iter().filter(|index| alive(&self.sets[*index])).collect();
        let surplus = old.len().saturating_sub(usize::try_from(limit).unwrap_or_default());

        old.sort_by_key(|index| self.sets[*index].int_annotation(REVISION).unwrap_or_default());

        // As upstream, a ReplicaSet that still has pods is kept, and no newer one is deleted in its place.
        for index in old.into_iter().take(surplus) {
            self.sets[index].deleted = is_empty(&self.sets[index]);
        }
    }
}

fn is_empty(set: &Set) -> bool {
    // A status from before the last change of the spec does not prove that there are no pods.
    let is_observed = |object: &ReplicaSet| object.metadata().generation() <= object.status().observed_generation();
    set.size == 0 && set.status().replicas() == 0 && set.object.as_ref().is_some_and(is_observed)
}
