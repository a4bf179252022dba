//! Exponential backoff between a Job's failed pods.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#pod-backoff-failure-policy>.

use std::collections::BTreeMap;

use api::kinds::job::{INDEX_FAILURES, INDEX_IGNORED};
use api::meta;
use api_json::{Value, json};
use api_views::{ContainerStatus, Job, Pod};
use jiff::{SignedDuration, Timestamp};

use super::state::{JobState, is_succeeded};
use super::{is_new, is_tracked};
use crate::View;
use crate::resource_ext::ResourceExt;

/// The delay after the first failure.
const FIRST_SECONDS: i64 = 10;

/// The maximum delay.
const LONGEST_SECONDS: i64 = 600;

/// The number of consecutive failures at which the delay reaches its maximum.
const MAX_RECORDED: usize = 7;

/// Job annotation: the [`RecentFailures`], as a JSON object from pod UID to time (ADR 125).
const RECENT_FAILURES: &str = "mesh.dev/recent-failures";

/// A Job's latest failures since its last success. They are stored with its status, because an evicted or deleted pod
/// disappears as soon as it is counted.
#[derive(Default)]
pub(super) struct RecentFailures {
    /// When each pod finished and its UID, newest first.
    failures: Vec<(Timestamp, String)>,
}

impl RecentFailures {
    /// Combines the stored failures with the pods that have finished since.
    pub(super) fn of(state: &JobState<'_>) -> Self {
        if state.failed_indexes.is_some() {
            // Each index has its own backoff, which its pods carry.
            return Self::default();
        }

        let mut by_uid = Self::stored(state.job);
        let mut last_success = None;
        for pod in &state.pods {
            if !is_tracked(pod) || state.uncounted.has(pod.uid()) || !state.has_valid_index(pod) {
                continue;
            }

            if is_succeeded(pod) {
                last_success = last_success.max(Some(state.view.rebase(finished(pod))));
            } else if state.is_failed(pod) {
                by_uid.entry(pod.uid().to_owned()).or_insert_with(|| finished(pod));
            }
        }

        let mut failures: Vec<_> = by_uid.into_iter().map(|(uid, at)| (at, uid)).collect();
        failures.retain(|(at, _)| last_success.is_none_or(|success| state.view.rebase(*at) > success));
        failures.sort_by_key(|(at, _)| state.view.rebase(*at));
        failures.reverse();
        failures.truncate(MAX_RECORDED);
        Self { failures }
    }

    /// Reads the annotation, unless it is malformed or was copied from another Job. The next write replaces it.
    fn stored(job: &Job) -> BTreeMap<String, Timestamp> {
        if is_new(job) {
            return BTreeMap::new();
        }

        let annotation = job.annotation(RECENT_FAILURES);
        let times: BTreeMap<String, String> =
            annotation.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        times.into_iter().filter_map(|(uid, at)| Some((uid, meta::parse_time(&at)?))).collect()
    }

    /// Sets the annotation, or removes it if there are no failures.
    pub(super) fn store(&self, job: &mut Value) {
        if !self.failures.is_empty() {
            let mut times = json!({});
            for (at, uid) in &self.failures {
                times[uid.as_str()] = meta::time(*at).into();
            }
            job["metadata"]["annotations"][RECENT_FAILURES] = times.to_string().into();
        } else if let Some(annotations) = job.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
            annotations.remove(RECENT_FAILURES);
        }
    }

    /// Returns when the Job may create pods again, or `None` if there are no failures.
    pub(super) fn backoff_end(&self, view: &dyn View) -> Option<Timestamp> {
        let (last, _) = self.failures.first()?;
        Some(after(view.rebase(*last), i64::try_from(self.failures.len()).unwrap_or(i64::MAX)))
    }
}

/// Returns when this pod, the latest failure of its index, can be replaced.
pub(super) fn until_for(view: &dyn View, pod: &Pod) -> Timestamp {
    after(view.rebase(finished(pod)), IndexFailures::before(pod).total() + 1)
}

/// How often a completion index has failed.
#[derive(Default)]
pub(super) struct IndexFailures {
    pub(super) counted: i64,
    /// The failures that the pod failure policy ignores.
    pub(super) ignored: i64,
}

impl IndexFailures {
    /// Returns the failures of the pod's index before this pod.
    pub(super) fn before(pod: &Pod) -> Self {
        let read = |annotation: &str| {
            let count: i32 = pod.annotation(annotation).and_then(|text| text.parse().ok()).unwrap_or_default();
            i64::from(count.max(0))
        };
        Self { counted: read(INDEX_FAILURES), ignored: read(INDEX_IGNORED) }
    }

    pub(super) fn total(&self) -> i64 {
        self.counted + self.ignored
    }
}

/// Returns when the backoff ends after this many consecutive `failures`, of which the latest was at `last`.
fn after(last: Timestamp, failures: i64) -> Timestamp {
    let doublings = u32::try_from(failures - 1).unwrap_or_default().min(LONGEST_SECONDS.ilog2());
    let seconds = (FIRST_SECONDS << doublings).min(LONGEST_SECONDS);
    last.saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}

/// Returns when a pod finished: when its last container exited, or else when it became unready, was deleted or was
/// created.
pub(super) fn finished(pod: &Pod) -> Timestamp {
    last_exit(pod)
        .or_else(|| unready_since(pod))
        .or_else(|| deletion_start(pod))
        .or_else(|| meta::parse_time(pod.metadata().creation_timestamp()))
        .unwrap_or(Timestamp::UNIX_EPOCH)
}

/// Returns when the last container or sidecar exited, or `None` if one has not.
fn last_exit(pod: &Pod) -> Option<Timestamp> {
    let is_sidecar = |status: &&ContainerStatus| {
        let mut containers = pod.spec().init_containers().iter();
        containers.any(|container| container.name() == status.name() && container.restart_policy() == "Always")
    };
    let sidecars = pod.status().init_container_statuses().iter().filter(is_sidecar);

    let mut last = None;
    for status in pod.status().container_statuses().iter().chain(sidecars) {
        last = last.max(Some(meta::parse_time(status.state().terminated().finished_at())?));
    }
    last
}

fn unready_since(pod: &Pod) -> Option<Timestamp> {
    let unready = pod.condition("Ready").filter(|ready| ready.status() == "False")?;
    meta::parse_time(unready.last_transition_time())
}

fn deletion_start(pod: &Pod) -> Option<Timestamp> {
    let grace = SignedDuration::from_secs(pod.metadata().deletion_grace_period_seconds());
    meta::parse_time(pod.metadata().deletion_timestamp())?.checked_sub(grace).ok()
}
