//! Exponential backoff between a Job's failed pods. It is derived from the existing pods, so no state is kept.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#pod-backoff-failure-policy>.

use api::kinds::job::{INDEX_FAILURES, INDEX_IGNORED};
use api::meta;
use api_views::{Pod, PodCondition};
use jiff::{SignedDuration, Timestamp};

use super::is_tracked;
use super::state::{JobState, is_succeeded};

/// The delay after the first failure.
const FIRST_SECONDS: i64 = 10;

/// The maximum delay.
const LONGEST_SECONDS: i64 = 600;

/// Returns when the backoff for the failures since the last success expires.
pub(super) fn until(state: &JobState<'_>) -> Option<Timestamp> {
    // A pod that the controller deleted before it finished is not a failure.
    let failed = |pod: &Pod| {
        let counted = is_tracked(pod) || !meta::is_being_deleted(pod);
        state.is_failed(pod) && counted
    };
    let success = state.pods.iter().filter(|pod| is_succeeded(pod)).map(|pod| finished(pod)).max();
    let failures = state.pods.iter().filter(|pod| failed(pod)).map(|pod| finished(pod));
    let since: Vec<Timestamp> = failures.filter(|at| success.is_none_or(|success| *at > success)).collect();
    let last = since.iter().max()?;
    Some(after(*last, i64::try_from(since.len()).unwrap_or(i64::MAX)))
}

/// Returns when this pod, the latest failure of its index, can be replaced.
pub(super) fn until_for(pod: &Pod) -> Timestamp {
    let (counted, ignored) = failures(pod);
    after(finished(pod), counted + ignored + 1)
}

/// Returns the counted and the ignored failures of the pod's index before this pod.
pub(super) fn failures(pod: &Pod) -> (i64, i64) {
    let number = |name: &str| meta::annotation(pod, name).and_then(|text| text.parse::<i32>().ok()).unwrap_or_default();
    (i64::from(number(INDEX_FAILURES).max(0)), i64::from(number(INDEX_IGNORED).max(0)))
}

fn after(last: Timestamp, failures: i64) -> Timestamp {
    let doublings = u32::try_from(failures - 1).unwrap_or_default().min(LONGEST_SECONDS.ilog2());
    let seconds = (FIRST_SECONDS << doublings).min(LONGEST_SECONDS);
    last.saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}

/// Returns when a pod finished: when its last container exited, or else when it became unready, was deleted or was
/// created.
pub(super) fn finished(pod: &Pod) -> Timestamp {
    let containers = pod.status().container_statuses().iter();
    let finish_times: Option<Vec<Timestamp>> =
        containers.map(|one| meta::parse_time(one.state().terminated().finished_at())).collect();
    let unready = |one: &&PodCondition| one.type_() == "Ready" && one.status() == "False";
    let ready = || {
        let condition = pod.status().conditions().iter().find(unready)?;
        meta::parse_time(condition.last_transition_time())
    };
    let grace = pod.metadata().deletion_grace_period_seconds_opt().unwrap_or_default();
    let deleted =
        || meta::parse_time(meta::deletion_timestamp(pod))?.checked_sub(SignedDuration::from_secs(grace)).ok();
    let created = || meta::parse_time(meta::creation_timestamp(pod));
    let ended = finish_times.and_then(|finish_times| finish_times.into_iter().max());
    ended.or_else(ready).or_else(deleted).or_else(created).unwrap_or(Timestamp::UNIX_EPOCH)
}
