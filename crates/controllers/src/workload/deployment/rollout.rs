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
        let active: Vec<usize> = self.old().into_iter().filter(|at| self.sets[*at].is_active()).collect();
        if !active.is_empty() {
            active.into_iter().for_each(|at| self.resize(at, 0));
            return self.update_rollout_status();
        }
        if self.old_pods_run() {
            return self.update_rollout_status();
        }
        self.ensure_newest();
        if let Some(at) = self.newest {
            self.resize(at, self.desired);
        }
        if self.is_stored_complete() {
            self.prune_history();
        }
        self.update_rollout_status();
    }

    /// Replaces pods within the `maxSurge` and `maxUnavailable` limits.
    pub(super) fn roll(&mut self) {
        self.ensure_newest();
        let Some(at) = self.newest else { return self.update_rollout_status() };
        if self.grow(at) || self.shrink_old(at) {
            return self.update_rollout_status();
        }
        if self.is_stored_complete() {
            self.prune_history();
        }
        self.update_rollout_status();
    }

    /// Scales the newest ReplicaSet towards the desired count. Returns whether it changed.
    fn grow(&mut self, at: usize) -> bool {
        let before = self.sets[at].size;
        if self.sets[at].object.is_none() {
            return true;
        }
        if before == self.desired {
            return false;
        }
        let size = if before > self.desired { self.desired } else { self.next_size(at) };
        self.resize(at, size);
        size != before
    }

    /// Scales old ReplicaSets down while enough pods stay available. Returns whether any changed.
    fn shrink_old(&mut self, newest: usize) -> bool {
        let old: Vec<usize> = self.old().into_iter().filter(|at| self.sets[*at].is_active()).collect();
        let sizes: Vec<i64> = old.iter().map(|at| self.sets[*at].size).collect();
        let min_available = self.desired - self.max_unavailable();
        let new = &self.sets[newest];
        let not_available = new.size - new.status().available_replicas();
        let too_many = self.total() - min_available - not_available;
        if old.is_empty() || too_many <= 0 {
            return false;
        }
        let mut new_sizes = self.without_unhealthy(&old, &sizes, too_many);
        self.without_surplus(&old, &mut new_sizes, min_available);
        let shrinks = new_sizes != sizes;
        old.into_iter().zip(new_sizes).for_each(|(at, size)| self.resize(at, size));
        shrinks
    }

    /// Returns the sizes without up to `most` unavailable pods, which would only block the rollout.
    fn without_unhealthy(&self, old: &[usize], sizes: &[i64], most: i64) -> Vec<i64> {
        let mut left = most;
        let one = |(at, size): (&usize, &i64)| {
            let unhealthy = (size - self.sets[*at].status().available_replicas()).clamp(0, left.max(0));
            left -= unhealthy;
            size - unhealthy
        };
        old.iter().zip(sizes).map(one).collect()
    }

    /// Reduces `sizes` by the number of available pods above the minimum.
    fn without_surplus(&self, old: &[usize], sizes: &mut [i64], min_available: i64) {
        let available: i64 = self.total_status(ReplicaSetStatus::available_replicas);
        let mut surplus = (available - min_available).max(0);
        debug_assert_eq!(old.len(), sizes.len());
        for size in sizes {
            let less = surplus.min(*size);
            *size -= less;
            surplus -= less;
        }
    }
}
