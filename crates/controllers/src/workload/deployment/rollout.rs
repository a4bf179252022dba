//! One step of a RollingUpdate or Recreate rollout.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/#strategy>.

use api_views::ReplicaSetStatus;

use super::sets::Rollout;

impl Rollout<'_> {
    /// Updates only replica counts, history and status. Used while paused and after a scaling event.
    pub(super) fn sync(&mut self) {
        self.find_newest();
        self.scale();
        if self.is_paused() {
            self.prune_history();
        }
        self.update_status();
    }

    /// Deletes all old pods, then creates the new ones.
    pub(super) fn recreate(&mut self) {
        self.find_newest();
        let active: Vec<usize> = self.old().into_iter().filter(|index| self.sets[*index].is_active()).collect();
        if !active.is_empty() {
            for index in active {
                self.resize(index, 0);
            }
            return self.update_rollout_status();
        }
        if self.old_pods_run() {
            return self.update_rollout_status();
        }

        self.ensure_newest();
        if let Some(index) = self.newest {
            self.resize(index, self.desired);
        }

        if self.is_stored_complete() {
            self.prune_history();
        }
        self.update_rollout_status();
    }

    /// Replaces pods within the `maxSurge` and `maxUnavailable` limits.
    pub(super) fn roll(&mut self) {
        self.ensure_newest();
        let Some(index) = self.newest else { return self.update_rollout_status() };
        if self.grow(index) || self.shrink_old(index) {
            return self.update_rollout_status();
        }

        if self.is_stored_complete() {
            self.prune_history();
        }
        self.update_rollout_status();
    }

    /// Scales the newest ReplicaSet towards the desired count. Returns whether it changed.
    fn grow(&mut self, index: usize) -> bool {
        let before = self.sets[index].size;
        // A ReplicaSet that this run creates already has its first size, and that counts as this run's step.
        if self.sets[index].object.is_none() {
            return true;
        }
        if before == self.desired {
            return false;
        }

        let size = if before > self.desired { self.desired } else { self.next_size(index) };
        self.resize(index, size);
        size != before
    }

    /// Scales old ReplicaSets down while enough pods stay available. Returns whether any changed.
    fn shrink_old(&mut self, newest: usize) -> bool {
        let old: Vec<usize> = self.old().into_iter().filter(|index| self.sets[*index].is_active()).collect();
        let min_available = self.desired - self.max_unavailable();
        let new = &self.sets[newest];

        // New pods that are not available yet do not count, so a broken template cannot scale the old pods away.
        let not_available = new.size - new.status().available_replicas();
        let too_many = self.total() - min_available - not_available;
        if old.is_empty() || too_many <= 0 {
            return false;
        }

        let sizes: Vec<i64> = old.iter().map(|index| self.sets[*index].size).collect();
        let mut new_sizes = sizes.clone();
        self.remove_unhealthy(&old, &mut new_sizes, too_many);
        self.remove_surplus(&mut new_sizes, min_available);

        for (index, size) in old.into_iter().zip(&new_sizes) {
            self.resize(index, *size);
        }
        new_sizes != sizes
    }

    /// Reduces `sizes` by up to `budget` unavailable pods, which would only block the rollout.
    fn remove_unhealthy(&self, old: &[usize], sizes: &mut [i64], mut budget: i64) {
        for (index, size) in old.iter().zip(sizes) {
            let unhealthy = *size - self.sets[*index].status().available_replicas();
            let removed = unhealthy.clamp(0, budget);
            *size -= removed;
            budget -= removed;
        }
    }

    /// Reduces `sizes` by the number of available pods above the minimum.
    fn remove_surplus(&self, sizes: &mut [i64], min_available: i64) {
        let available: i64 = self.total_status(ReplicaSetStatus::available_replicas);
        let mut surplus = (available - min_available).max(0);

        for size in sizes {
            let removed = surplus.min(*size);
            *size -= removed;
            surplus -= removed;
        }
    }
}
