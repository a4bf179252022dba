//! Plans the next pod changes for a StatefulSet.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#deployment-and-scaling-guarantees>.
//!
//! First, missing pods are created in ascending order. Then excess pods are deleted, and finally outdated pods, both in
//! descending order. `OrderedReady` takes one step at a time and stops at the first unavailable pod.

use api::kinds::pod::is_terminal;
use api::kinds::stateful_set::max_unavailable;
use api::kinds::workload::percent;
use api_views::{ControllerRevision, Pod, StatefulSet};
use jiff::{SignedDuration, Timestamp};

use super::claims::{self, ClaimBlocker};
use super::identity::{self, name_of, ordinal_of, revision_of};
use super::{NAME, start};
use crate::resource_ext::ResourceExt;
use crate::workload::{PendingEvent, available_at, batch, delete_pod_then, ready_since, sooner};
use crate::{Action, Plan, View};

/// The maximum number of pods created or deleted per run. Same as upstream.
const BURST: usize = 500;

/// The maximum number of ordinals considered. It exceeds any cluster's pod count, but guards against a mistyped replica
/// count.
const SLOTS_MAX: i64 = 100_000;

/// The retry delay when an unrelated pod has the name. No watch reports when the name becomes free.
const CONFLICT_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// A StatefulSet and its pods, for one run.
pub(super) struct Set<'a> {
    pub(super) view: &'a dyn View,
    pub(super) set: &'a StatefulSet,
    pub(super) now: Timestamp,
    /// The revision of the pods below the partition.
    pub(super) current: &'a ControllerRevision,
    /// The target revision of all other pods.
    pub(super) update: &'a ControllerRevision,
    pub(super) pods: &'a [Pod],
}

/// A desired ordinal and its pod, if it exists.
struct Slot {
    ordinal: i64,
    pod: Option<Pod>,
}

/// The actions for one ordinal or phase, and whether they block later ones.
struct Step {
    actions: Vec<Action>,
    blocks: bool,
}

impl Step {
    fn blocking(actions: impl IntoIterator<Item = Action>) -> Self {
        Self { actions: actions.into_iter().collect(), blocks: true }
    }
}

impl Set<'_> {
    /// Returns the desired replica count.
    pub(super) fn desired_replicas(&self) -> i64 {
        self.set.spec().replicas()
    }

    /// Returns whether the pod is running and ready.
    pub(super) fn is_ready(&self, pod: &Pod) -> bool {
        pod.status().phase() == "Running" && ready_since(pod).is_some()
    }

    /// Returns whether the pod has been ready for `minReadySeconds`.
    pub(super) fn is_available(&self, pod: &Pod) -> bool {
        let at = available_at(self.view, pod, self.set.spec().min_ready_seconds());
        pod.status().phase() == "Running" && at.is_some_and(|at| at <= self.now)
    }

    fn is_healthy(&self, pod: &Pod) -> bool {
        self.is_available(pod) && !pod.is_being_deleted()
    }

    fn in_order(&self) -> bool {
        self.set.spec().pod_management_policy() != "Parallel"
    }

    /// Plans the pod changes and the next wake-up.
    pub(super) fn plan(&self) -> Plan {
        if self.set.is_being_deleted() {
            return Plan::default();
        }

        let slots = self.slots();
        let actions = self.actions(&slots);

        let min_ready = self.set.spec().min_ready_seconds();
        let available_times = self.pods.iter().filter_map(|pod| available_at(self.view, pod, min_ready));
        let mut wake_at = available_times.filter(|at| *at > self.now).min();

        let first_missing = slots.iter().find(|slot| slot.pod.is_none());
        if first_missing.is_some_and(|slot| self.is_taken(slot.ordinal)) {
            wake_at = sooner(wake_at, self.now.saturating_add(CONFLICT_RETRY_DELAY).ok());
        }
        if actions.iter().any(claims::writes_claim) {
            wake_at = Some(self.now);
        }
        Plan { actions, wake_at }
    }

    fn actions(&self, slots: &[Slot]) -> Vec<Action> {
        let Step { mut actions, blocks } = self.fill(slots);
        if blocks {
            return actions;
        }

        let shrink = self.shrink(slots, &self.condemned());
        actions.extend(shrink.actions);
        if !shrink.blocks && self.set.spec().update_strategy().type_() != "OnDelete" {
            actions.extend(self.roll(slots));
        }
        actions
    }

    /// Returns the desired ordinals in ascending order.
    fn slots(&self) -> Vec<Slot> {
        let first = start(self.set);
        let numbers = first..first + self.desired_replicas().min(SLOTS_MAX);
        let mut slots: Vec<Slot> = numbers.map(|ordinal| Slot { ordinal, pod: None }).collect();

        for pod in self.pods {
            if let Some(ordinal) = ordinal_of(self.set, pod)
                && let Ok(index) = usize::try_from(ordinal - first)
                && let Some(slot) = slots.get_mut(index)
            {
                slot.pod = Some(pod.clone());
            }
        }
        slots
    }

    /// Returns the pods outside the desired ordinals, highest first.
    fn condemned(&self) -> Vec<&Pod> {
        let desired = start(self.set)..start(self.set) + self.desired_replicas();
        let numbered = self.pods.iter().filter_map(|pod| Some((ordinal_of(self.set, pod)?, pod)));
        let mut others: Vec<(i64, &Pod)> = numbered.filter(|(ordinal, _)| !desired.contains(ordinal)).collect();

        others.sort_by_key(|(ordinal, _)| std::cmp::Reverse(*ordinal));
        others.into_iter().map(|(_, pod)| pod).collect()
    }

    /// Creates missing pods and deletes terminal ones for recreation.
    fn fill(&self, slots: &[Slot]) -> Step {
        let missing = slots.iter().filter(|slot| slot.pod.is_none()).count();
        let mut creations_left = batch(slots.len() - missing, missing, self.view.failure().is_some()).min(BURST);

        let mut actions = Vec::new();
        for slot in slots {
            let step = match &slot.pod {
                Some(pod) => self.sync_pod(pod),
                None if creations_left == 0 => Step::blocking([]),
                None => {
                    creations_left -= 1;
                    self.create_missing(slot.ordinal)
                }
            };

            actions.extend(step.actions);
            if step.blocks && self.in_order() {
                return Step { actions, blocks: true };
            }
        }
        Step { actions, blocks: false }
    }

    /// Creates a missing pod once its name is free and its claims exist. Reports an earlier failure.
    fn create_missing(&self, ordinal: i64) -> Step {
        if self.is_taken(ordinal) {
            return Step::blocking([]);
        }

        match self.claim_blocker(ordinal) {
            Some(ClaimBlocker::Missing(creations)) => Step::blocking(creations),
            Some(ClaimBlocker::Terminating(why)) => Step::blocking([self.failed_create(ordinal, &why)]),
            Some(ClaimBlocker::Stale) => Step::blocking([]),
            None => {
                let failed_create = self.view.failure().map(|why| self.failed_create(ordinal, why));
                Step::blocking(failed_create.into_iter().chain([self.create_pod(ordinal)]))
            }
        }
    }

    /// Returns whether a pod that this set does not own has the name.
    fn is_taken(&self, ordinal: i64) -> bool {
        self.view.pods().get(self.set.namespace(), &name_of(self.set, ordinal)).is_some()
    }

    /// Deletes a terminal pod so that it is recreated, or else repairs its claims and labels. A pod that is not healthy
    /// yet blocks the later ones of an ordered set.
    fn sync_pod(&self, pod: &Pod) -> Step {
        if is_terminal(pod.as_value()) {
            return if pod.is_being_deleted() { Step::blocking([]) } else { Step::blocking([self.delete_pod(pod)]) };
        }

        let mut actions = self.own_claims(pod);
        if pod.status().phase() == "Pending" && !pod.is_being_deleted() {
            actions.extend(ordinal_of(self.set, pod).map(|ordinal| self.missing(ordinal)).unwrap_or_default());
        }

        if !self.is_healthy(pod) && self.in_order() {
            return Step { actions, blocks: true };
        }
        actions.extend(identity::repair(self.set, pod));
        Step { actions, blocks: false }
    }

    /// Deletes excess pods. With `OrderedReady`, deletes only the highest, and only if it is available or is the first
    /// unhealthy pod.
    fn shrink(&self, slots: &[Slot], condemned: &[&Pod]) -> Step {
        // Update the claims' owners while the pods still exist.
        let claim_updates: Vec<Action> = condemned.iter().flat_map(|pod| self.own_claims(pod)).collect();
        if !claim_updates.is_empty() {
            return Step::blocking(claim_updates);
        }

        if !self.in_order() {
            let deletions =
                condemned.iter().filter(|pod| !pod.is_being_deleted()).take(BURST).map(|pod| self.delete_pod(pod));
            return Step { actions: deletions.collect(), blocks: false };
        }

        let Some(pod) = condemned.first() else { return Step { actions: Vec::new(), blocks: false } };
        let desired = slots.iter().filter_map(|slot| slot.pod.as_ref());
        let unhealthy = desired.chain(condemned.iter().rev().copied()).find(|pod| !self.is_healthy(pod));
        let is_first_unhealthy = unhealthy.is_some_and(|unhealthy| unhealthy.uid() == pod.uid());

        let should_delete = !pod.is_being_deleted() && (self.is_available(pod) || is_first_unhealthy);
        if should_delete { Step::blocking([self.delete_pod(pod)]) } else { Step::blocking([]) }
    }

    /// Deletes pods of old revisions so that they are recreated.
    fn roll(&self, slots: &[Slot]) -> Vec<Action> {
        let partition = usize::try_from(self.set.spec().update_strategy().rolling_update().partition());
        let Some(slots) = slots.get(partition.unwrap_or_default()..) else { return Vec::new() };
        let limit =
            max_unavailable(self.set.as_value()).map(|limit| percent::of(limit, self.desired_replicas(), false));
        self.delete_outdated(slots, limit.unwrap_or(1).max(1))
    }

    /// Deletes outdated pods, highest first, within `maxUnavailable`. Unhealthy outdated pods count only once they are
    /// being replaced, so a broken revision can be rolled back.
    fn delete_outdated(&self, slots: &[Slot], limit: i64) -> Vec<Action> {
        let is_old = |pod: &Pod| self.is_old(pod) && !pod.is_being_deleted();
        let is_missing = |slot: &&Slot| slot.pod.as_ref().is_none_or(|pod| !is_old(pod) && !self.is_healthy(pod));
        let missing = slots.iter().filter(is_missing).count();
        let allowed = usize::try_from(limit).unwrap_or_default().saturating_sub(missing).min(BURST);

        let old = slots.iter().rev().filter_map(|slot| slot.pod.as_ref()).filter(|pod| is_old(pod));
        old.take(allowed).map(|pod| self.delete_pod(pod)).collect()
    }

    fn is_old(&self, pod: &Pod) -> bool {
        revision_of(pod) != self.update.name()
    }

    /// Returns the revision for a new pod with this ordinal.
    fn revision(&self, ordinal: i64) -> &ControllerRevision {
        let rolling = self.set.spec().update_strategy().rolling_update_opt();
        let is_rolling = self.set.spec().update_strategy().type_() == "RollingUpdate";
        // This many of the lowest ordinals stay on the current revision.
        let below = match rolling {
            Some(rolling) => rolling.partition(),
            None if is_rolling => self.of_revision(self.current),
            None => 0,
        };

        if ordinal < start(self.set) + below { self.current } else { self.update }
    }

    fn create_pod(&self, ordinal: i64) -> Action {
        let create = identity::create(self.set, self.revision(ordinal), ordinal);
        let message =
            format!("create Pod {} in StatefulSet {} successful", name_of(self.set, ordinal), self.set.name());
        create.then(PendingEvent::normal("SuccessfulCreate", message).record(self.set, NAME))
    }

    fn failed_create(&self, ordinal: i64, why: &str) -> Action {
        let name = name_of(self.set, ordinal);
        let message = format!("create Pod {name} in StatefulSet {} failed error: {why}", self.set.name());
        PendingEvent::warning("FailedCreate", message).record(self.set, NAME)
    }

    fn delete_pod(&self, pod: &Pod) -> Action {
        let message = format!("delete Pod {} in StatefulSet {} successful", pod.name(), self.set.name());
        delete_pod_then(pod, PendingEvent::normal("SuccessfulDelete", message).record(self.set, NAME))
    }
}
