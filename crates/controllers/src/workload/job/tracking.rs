//! Counts finished pods in three steps: record the pod in the status, remove its finalizer, increment the counter.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#job-tracking-with-finalizers>.

use api::kinds::job::JOB;
use api::kinds::read::items;
use api::kinds::workload::count;
use api::{condition, meta};
use api_json::{Value, json};
use api_views::{JobStatus, Pod};
use jiff::Timestamp;

use super::backoff::RecentFailures;
use super::state::{JobState, index_of, is_succeeded};
use super::verdict::Verdict;
use super::{BURST, NAME, is_tracked, pods, remove_finalizer};
use crate::Action;
use crate::resource_ext::ResourceExt;
use crate::workload::{PendingEvent, is_active, ready_since, set_count, to_count};

/// The maximum number of uncounted UIDs in the status, about 20 KiB.
const MAX_UNCOUNTED: usize = 500;

/// The next tracking step for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TrackingStep {
    /// Nothing to do yet.
    Wait,
    /// Record the pod as succeeded.
    Succeeded,
    /// Record the pod as failed.
    Failed,
    /// Remove the finalizer, because the stored status already reflects the pod.
    Release,
}

/// Returns the next step for a tracked pod. Unfinished pods are left alone until the Job's verdict is stored.
///
/// `retained` is set for the latest failed pod of an index, which must stay until its replacement has its failure
/// count.
fn next_step(state: &JobState<'_>, pod: &Pod, outcome: Option<&Verdict>, retained: bool) -> TrackingStep {
    if !is_tracked(pod) {
        return TrackingStep::Wait;
    }

    let outcome = outcome.filter(|verdict| verdict.stored);
    let succeeded = is_succeeded(pod);
    // A pod that is stopped because the Job succeeded is not a failure.
    let stopped = outcome.is_some_and(|verdict| !verdict.failed) && pod.status().phase() != "Failed";
    let failed = state.is_failed(pod) && !stopped;

    let is_job_ending = state.job.is_being_deleted() || outcome.is_some();
    let is_pod_done = succeeded || (failed && !retained);
    if !is_job_ending && !is_pod_done {
        return TrackingStep::Wait;
    }

    if state.uncounted.failed.contains(pod.uid()) || !state.has_valid_index(pod) {
        return TrackingStep::Release;
    }
    if succeeded {
        return if is_success_recorded(state, pod) { TrackingStep::Release } else { TrackingStep::Succeeded };
    }

    // The remaining pods of a failed Job fail with it.
    let is_failure = failed || outcome.is_some_and(|verdict| verdict.failed);
    if is_failure && state.counts(pod) { TrackingStep::Failed } else { TrackingStep::Release }
}

fn is_success_recorded(state: &JobState<'_>, pod: &Pod) -> bool {
    if state.indexed {
        index_of(pod).is_some_and(|index| state.stored.has(index))
    } else {
        state.uncounted.succeeded.contains(pod.uid())
    }
}

/// Returns each pod with its next step.
fn next_steps<'a>(state: &JobState<'a>, outcome: Option<&Verdict>) -> Vec<(&'a Pod, TrackingStep)> {
    let replaced = pods::replaced(state);
    let retained = |pod: &Pod| {
        let to_replace = index_of(pod).and_then(|index| replaced.get(&index));
        to_replace.is_some_and(|to_replace| to_replace.uid() == pod.uid())
    };
    state.pods.iter().map(|pod| (*pod, next_step(state, pod, outcome, retained(pod)))).collect()
}

/// Removes the finalizers of the pods whose result is fully reflected in the stored status.
pub(super) fn release_actions(state: &JobState<'_>, outcome: Option<&Verdict>) -> Vec<Action> {
    if outcome.is_some_and(|verdict| !verdict.stored) {
        return Vec::new();
    }

    // A released pod may disappear, and is the only evidence of its index's failure until the status has that.
    let failed_indexes = state.failed_indexes.as_ref().map(ToString::to_string).unwrap_or_default();
    if failed_indexes != state.job.status().failed_indexes() {
        return Vec::new();
    }

    // Active pods are deleted first, because a concurrent delete and patch would conflict.
    let is_inactive = |pod: &Pod| state.job.is_being_deleted() || !is_active(pod);
    let releasable = next_steps(state, outcome)
        .into_iter()
        .filter(|(pod, next_step)| *next_step == TrackingStep::Release && is_inactive(pod));
    releasable.take(BURST).map(|(pod, _)| remove_finalizer(pod)).collect()
}

/// Returns the status write and the Events for what changed.
pub(super) fn status_actions(state: &JobState<'_>, outcome: Option<&Verdict>, suspended: bool) -> Vec<Action> {
    let mut status = state.job.status_opt().map_or_else(|| json!({}), JobStatus::to_value);
    start(state, &mut status, suspended);
    count_released(state, &mut status);
    record_finished(state, &mut status, outcome);

    set_count(&mut status, "active", to_count(state.active.len()));
    status["ready"] = to_count(state.active.iter().filter(|pod| ready_since(pod).is_some()).count()).into();
    status["terminating"] = to_count(state.terminating().count()).into();

    let mut events = Vec::new();
    match outcome {
        Some(verdict) if !verdict.stored => {
            set_condition(&mut status, verdict.interim(), "True", &verdict.reason, &verdict.message, state.now);
        }
        Some(verdict) if is_over(state, &status) => finish(state, &mut status, verdict, &mut events),
        Some(_) => {}
        None if state.job.is_being_deleted() => {}
        // The suspension stops the remaining pods of a work queue that has succeeded, which completes the Job.
        None if suspended && state.completions.is_none() && state.succeeded > 0 => {}
        None => suspend(state, &mut status, suspended, &mut events),
    }

    // One write carries both, so a failure is in the annotation by the time that its pod is counted.
    let mut job = state.job.to_value();
    job["status"] = status;
    let failures = if outcome.is_some() { RecentFailures::default() } else { RecentFailures::of(state) };
    failures.store(&mut job);
    if job == *state.job {
        return Vec::new();
    }

    let write = Action::Update { kind: JOB.clone(), part: "status", object: job };
    let mut events = events.into_iter().map(|event| event.record(state.job, NAME));
    let first = match events.next() {
        Some(first) => write.then(first),
        None => write,
    };
    std::iter::once(first).chain(events).collect()
}

/// Returns the number of UIDs in `uncountedTerminatedPods`.
fn uncounted(status: &Value) -> usize {
    let lists = JobStatus::of(status).uncounted_terminated_pods();
    lists.succeeded().len() + lists.failed().len()
}

/// Sets `startTime`, unless it is set or the Job is suspended.
fn start(state: &JobState<'_>, status: &mut Value, suspended: bool) {
    if !suspended && JobStatus::of(status).start_time().is_empty() {
        status["startTime"] = meta::time(state.now).into();
    }
}

/// Moves the UIDs of released or deleted pods into the counters.
fn count_released(state: &JobState<'_>, status: &mut Value) {
    let has_finalizer = |uid: &Value| state.pods.iter().any(|pod| is_tracked(pod) && uid == pod.uid());

    let mut lists = json!({});
    for list in ["succeeded", "failed"] {
        let uids = items(status, &format!("/uncountedTerminatedPods/{list}"));
        let (retained, released): (Vec<Value>, Vec<Value>) = uids.iter().cloned().partition(has_finalizer);
        let total = count(status, &format!("/{list}")) + to_count(released.len());
        set_count(status, list, total);
        if !retained.is_empty() {
            lists[list] = retained.into();
        }
    }
    status["uncountedTerminatedPods"] = lists;
}

/// Records finished pods: succeeded Indexed pods by index, all others by UID.
fn record_finished(state: &JobState<'_>, status: &mut Value, outcome: Option<&Verdict>) {
    let capacity = MAX_UNCOUNTED.saturating_sub(uncounted(status));
    let finished = next_steps(state, outcome)
        .into_iter()
        .filter(|(_, next_step)| matches!(next_step, TrackingStep::Succeeded | TrackingStep::Failed));

    let mut indexes = Vec::new();
    for (pod, next_step) in finished.take(capacity) {
        if next_step == TrackingStep::Failed {
            add_uncounted(status, "failed", pod);
        } else if state.indexed
            && let Some(index) = index_of(pod)
        {
            indexes.push(index);
        } else {
            add_uncounted(status, "succeeded", pod);
        }
    }
    if !state.indexed {
        return;
    }

    let done = state.stored.with(indexes);
    set_count(status, "succeeded", done.total());
    let Some(status) = status.as_object_mut() else { return };
    if done.is_empty() {
        status.remove("completedIndexes");
    } else {
        status.insert("completedIndexes", done.to_string().into());
    }
    match &state.failed_indexes {
        Some(failed) => _ = status.insert("failedIndexes", failed.to_string().into()),
        None => _ = status.remove("failedIndexes"),
    }
}

fn add_uncounted(status: &mut Value, list: &str, pod: &Pod) {
    let lists = &mut status["uncountedTerminatedPods"];
    let Some(lists) = lists.as_object_mut() else { return };
    if let Some(list) = lists.entry(list).or_insert_with(|| json!([])).as_array_mut() {
        list.push(pod.uid().into());
    }
}

/// Returns whether no pod is active, terminating or uncounted.
fn is_over(state: &JobState<'_>, status: &Value) -> bool {
    state.active.is_empty()
        && state.terminating().next().is_none()
        && uncounted(status) == 0
        && !state.pods.iter().any(|pod| is_tracked(pod))
}

/// Sets the Job's terminal condition, and adds its Events.
fn finish(state: &JobState<'_>, status: &mut Value, verdict: &Verdict, events: &mut Vec<PendingEvent>) {
    let condition = if verdict.failed { "Failed" } else { "Complete" };
    set_condition(status, condition, "True", &verdict.reason, &verdict.message, state.now);
    start(state, status, false);

    if verdict.failed {
        // Events need a `&'static str` reason, so look it up in the fixed set.
        const REASONS: &[&str] = &[
            "PodFailurePolicy",
            "BackoffLimitExceeded",
            "DeadlineExceeded",
            "MaxFailedIndexesExceeded",
            "FailedIndexes",
        ];
        let reason: &'static str = REASONS.iter().find(|reason| **reason == verdict.reason).unwrap_or(&"Failed");
        events.push(PendingEvent::warning(reason, verdict.message.clone()));
        return;
    }

    status["completionTime"] = meta::time(state.now).into();
    if state.completions.is_some_and(|completions| JobStatus::of(status).succeeded() > completions) {
        let why = "Too many succeeded pods running after completion count reached";
        events.push(PendingEvent::warning("TooManySucceededPods", why.to_owned()));
    }
    events.push(PendingEvent::normal("Completed", "Job completed".to_owned()));
}

/// Updates the Suspended condition. `startTime` is cleared on suspension and reset on resumption.
fn suspend(state: &JobState<'_>, status: &mut Value, suspended: bool, events: &mut Vec<PendingEvent>) {
    if suspended {
        if set_condition(status, "Suspended", "True", "JobSuspended", "Job suspended", state.now) {
            events.push(PendingEvent::normal("Suspended", "Job suspended".to_owned()));
        }
        if let Some(status) = status.as_object_mut() {
            status.remove("startTime");
        }
    } else if set_condition(status, "Suspended", "False", "JobResumed", "Job resumed", state.now) {
        events.push(PendingEvent::normal("Resumed", "Job resumed".to_owned()));
        status["startTime"] = meta::time(state.now).into();
    }
}

/// Sets a condition and returns whether it changed. Does not add a missing condition with status False.
fn set_condition(status: &mut Value, kind: &str, holds: &str, reason: &str, message: &str, now: Timestamp) -> bool {
    let existing = JobStatus::of(status).conditions().iter().find(|condition| condition.type_() == kind);
    let is_new = match existing {
        Some(existing) => existing.status() != holds || existing.reason() != reason || existing.message() != message,
        None => holds != "False",
    };
    if !is_new {
        return false;
    }

    let at = meta::time(now);
    let mut new = json!({ "type": kind, "status": holds, "lastProbeTime": at, "lastTransitionTime": at });
    if !reason.is_empty() {
        new["reason"] = reason.into();
    }
    if !message.is_empty() {
        new["message"] = message.into();
    }

    condition::set(status, new, now);
    true
}
