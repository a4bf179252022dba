//! Counts finished pods in three steps: record the pod in the status, remove its finalizer, increment the counter.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#job-tracking-with-finalizers>.

use api::{
    condition,
    kinds::{
        job::JOB,
        read::{items, text},
        workload::count,
    },
    meta,
};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{
    BURST, NAME, is_tracked, let_go, pods,
    seen::{Seen, index_of, is_succeeded},
    verdict::Verdict,
};
use crate::{
    Action,
    view::Object,
    workload::{News, is_active, ready_since, set_count, write_status},
};

/// The maximum number of uncounted UIDs in the status, about 20 KiB.
const NOTED_MAX: usize = 500;

/// The next tracking step for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Nothing to do yet.
    Stays,
    /// Record the pod as succeeded.
    Succeeded,
    /// Record the pod as failed.
    Failed,
    /// Remove the finalizer, because the stored status already reflects the pod.
    Goes,
}

/// Returns the next step for a tracked pod. Unfinished pods are left alone until the Job's verdict is stored.
fn fate(seen: &Seen<'_>, pod: &Object, ends: Option<&Verdict>, kept: bool) -> Fate {
    let ends = ends.filter(|verdict| verdict.stored);
    // A pod that is stopped because the Job succeeded is not a failure.
    let stopped = ends.is_some_and(|verdict| !verdict.failed) && text(pod, "/status/phase") != "Failed";
    let (uid, succeeded, failed) = (meta::uid(pod), is_succeeded(pod), seen.is_failed(pod) && !stopped);
    let over = meta::is_being_deleted(seen.job) || ends.is_some() || succeeded || (failed && !kept);
    if !is_tracked(pod) || !over {
        return Fate::Stays;
    }
    if succeeded && !seen.noted.failed.contains(uid) {
        let known = match index_of(pod).filter(|_| seen.indexed) {
            Some(index) => !seen.has_place(pod) || seen.stored.has(index),
            None => seen.indexed || seen.noted.succeeded.contains(uid),
        };
        return if known { Fate::Goes } else { Fate::Succeeded };
    }
    let counts = failed || ends.is_some_and(|verdict| verdict.failed);
    let open = counts && seen.has_place(pod) && !seen.noted.failed.contains(uid);
    if open && seen.counts(pod) { Fate::Failed } else { Fate::Goes }
}

/// Returns each pod with its next step.
fn fates<'a>(seen: &Seen<'a>, ends: Option<&Verdict>) -> Vec<(&'a Object, Fate)> {
    let replaced = pods::replaced(seen);
    let kept = |pod: &Object| {
        let before = index_of(pod).and_then(|index| replaced.get(&index));
        before.is_some_and(|before| meta::uid(before) == meta::uid(pod))
    };
    seen.pods.iter().map(|pod| (*pod, fate(seen, pod, ends, kept(pod)))).collect()
}

/// Removes the finalizers of the pods whose result is fully reflected in the stored status.
pub(super) fn released(seen: &Seen<'_>, ends: Option<&Verdict>) -> Vec<Action> {
    let stored = text(seen.job, "/status/failedIndexes");
    let settled = ends.is_none_or(|verdict| verdict.stored)
        && seen.lost.as_ref().map(ToString::to_string).unwrap_or_default() == stored;
    if !settled {
        return Vec::new();
    }
    // Active pods are deleted first, because a concurrent delete and patch would conflict.
    let at_rest = |pod: &Value| meta::is_being_deleted(seen.job) || !is_active(pod);
    let go = fates(seen, ends).into_iter().filter(|(pod, fate)| *fate == Fate::Goes && at_rest(pod));
    go.take(BURST).map(|(pod, _)| let_go(pod)).collect()
}

/// Returns the status write and the Events for what changed.
pub(super) fn written(seen: &Seen<'_>, ends: Option<&Verdict>, suspended: bool) -> Vec<Action> {
    let mut status = seen.job.get("status").filter(|status| status.is_object()).cloned().unwrap_or_else(|| json!({}));
    let mut news = Vec::new();
    start(seen, &mut status, suspended);
    count_gone(seen, &mut status);
    note(seen, &mut status, ends);
    set_count(&mut status, "active", length(seen.active.len()));
    status["ready"] = length(seen.active.iter().filter(|pod| ready_since(pod).is_some()).count()).into();
    status["terminating"] = length(seen.terminating().count()).into();
    match ends {
        Some(verdict) if !verdict.stored => {
            set_condition(&mut status, (verdict.interim(), "True"), &verdict.reason, &verdict.message, seen.now);
        }
        Some(verdict) if is_over(seen, &status) => finish(seen, &mut status, verdict, &mut news),
        Some(_) => {}
        None if meta::is_being_deleted(seen.job) => {}
        None => suspend(seen, &mut status, suspended, &mut news),
    }
    let Some(write) = write_status(&JOB, seen.job, status) else { return Vec::new() };
    let mut news = news.into_iter().map(|news: News| news.tell(seen.job, NAME));
    let first = match news.next() {
        Some(first) => write.then(first),
        None => write,
    };
    std::iter::once(first).chain(news).collect()
}

fn length(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn start(seen: &Seen<'_>, status: &mut Value, suspended: bool) {
    if !suspended && text(status, "/startTime").is_empty() {
        status["startTime"] = meta::time(seen.now).into();
    }
}

/// Moves the UIDs of released or deleted pods into the counters.
fn count_gone(seen: &Seen<'_>, status: &mut Value) {
    let waits = |uid: &Value| seen.pods.iter().any(|pod| is_tracked(pod) && uid == meta::uid(pod));
    let mut lists = json!({});
    for list in ["succeeded", "failed"] {
        let all = items(status, &format!("/uncountedTerminatedPods/{list}"));
        let (kept, gone): (Vec<Value>, Vec<Value>) = all.iter().cloned().partition(waits);
        let total = count(status, &format!("/{list}")) + length(gone.len());
        set_count(status, list, total);
        if !kept.is_empty() {
            lists[list] = kept.into();
        }
    }
    status["uncountedTerminatedPods"] = lists;
}

/// Records finished pods: succeeded Indexed pods by index, all others by UID.
fn note(seen: &Seen<'_>, status: &mut Value, ends: Option<&Verdict>) {
    let held = |status: &Value, list: &str| items(status, &format!("/uncountedTerminatedPods/{list}")).len();
    let room = NOTED_MAX.saturating_sub(held(status, "succeeded") + held(status, "failed"));
    let ended = fates(seen, ends).into_iter().filter(|(_, fate)| matches!(fate, Fate::Succeeded | Fate::Failed));
    let mut indexes = Vec::new();
    for (pod, fate) in ended.take(room) {
        match (fate, index_of(pod).filter(|_| seen.indexed)) {
            (Fate::Succeeded, Some(index)) => indexes.push(index),
            (Fate::Succeeded, None) => push(status, "succeeded", pod),
            _ => push(status, "failed", pod),
        }
    }
    if !seen.indexed {
        return;
    }
    let done = seen.stored.with(indexes);
    set_count(status, "succeeded", done.total());
    let Some(status) = status.as_object_mut() else { return };
    match done.is_empty() {
        true => _ = status.remove("completedIndexes"),
        false => _ = status.insert("completedIndexes".to_owned(), done.to_string().into()),
    }
    match seen.lost.as_ref().filter(|lost| !lost.is_empty()) {
        Some(lost) => _ = status.insert("failedIndexes".to_owned(), lost.to_string().into()),
        None => _ = status.remove("failedIndexes"),
    }
}

fn push(status: &mut Value, list: &str, pod: &Value) {
    let lists = &mut status["uncountedTerminatedPods"];
    let Some(lists) = lists.as_object_mut() else { return };
    if let Some(list) = lists.entry(list).or_insert_with(|| json!([])).as_array_mut() {
        list.push(meta::uid(pod).into());
    }
}

/// Returns whether no pod is active, terminating or uncounted.
fn is_over(seen: &Seen<'_>, status: &Value) -> bool {
    let held = ["succeeded", "failed"]
        .iter()
        .any(|list| !items(status, &format!("/uncountedTerminatedPods/{list}")).is_empty());
    let quiet = seen.active.is_empty() && seen.terminating().next().is_none();
    quiet && !held && !seen.pods.iter().any(|pod| is_tracked(pod))
}

fn finish(seen: &Seen<'_>, status: &mut Value, verdict: &Verdict, news: &mut Vec<News>) {
    let condition = if verdict.failed { "Failed" } else { "Complete" };
    set_condition(status, (condition, "True"), &verdict.reason, &verdict.message, seen.now);
    start(seen, status, false);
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
        news.push(News::warning(reason, verdict.message.clone()));
        return;
    }
    status["completionTime"] = meta::time(seen.now).into();
    if seen.completions.is_some_and(|completions| count(status, "/succeeded") > completions) {
        let why = "Too many succeeded pods running after completion count reached";
        news.push(News::warning("TooManySucceededPods", why.to_owned()));
    }
    news.push(News::normal("Completed", "Job completed".to_owned()));
}

/// Updates the Suspended condition. `startTime` is cleared on suspension and reset on resumption.
fn suspend(seen: &Seen<'_>, status: &mut Value, suspended: bool, news: &mut Vec<News>) {
    if suspended {
        if set_condition(status, ("Suspended", "True"), "JobSuspended", "Job suspended", seen.now) {
            news.push(News::normal("Suspended", "Job suspended".to_owned()));
        }
        status.as_object_mut().map(|status| status.remove("startTime"));
    } else if set_condition(status, ("Suspended", "False"), "JobResumed", "Job resumed", seen.now) {
        news.push(News::normal("Resumed", "Job resumed".to_owned()));
        status["startTime"] = meta::time(seen.now).into();
    }
}

/// Sets a condition and returns whether it changed. Does not add a missing condition with status False.
fn set_condition(status: &mut Value, is: (&str, &str), reason: &str, message: &str, now: Timestamp) -> bool {
    let (kind, holds) = is;
    let known = condition::find(items(status, "/conditions"), kind);
    let told = |field: &str| known.map_or("", |one| text(one, field));
    let is_new = match known {
        Some(_) => [told("/status"), told("/reason"), told("/message")] != [holds, reason, message],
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
