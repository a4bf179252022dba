//! Decides whether a Job has succeeded or failed.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#job-termination-and-cleanup>.

use api::kinds::job::has_condition;
use api::meta;
use jiff::{SignedDuration, Timestamp};

use super::policy;
use super::state::JobState;
use crate::lister::condition_of;

/// The outcome of a Job that is finishing.
pub(super) struct Verdict {
    pub(super) failed: bool,
    pub(super) reason: String,
    pub(super) message: String,
    /// Whether the stored status has the interim condition. Irreversible actions wait for it.
    pub(super) stored: bool,
}

impl Verdict {
    fn new(failed: bool, reason: &str, message: impl Into<String>) -> Self {
        Self { failed, reason: reason.to_owned(), message: message.into(), stored: false }
    }

    /// Returns the type of the interim condition.
    pub(super) fn interim(&self) -> &'static str {
        if self.failed { "FailureTarget" } else { "SuccessCriteriaMet" }
    }
}

/// Returns the Job's outcome, if any. A stored interim condition is final.
pub(super) fn of(state: &JobState<'_>) -> Option<Verdict> {
    let interim = [("SuccessCriteriaMet", false), ("FailureTarget", true)];
    let interim = interim.into_iter().find(|(condition, _)| has_condition(state.job, condition));
    if let Some((condition, failed)) = interim {
        let one = condition_of(state.job, condition)?;
        let verdict = Verdict::new(failed, one.reason(), one.message());
        return Some(Verdict { stored: true, ..verdict });
    }
    by_failures(state).or_else(|| by_indexes(state)).or_else(|| complete(state))
}

fn by_failures(state: &JobState<'_>) -> Option<Verdict> {
    let failed = state.pods.iter().filter(|pod| state.is_failed(pod));
    let rule = failed.filter_map(|pod| policy::matched(state.job, pod)).find(|rule| rule.action == "FailJob");
    if let Some(rule) = rule {
        return Some(Verdict::new(true, "PodFailurePolicy", rule.message));
    }
    if state.failed > state.job.spec().backoff_limit() || restarts_too_often(state) {
        return Some(Verdict::new(true, "BackoffLimitExceeded", "Job has reached the specified backoff limit"));
    }
    let late = deadline(state).is_some_and(|deadline| deadline <= state.now);
    late.then(|| Verdict::new(true, "DeadlineExceeded", "Job was active longer than specified deadline"))
}

/// Returns whether container restarts have reached the backoff limit.
fn restarts_too_often(state: &JobState<'_>) -> bool {
    if state.job.spec().template().spec().restart_policy() != "OnFailure" {
        return false;
    }
    let running = state.pods.iter().filter(|pod| matches!(pod.status().phase(), "Running" | "Pending"));
    let statuses =
        running.flat_map(|pod| pod.status().init_container_statuses().iter().chain(pod.status().container_statuses()));
    let restarts: i64 = statuses.map(|status| status.restart_count()).sum();
    restarts >= state.job.spec().backoff_limit().max(1)
}

/// Returns when a running Job exceeds `activeDeadlineSeconds`.
pub(super) fn deadline(state: &JobState<'_>) -> Option<Timestamp> {
    let job = state.job;
    let seconds = job.spec().active_deadline_seconds_opt()?;
    let start = meta::parse_time(job.status().start_time()).filter(|_| !job.spec().suspend())?;
    Some(state.view.rebase(start).saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX))
}

fn by_indexes(state: &JobState<'_>) -> Option<Verdict> {
    let completions = state.completions.filter(|_| state.indexed)?;
    let lost = state.failed_indexes.as_ref().map_or(0, api::kinds::job::indexes::Indexes::total);
    let max_failed = state.job.spec().max_failed_indexes_opt();
    if max_failed.is_some_and(|max_failed| lost > max_failed) {
        let why = "Job has exceeded the specified maximal number of failed indexes";
        return Some(Verdict::new(true, "MaxFailedIndexesExceeded", why));
    }
    if lost > 0 && lost + state.done.total() >= completions {
        return Some(Verdict::new(true, "FailedIndexes", "Job has failed indexes"));
    }
    policy::met(state.job, &state.done, completions).map(|why| Verdict::new(false, "SuccessPolicy", why))
}

fn complete(state: &JobState<'_>) -> Option<Verdict> {
    let enough = match state.completions {
        Some(completions) => state.succeeded >= completions,
        None => state.succeeded > 0,
    };
    let done = enough && state.active.is_empty();
    done.then(|| Verdict::new(false, "CompletionsReached", "Reached expected number of succeeded pods"))
}
