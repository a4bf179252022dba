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
    pub(super) fn resize(&mut self, at: usize, size: i64) {
        let before = self.sets[at].size;
        if before == size {
            return;
        }
        self.set_size(at, size);
        let (direction, name) = (if before < size { "up" } else { "down" }, &self.sets[at].name);
        let message = format!("Scaled {direction} replica set {name} from {before} to {size}");
        self.sets[at].event = Some(PendingEvent::normal("ScalingReplicaSet", message));
    }

    fn set_size(&mut self, at: usize, size: i64) {
        self.sets[at].size = size;
        self.annotate_size(at);
    }

    /// Annotates a ReplicaSet with the Deployment's desired and maximum replica counts.
    pub(super) fn annotate_size(&mut self, at: usize) {
        let (desired, max) = (self.desired, self.desired + self.max_surge());
        let annotations = &mut self.sets[at].annotations;
        annotations.insert(DESIRED.to_owned(), desired.to_string());
        annotations.insert(MAX_REPLICAS.to_owned(), max.to_string());
    }

    /// Returns the next replica count allowed for the newest ReplicaSet.
    pub(super) fn next_size(&self, at: usize) -> i64 {
        let size = self.sets[at].size;
        if self.recreates() {
            return self.desired;
        }
        let headroom = self.desired + self.max_surge() - self.total();
        if headroom <= 0 { size } else { size + headroom.min(self.desired - size) }
    }

    /// Scales all ReplicaSets to the Deployment's replica count without advancing a rollout.
    pub(super) fn scale(&mut self) {
        let active: Vec<usize> = (0..self.sets.len()).filter(|at| self.sets[*at].is_active()).collect();
        match active.as_slice() {
            [] => {
                let latest = self.newest.or_else(|| self.old().pop());
                if let Some(at) = latest {
                    self.resize(at, self.desired);
                }
            }
            [only] => {
                self.resize(*only, self.desired);
                self.annotate_size(*only);
            }
            _ if self.is_saturated() => {
                for at in self.old().into_iter().filter(|at| active.contains(at)) {
                    self.resize(at, 0);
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
        let total: i64 = active.iter().map(|at| self.sets[*at].size).sum();
        let to_add = allowed - total;
        let created = |at: usize| (self.sets[at].created(), self.sets[at].name.clone());
        // Among equal sizes, newer ReplicaSets grow first and older ones shrink first.
        if to_add > 0 {
            active.sort_by_key(|at| (Reverse(self.sets[*at].size), Reverse(created(*at))));
        } else {
            active.sort_by_key(|at| (Reverse(self.sets[*at].size), created(*at)));
        }
        let mut added = 0;
        let mut sizes = Vec::new();
        for at in &active {
            let share = self.share(*at, to_add, added);
            sizes.push(self.sets[*at].size + share);
            added += share;
        }
        if let Some(first) = sizes.first_mut().filter(|_| to_add != 0) {
            *first = (*first + to_add - added).max(0);
        }
        for (at, size) in active.into_iter().zip(sizes) {
            if self.sets[at].size == size {
                self.annotate_size(at);
            } else {
                self.resize(at, size);
            }
        }
    }

    fn share(&self, at: usize, to_add: i64, added: i64) -> i64 {
        let set = &self.sets[at];
        if set.size == 0 || to_add == 0 || to_add == added {
            return 0;
        }
        let (share, left) = (self.fraction(at), to_add - added);
        if to_add > 0 { share.min(left) } else { share.max(left) }
    }

    /// Returns the proportional change in a ReplicaSet's size.
    fn fraction(&self, at: usize) -> i64 {
        let set = &self.sets[at];
        if self.desired == 0 {
            return -set.size;
        }
        let max = self.desired + self.max_surge();
        let before = set
            .int_annotation(MAX_REPLICAS)
            .filter(|recorded| *recorded != 0)
            .unwrap_or_else(|| self.deployment.status().replicas());
        if before == 0 {
            return 0;
        }
        let size = (set.size * max) as f64 / before as f64;
        size.round() as i64 - set.size
    }
}
