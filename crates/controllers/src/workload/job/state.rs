//! A Job and its pods, as observed by one run.

use std::collections::BTreeSet;

use api::kinds::job::indexes::Indexes;
use api::kinds::job::{INDEX, is_indexed};
use api::kinds::pod::is_terminal;
use api_json::Value;
use api_views::{Job, Pod};
use jiff::Timestamp;

use super::backoff::IndexFailures;
use super::{is_tracked, policy};
use crate::View;
use crate::resource_ext::ResourceExt;
use crate::workload::{is_active, is_bound, is_terminating, to_count};

/// A Job, its pods and the counts derived from them.
pub(super) struct JobState<'a> {
    pub(super) view: &'a dyn View,
    pub(super) job: &'a Job,
    /// The Job's pods, sorted by index for an Indexed Job.
    pub(super) pods: Vec<&'a Pod>,
    pub(super) active: Vec<&'a Pod>,
    pub(super) now: Timestamp,
    /// The required completions, or `None` for a work queue Job, where one success is enough.
    pub(super) completions: Option<i64>,
    pub(super) indexed: bool,
    /// Whether a pod is replaced only once it has failed, rather than when it starts terminating.
    pub(super) only_failed: bool,
    /// The UIDs that are recorded in the status but not yet counted.
    pub(super) uncounted: UncountedPods<'a>,
    /// The completed indexes in the stored status.
    pub(super) stored: Indexes,
    /// The stored indexes plus those of pods that have succeeded since.
    pub(super) done: Indexes,
    /// The permanently failed indexes, if `backoffLimitPerIndex` is set.
    pub(super) failed_indexes: Option<Indexes>,
    /// The number of succeeded pods, including uncounted ones.
    pub(super) succeeded: i64,
    /// The number of failed pods, including uncounted ones.
    pub(super) failed: i64,
}

/// The status's `uncountedTerminatedPods`.
pub(super) struct UncountedPods<'a> {
    pub(super) succeeded: BTreeSet<&'a str>,
    pub(super) failed: BTreeSet<&'a str>,
}

/// Returns a pod's completion index.
pub(super) fn index_of(pod: &Pod) -> Option<i64> {
    pod.annotation(INDEX)?.parse().ok().filter(|index| *index >= 0)
}

impl<'a> JobState<'a> {
    pub(super) fn of(view: &'a dyn View, job: &'a Job, owned: &'a [Pod], now: Timestamp) -> Self {
        let uncounted = job.status().uncounted_terminated_pods();
        let uids = |list: &'a [Value]| list.iter().filter_map(Value::as_str).collect();
        let indexed = is_indexed(job.as_value());
        let completions = job.spec().completions_opt();
        let read = |text: &str| Indexes::read(text, completions.unwrap_or_default());
        let has_policy = job.spec().pod_failure_policy_opt().is_some();

        let mut pods: Vec<&Pod> = owned.iter().collect();
        pods.sort_by_key(|&pod| (if indexed { index_of(pod) } else { None }, pod.name()));

        let mut state = Self {
            view,
            job,
            active: pods.iter().copied().filter(|pod| is_active(pod)).collect(),
            pods,
            now,
            completions,
            indexed,
            only_failed: has_policy || job.spec().pod_replacement_policy() == "Failed",
            uncounted: UncountedPods { succeeded: uids(uncounted.succeeded()), failed: uids(uncounted.failed()) },
            stored: read(job.status().completed_indexes()),
            done: Indexes::default(),
            failed_indexes: None,
            succeeded: 0,
            failed: 0,
        };
        state.count();

        if job.spec().backoff_limit_per_index_opt().is_some() && indexed {
            let newly_failed =
                state.pods.iter().filter(|pod| is_tracked(pod) && state.has_valid_index(pod) && state.fails_index(pod));
            state.failed_indexes =
                Some(read(job.status().failed_indexes()).with(newly_failed.filter_map(|pod| index_of(pod))));
        }
        state
    }

    /// Computes `succeeded`, `failed` and `done` from the stored status and the pods that it does not record yet.
    fn count(&mut self) {
        let is_unrecorded = |pod: &&Pod| is_tracked(pod) && self.has_valid_index(pod) && !self.uncounted.has(pod.uid());
        let unrecorded: Vec<&Pod> = self.pods.iter().copied().filter(is_unrecorded).collect();

        let succeeded = unrecorded.iter().filter(|pod| is_succeeded(pod)).count();
        let failed = unrecorded.iter().filter(|pod| self.is_failed(pod) && self.counts(pod)).count();
        self.failed = self.job.status().failed() + to_count(failed + self.uncounted.failed.len());
        self.succeeded = self.job.status().succeeded() + to_count(succeeded + self.uncounted.succeeded.len());

        if self.indexed {
            let completed =
                self.pods.iter().filter(|pod| is_tracked(pod) && is_succeeded(pod) && self.has_valid_index(pod));
            self.done = self.stored.with(completed.filter_map(|pod| index_of(pod)));
            self.succeeded = self.done.total();
        }
    }

    /// Returns whether the pod's index is in range. Always true for a Job that is not Indexed.
    pub(super) fn has_valid_index(&self, pod: &Pod) -> bool {
        let below = |index| self.completions.is_none_or(|completions| index < completions);
        !self.indexed || index_of(pod).is_some_and(below)
    }

    /// Returns whether the pod has failed, or counts as failed because it was deleted before it succeeded.
    pub(super) fn is_failed(&self, pod: &Pod) -> bool {
        let phase = pod.status().phase();
        // An unbound pod never reaches the Failed phase by itself.
        let deletion_fails = !self.only_failed || !is_bound(pod);
        phase == "Failed" || (deletion_fails && pod.is_being_deleted() && phase != "Succeeded")
    }

    /// Returns whether the failure policy counts this pod's failure.
    pub(super) fn counts(&self, pod: &Pod) -> bool {
        policy::matched(self.job, pod).is_none_or(|rule| rule.action != "Ignore")
    }

    /// Returns whether this pod's failure permanently fails its index.
    fn fails_index(&self, pod: &Pod) -> bool {
        if !self.is_failed(pod) {
            return false;
        }

        match policy::matched(self.job, pod) {
            Some(rule) if rule.action == "FailIndex" => true,
            Some(rule) if rule.action == "Ignore" => false,
            _ => IndexFailures::before(pod).counted >= self.job.spec().backoff_limit_per_index(),
        }
    }

    /// Returns the terminating pods.
    pub(super) fn terminating(&self) -> impl Iterator<Item = &'a Pod> {
        self.pods.iter().copied().filter(|pod| is_terminating(pod))
    }
}

impl UncountedPods<'_> {
    pub(super) fn has(&self, uid: &str) -> bool {
        self.succeeded.contains(uid) || self.failed.contains(uid)
    }
}

pub(super) fn is_succeeded(pod: &Pod) -> bool {
    is_terminal(pod.as_value()) && pod.status().phase() == "Succeeded"
}
