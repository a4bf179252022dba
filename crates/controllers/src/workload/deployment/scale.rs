//! Scales ReplicaSets to match the Deployment's replica count.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/#proportional-scaling>.

use std::cmp::Reverse;

use super::sets::{DESIRED, MAX_REPLICAS, Rollout};
use crate::workload::PendingEvent;

impl Rollout<'_> {
    /// Returns whether the Deployment's replica count has changed since an active ReplicaSet was last scaled.
    pub(super) fn is_scaling_event(&mut self) -> bool {
        self.find_newest();
        self.sets
            .iter()
            .any(|set| set.is_active() && set.int_annotation(DESIRED).is_some_and(|recorded| recorded != self.desired))
    }

    /// Scales a ReplicaSet and records an Event.
    pub(super) fn resize(&mut self, index: usize, size: i64) {
        let before = self.sets[index].size;
        if before == size {
            return;
        }

        self.sets[index].size = size;
        self.annotate_size(index);

        let direction = if before < size { "up" } else { "down" };
        let name = &self.sets[index].name;
        let message = format!("Scaled {direction} replica set {name} from {before} to {size}");
        self.sets[index].event = Some(PendingEvent::normal("ScalingReplicaSet", message));
    }

    /// Annotates a ReplicaSet with the Deployment's desired and maximum replica counts.
    pub(super) fn annotate_size(&mut self, index: usize) {
        let max = self.desired + self.max_surge();
        let annotations = &mut self.sets[index].annotations;
        annotations.insert(DESIRED.to_owned(), self.desired.to_string());
        annotations.insert(MAX_REPLICAS.to_owned(), max.to_string());
    }

    /// Returns the next replica count allowed for the newest ReplicaSet.
    pub(super) fn next_size(&self, index: usize) -> i64 {
        let size = self.sets[index].size;
        if self.recreates() {
            return self.desired;
        }

        let headroom = self.desired + self.max_surge() - self.total();
        if headroom <= 0 { size } else { size + headroom.min(self.desired - size) }
    }

    /// Scales all ReplicaSets to the Deployment's replica count without advancing a rollout.
    pub(super) fn scale(&mut self) {
        let active: Vec<usize> = (0..self.sets.len()).filter(|index| self.sets[*index].is_active()).collect();
        match active.as_slice() {
            [] => {
                let latest = self.newest.or_else(|| self.old().pop());
                if let Some(index) = latest {
                    self.resize(index, self.desired);
                }
            }
            [only] => {
                self.resize(*only, self.desired);
                // `resize` does nothing if the size is right. A stale annotation would make every later run a scaling
                // event.
                self.annotate_size(*only);
            }
            _ if self.is_saturated() => {
                for index in self.old().into_iter().filter(|index| active.contains(index)) {
                    self.resize(index, 0);
                }
            }
            _ if !self.recreates() => self.scale_proportionally(active),
            _ => {}
        }
    }

    /// Returns whether the newest ReplicaSet has all desired replicas available.
    fn is_saturated(&self) -> bool {
        let full = |set: &super::sets::Set| {
            set.size == self.desired
                && set.int_annotation(DESIRED) == Some(self.desired)
                && set.status().available_replicas() == self.desired
        };
        self.new_set().is_some_and(full)
    }

    /// Distributes the difference proportionally over the active ReplicaSets. The largest gets the rounding remainder.
    fn scale_proportionally(&mut self, mut active: Vec<usize>) {
        let allowed = if self.desired > 0 { self.desired + self.max_surge() } else { 0 };
        let total: i64 = active.iter().map(|index| self.sets[*index].size).sum();
        let to_add = allowed - total;

        let created = |index: usize| (self.sets[index].created(), self.sets[index].name.clone());
        // Among equal sizes, newer ReplicaSets grow first and older ones shrink first.
        if to_add > 0 {
            active.sort_by_key(|index| (Reverse(self.sets[*index].size), Reverse(created(*index))));
        } else {
            active.sort_by_key(|index| (Reverse(self.sets[*index].size), created(*index)));
        }

        let mut added = 0;
        let mut sizes = Vec::new();
        for index in &active {
            let share = self.share(*index, to_add, added);
            sizes.push(self.sets[*index].size + share);
            added += share;
        }
        if to_add != 0
            && let Some(first) = sizes.first_mut()
        {
            *first = (*first + to_add - added).max(0);
        }

        for (index, size) in active.into_iter().zip(sizes) {
            if self.sets[index].size == size {
                self.annotate_size(index);
            } else {
                self.resize(index, size);
            }
        }
    }

    /// Returns a ReplicaSet's part of `to_add`, of which the others have taken `added`.
    fn share(&self, index: usize, to_add: i64, added: i64) -> i64 {
        let set = &self.sets[index];
        if set.size == 0 || to_add == 0 || to_add == added {
            return 0;
        }

        let share = self.fraction(index);
        let left = to_add - added;
        if to_add > 0 { share.min(left) } else { share.max(left) }
    }

    /// Returns the proportional change in a ReplicaSet's size.
    fn fraction(&self, index: usize) -> i64 {
        let set = &self.sets[index];
        if self.desired == 0 {
            return -set.size;
        }

        let max = self.desired + self.max_surge();

        // The annotation is the total that this size was a part of. The current total changes during a rollout.
        let previous_max = set
            .int_annotation(MAX_REPLICAS)
            .filter(|recorded| *recorded != 0)
            .unwrap_or_else(|| self.deployment.status().replicas());
        if previous_max == 0 {
            return 0;
        }

        let size = (set.size * max) as f64 / previous_max as f64;
        size.round() as i64 - set.size
    }
}
