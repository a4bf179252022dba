//! Counts finished pods in three steps: record the pod in the status, remove its finalizer, increment the counter.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#job-tracking-with-finalizers>.

use api::kinds::job::JOB;
use api::kinds::read::{items, text};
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
use crate::workload::{PendingEvent, is_active, ready_since, set_count};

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
fn next_step(state: &JobState<'_>, pod: &Pod, outcome: Option<&Verdict>, retained: bool) -> TrackingStep {
    let outcome = outcome.filter(|verdict| verdict.stored);
    // A pod that is stopped because the Job succeeded is not a failure.
    let stopped = outcome.is_some_and(|verdict| !verdict.failed) && pod.status().phase() != "Failed";
    let (uid, succeeded, failed) = (meta::uid(pod), is_succeeded(pod), state.is_failed(pod) && !stopped);
    let over = meta::is_being_deleted(state.job) || outcome.is_some() || succeeded || (failed && !retained);
    if !is_tracked(pod) || !over {
        return TrackingStep::Wait;
    }
    if succeeded && !state.uncounted.failed.contains(uid) {
        let known = match index_of(pod).filter(|_| state.indexed) {
            Some(index) => !state.has_valid_index(pod) || state.stored.has(index),
            None => state.indexed || state.uncounted.succeeded.contains(uid),
        };
        return if known { TrackingStep::Release } else { TrackingStep::Succeeded };
    }
    let counts = failed || outcome.is_some_and(|verdict| verdict.failed);
    let open = counts && state.has_valid_index(pod) && !state.uncounted.failed.contains(uid);
    if open && state.counts(pod) { TrackingStep::Failed } else { TrackingStep::Release }
}

/// Returns each pod with its next step.
fn next_steps<'a>(state: &JobState<'a>, outcome: Option<&Verdict>) -> Vec<(&'a Pod, TrackingStep)> {
    let replaced = pods::replaced(state);
    let retained = |pod: &Pod| {
        let before = index_of(pod).and_then(|index| replaced.get(&index));
        before.is_some_and(|before| meta::uid(before) == meta::uid(pod))
    };
    state.pods.iter().map(|pod| (*pod, next_step(state, pod, outcome, retained(pod)))).collect()
}

/// Removes the finalizers of the pods whose result is fully reflected in the stored status.
pub(super) fn release_actions(state: &JobState<'_>, outcome: Option<&Verdict>) -> Vec<Action> {
    let stored = state.job.status().failed_indexes();
    let settled = outcome.is_none_or(|verdict| verdict.stored)
        && state.failed_indexes.as_ref().map(ToString::to_string).unwrap_or_default() == stored;
    if !settled {
        return Vec::new();
    }
    // Active pods are deleted first, because a concurrent delete and patch would conflict.
    let is_inactive = |pod: &Pod| meta::is_being_deleted(state.job) || !is_active(pod);
    let go = next_steps(state, outcome)
        .into_iter()
        .filter(|(pod, next_step)| *next_step == TrackingStep::Release && is_inactive(pod));
    go.take(BURST).map(|(pod, _)| remove_finalizer(pod)).collect()
}

/// Returns the status write and the Events for what changed.
pub(super) fn status_actions(state: &JobState<'_>, outcome: Option<&Verdict>, suspended: bool) -> Vec<Action> {
    let mut status = state.job.get("status").filter(|status| status.is_object()).cloned().unwrap_or_else(|| json!({}));
    let mut events = Vec::new();
    start(state, &mut status, suspended);
    count_released(state, &mut status);
    record_finished(state, &mut status, outcome);
    set_count(&mut status, "active", length(state.active.len()));
    status["ready"] = length(state.active.iter().filter(|pod| ready_since(pod).is_some()).count()).into();
    status["terminating"] = length(state.terminating().count()).into();
    match outcome {
        Some(verdict) if !verdict.stored => {
            set_condition(&mut status, (verdict.interim(), "True"), &verdict.reason, &verdict.message, state.now);
        }
        Some(verdict) if is_over(state, &status) => finish(state, &mut status, verdict, &mut events),
        Some(_) => {}
        None if meta::is_being_deleted(state.job) => {}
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

    let write = Action::Update { kind: &JOB, part: "status", object: job };
    let mut events = events.into_iter().map(|events: PendingEvent| events.record(state.job, NAME));
    let first = match events.next() {
        Some(first) => write.then(first),
        None => write,
    };
    std::iter::once(first).chain(events).collect()
}

fn length(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn start(state: &JobState<'_>, status: &mut Value, suspended: bool) {
    if !suspended && JobStatus::of(status).start_time().is_empty() {
        status["startTime"] = meta::time(state.now).into();
    }
}

/// Moves the UIDs of released or deleted pods into the counters.
fn count_released(state: &JobState<'_>, status: &mut Value) {
    let waits = |uid: &Value| state.pods.iter().any(|pod| is_tracked(pod) && uid == meta::uid(pod));
    let mut lists = json!({});
    for list in ["succeeded", "failed"] {
        let all = items(status, &format!("/uncountedTerminatedPods/{list}"));
        let (retained, gone): (Vec<Value>, Vec<Value>) = all.iter().cloned().partition(waits);
        let total = count(status, &format!("/{list}")) + length(gone.len());
        set_count(status, list, total);
        if !retained.is_empty() {
            lists[list] = retained.into();
        }
    }
    status["uncountedTerminatedPods"] = lists;
}

/// Records finished pods: succeeded Indexed pods by index, all others by UID.
fn record_finished(state: &JobState<'_>, status: &mut Value, outcome: Option<&Verdict>) {
    let held = |status: &Value, list: &str| items(status, &format!("/uncountedTerminatedPods/{list}")).len();
    let capacity = MAX_UNCOUNTED.saturating_sub(held(status, "succeeded") + held(status, "failed"));
    let ended = next_steps(state, outcome)
        .into_iter()
        .filter(|(_, next_step)| matches!(next_step, TrackingStep::Succeeded | TrackingStep::Failed));
    let mut indexes = Vec::new();
    for (pod, next_step) in ended.take(capacity) {
        match (next_step, index_of(pod).filter(|_| state.indexed)) {
            (TrackingStep::Succeeded, Some(index)) => indexes.push(index),
            (TrackingStep::Succeeded, None) => push(status, "succeeded", pod),
            _ => push(status, "failed", pod),
        }
    }
    if !state.indexed {
        return;
    }
    let done = state.stored.with(indexes);
    set_count(status, "succeeded", done.total());
    let Some(status) = status.as_object_mut() else { return };
    match done.is_empty() {
        true => _ = status.remove("completedIndexes"),
        false => _ = status.insert("completedIndexes", done.to_string().into()),
    }
    match state.failed_indexes.as_ref().filter(|lost| !lost.is_empty()) {
        Some(lost) => _ = status.insert("failedIndexes", lost.to_string().into()),
        None => _ = status.remove("failedIndexes"),
    }
}

fn push(status: &mut Value, list: &str, pod: &Pod) {
    let lists = &mut status["uncountedTerminatedPods"];
    let Some(lists) = lists.as_object_mut() else { return };
    if let Some(list) = lists.entry(list).or_insert_with(|| json!([])).as_array_mut() {
        list.push(meta::uid(pod).into());
    }
}

/// Returns whether no pod is active, terminating or uncounted.
fn is_over(state: &JobState<'_>, status: &Value) -> bool {
    let held = ["succeeded", "failed"]
        .iter()
        .any(|list| !items(status, &format!("/uncountedTerminatedPods/{list}")).is_empty());
    let quiet = state.active.is_empty() && state.terminating().next().is_none();
    quiet && !held && !state.pods.iter().any(|pod| is_tracked(pod))
}

fn finish(state: &JobState<'_>, status: &mut Value, verdict: &Verdict, events: &mut Vec<PendingEvent>) {
    let condition = if verdict.failed { "Failed" } else { "Complete" };
    set_condition(status, (condition, "True"), &verdict.reason, &verdict.message, state.now);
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
        if set_condition(status, ("Suspended", "True"), "JobSuspended", "Job suspended", state.now) {
            events.push(PendingEvent::normal("Suspended", "Job suspended".to_owned()));
        }
        status.as_object_mut().map(|status| status.remove("startTime"));
    } else if set_condition(status, ("Suspended", "False"), "JobResumed", "Job resumed", state.now) {
        events.push(PendingEvent::normal("Resumed", "Job resumed".to_owned()));
        status["startTime"] = meta::time(state.now).into();
    }
}

/// Sets a condition and returns whether it changed. Does not add a missing condition with status False.
fn set_condition(status: &mut Value, is: (&str, &str), reason: &str, message: &str, now: Timestamp) -> bool {
    let (kind, holds) = is;
    let known = JobStatus::of(status).conditions().iter().find(|one| one.type_() == kind);
    let current = |field: &str| known.map_or("", |one| text(one, field));
    let is_new = match known {
        Some(_) => [current("/status"), current("/reason"), current("/message")] != [holds, reason, message],
        None => holds != "False",
    };
    if !is_new {
        return false;
    }
    let at = meta::time(now);
    let mut new = json!({ "type": kind, "status": holds, "lastProbeTime": at, "lastTransitionTime": at });
    for (field, text) in [("reason", reason), ("message", message)].into_iter().filter(|(_, text)| !text.is_empty()) {
        new[field] = text.into();
    }
    condition::set(status, new, now);
    true
}
