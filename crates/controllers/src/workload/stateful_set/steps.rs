//! Plans the next pod changes for a StatefulSet.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#deployment-and-scaling-guarantees>.
//!
//! First, missing pods are created in ascending order. Then excess pods are deleted, and finally outdated pods, both in
//! descending order. `OrderedReady` takes one step at a time and stops at the first unavailable pod.

use api::kinds::pod::is_terminal;
use api::kinds::stateful_set::max_unavailable;
use api::kinds::workload::percent;
use api::meta;
use api_views::{ControllerRevision, Pod, StatefulSet};
use jiff::{SignedDuration, Timestamp};

use super::claims::{self, ClaimBlocker};
use super::identity::{self, name_of, ordinal_of, revision_of};
use super::{NAME, start};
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

/// The actions for one ordinal, and whether they block later ordinals.
struct Step {
    actions: Vec<Action>,
    blocks: bool,
}

impl Step {
    fn of(actions: impl IntoIterator<Item = Action>, blocks: bool) -> Self {
        Self { actions: actions.into_iter().collect(), blocks }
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
        self.is_available(pod) && !meta::is_being_deleted(pod)
    }

    fn in_order(&self) -> bool {
        self.set.spec().pod_management_policy() != "Parallel"
    }

    /// Plans the pod changes and the next wake-up.
    pub(super) fn plan(&self) -> Plan {
        if meta::is_being_deleted(self.set) {
            return Plan::default();
        }
        let slots = self.slots();
        let least = self.set.spec().min_ready_seconds();
        let later =
            self.pods.iter().filter_map(|pod| available_at(self.view, pod, least)).filter(|at| *at > self.now).min();
        let missing = slots.iter().find(|slot| slot.pod.is_none());
        let taken =
            missing.filter(|slot| self.is_taken(slot.ordinal)).map(|_| self.now.saturating_add(CONFLICT_RETRY_DELAY));
        let actions = self.actions(&slots);
        let again = actions.iter().any(claims::writes_claim).then_some(self.now);
        Plan { actions, wake_at: sooner(again, sooner(later, taken.and_then(Result::ok))) }
    }

    fn actions(&self, slots: &[Slot]) -> Vec<Action> {
        let condemned = self.condemned();
        let (mut actions, blocked) = self.fill(slots);
        if blocked {
            return actions;
        }
        let (deletions, blocked) = self.shrink(slots, &condemned);
        actions.extend(deletions);
        if !blocked && self.set.spec().update_strategy().type_() != "OnDelete" {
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
            let index = ordinal_of(self.set, pod).map(|ordinal| usize::try_from(ordinal - first));
            if let Some(slot) = index.and_then(Result::ok).and_then(|index| slots.get_mut(index)) {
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

    /// Creates missing pods and deletes terminal ones for recreation. Also returns whether further steps are blocked.
    fn fill(&self, slots: &[Slot]) -> (Vec<Action>, bool) {
        let missing = slots.iter().filter(|slot| slot.pod.is_none()).count();
        let mut may_make = batch(slots.len() - missing, missing, self.view.failure().is_some()).min(BURST);
        let mut actions = Vec::new();
        for slot in slots {
            let step = match &slot.pod {
                Some(pod) => self.sync_pod(pod),
                None if may_make == 0 => Step::of(None, true),
                None => {
                    may_make -= 1;
                    self.create_missing(slot.ordinal)
                }
            };
            actions.extend(step.actions);
            if step.blocks && self.in_order() {
                return (actions, true);
            }
        }
        (actions, false)
    }

    /// Creates a missing pod once its name is free and its claims exist. Reports an earlier failure.
    fn create_missing(&self, ordinal: i64) -> Step {
        if self.is_taken(ordinal) {
            return Step::of(None, true);
        }
        match self.claim_blocker(ordinal) {
            Some(ClaimBlocker::Missing(make)) => Step::of(make, true),
            Some(ClaimBlocker::Terminating(why)) => Step::of([self.failed_create(ordinal, &why)], true),
            Some(ClaimBlocker::Stale) => Step::of(None, true),
            None => {
                let failed_create = self.view.failure().map(|why| self.failed_create(ordinal, why));
                Step::of(failed_create.into_iter().chain([self.create_pod(ordinal)]), true)
            }
        }
    }

    /// Returns whether a pod that this set does not own has the name.
    fn is_taken(&self, ordinal: i64) -> bool {
        self.view.pods().get(meta::namespace(self.set), &name_of(self.set, ordinal)).is_some()
    }

    fn sync_pod(&self, pod: &Pod) -> Step {
        if is_terminal(pod) {
            return Step::of((!meta::is_being_deleted(pod)).then(|| self.delete_pod(pod)), true);
        }
        let mut actions = self.own_claims(pod);
        if pod.status().phase() == "Pending" && !meta::is_being_deleted(pod) {
            actions.extend(ordinal_of(self.set, pod).map(|ordinal| self.missing(ordinal)).unwrap_or_default());
        }
        if !self.is_healthy(pod) && self.in_order() {
            return Step { actions, blocks: true };
        }
        actions.extend(identity::repair(self.set, pod));
        Step { actions, blocks: false }
    }

    /// Deletes excess pods, and returns whether further steps are blocked. With `OrderedReady`, deletes only the
    /// highest, and only if it is available or is the first unhealthy pod.
    fn shrink(&self, slots: &[Slot], condemned: &[&Pod]) -> (Vec<Action>, bool) {
        // Update the claims' owners while the pods still exist.
        let owned: Vec<Action> = condemned.iter().flat_map(|pod| self.own_claims(pod)).collect();
        if !owned.is_empty() {
            return (owned, true);
        }
        if !self.in_order() {
            let deletions =
                condemned.iter().filter(|pod| !meta::is_being_deleted(pod)).take(BURST).map(|pod| self.delete_pod(pod));
            return (deletions.collect(), false);
        }
        let Some(pod) = condemned.first() else { return (Vec::new(), false) };
        let desired = slots.iter().filter_map(|slot| slot.pod.as_ref());
        let unhealthy = desired.chain(condemned.iter().rev().copied()).find(|pod| !self.is_healthy(pod));
        let is_first_unhealthy = unhealthy.is_some_and(|unhealthy| meta::uid(unhealthy) == meta::uid(pod));
        let should_delete = !meta::is_being_deleted(pod) && (self.is_available(pod) || is_first_unhealthy);
        (should_delete.then(|| self.delete_pod(pod)).into_iter().collect(), true)
    }

    /// Deletes pods of old revisions so that they are recreated.
    fn roll(&self, slots: &[Slot]) -> Vec<Action> {
        let partition = usize::try_from(self.set.spec().update_strategy().rolling_update().partition());
        let Some(slots) = slots.get(partition.unwrap_or_default()..) else { return Vec::new() };
        match max_unavailable(self.set) {
            Some(most) => self.roll_several(slots, percent::of(most, self.desired_replicas(), false).max(1)),
            None => self.roll_one(slots).into_iter().collect(),
        }
    }

    /// Deletes the highest outdated pod, unless a pod above it is unhealthy.
    fn roll_one(&self, slots: &[Slot]) -> Option<Action> {
        for slot in slots.iter().rev() {
            let pod = slot.pod.as_ref()?;
            if self.is_old(pod) && !meta::is_being_deleted(pod) {
                return Some(self.delete_pod(pod));
            }
            if !self.is_healthy(pod) {
                return None;
            }
        }
        None
    }

    /// Deletes outdated pods, highest first, within `maxUnavailable`. Unhealthy outdated pods count only once they are
    /// being replaced, so a broken revision can be rolled back.
    fn roll_several(&self, slots: &[Slot], most: i64) -> Vec<Action> {
        let is_old = |pod: &Pod| self.is_old(pod) && !meta::is_being_deleted(pod);
        let is_missing = |slot: &&Slot| slot.pod.as_ref().is_none_or(|pod| !is_old(pod) && !self.is_healthy(pod));
        let missing = slots.iter().filter(is_missing).count();
        let allowed = usize::try_from(most).unwrap_or_default().saturating_sub(missing).min(BURST);
        let old = slots.iter().rev().filter_map(|slot| slot.pod.as_ref()).filter(|pod| is_old(pod));
        old.take(allowed).map(|pod| self.delete_pod(pod)).collect()
    }

    fn is_old(&self, pod: &Pod) -> bool {
        revision_of(pod) != meta::name(self.update)
    }

    /// Returns the revision for a new pod with this ordinal.
    fn revision(&self, ordinal: i64) -> &ControllerRevision {
        let rolling = self.set.spec().update_strategy().rolling_update_opt();
        let is_rolling = self.set.spec().update_strategy().type_() == "RollingUpdate";
        let below = match rolling {
            Some(rolling) => rolling.partition(),
            None if is_rolling => self.of_revision(self.current),
            None => 0,
        };
        if ordinal < start(self.set) + below { self.current } else { self.update }
    }

    fn create_pod(&self, ordinal: i64) -> Action {
        let made = identity::make(self.set, self.revision(ordinal), ordinal);
        let (name, set) = (name_of(self.set, ordinal), meta::name(self.set));
        let event =
            PendingEvent::normal("SuccessfulCreate", format!("create Pod {name} in StatefulSet {set} successful"));
        made.then(event.record(self.set, NAME))
    }

    fn create_error(&self, ordinal: i64, why: &str) -> String {
        let (name, set) = (name_of(self.set, ordinal), meta::name(self.set));
        format!("create Pod {name} in StatefulSet {set} failed error: {why}")
    }

    fn failed_create(&self, ordinal: i64, why: &str) -> Action {
        PendingEvent::warning("FailedCreate", self.create_error(ordinal, why)).record(self.set, NAME)
    }

    fn delete_pod(&self, pod: &Pod) -> Action {
        let message = format!("delete Pod {} in StatefulSet {} successful", meta::name(pod), meta::name(self.set));
        delete_pod_then(pod, PendingEvent::normal("SuccessfulDelete", message).record(self.set, NAME))
    }
}
