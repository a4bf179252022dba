//! Decides whether a Job has succeeded or failed.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#job-termination-and-cleanup>.

use api::kinds::job::has_condition;
use api::meta;
use jiff::{SignedDuration, Timestamp};

use super::policy;
use super::state::JobState;
use crate::resource_ext::ResourceExt;

/// The outcome of a Job that is finishing.
pub(super) struct Verdict {
    pub(super) failed: bool,
    pub(super) reason: String,
    pub(super) message: String,
    /// Whether the stored status has the interim condition. Irreversible actions wait for it.
    pub(super) stored: bool,
}

impl Verdict {
    fn success(reason: &str, message: impl Into<String>) -> Self {
        Self { failed: false, reason: reason.to_owned(), message: message.into(), stored: false }
    }

    fn failure(reason: &str, message: impl Into<String>) -> Self {
        Self { failed: true, ..Self::success(reason, message) }
    }

    /// Returns the type of the interim condition.
    pub(super) fn interim(&self) -> &'static str {
        if self.failed { "FailureTarget" } else { "SuccessCriteriaMet" }
    }
}

/// Returns the Job's outcome, if any. A stored interim condition is final.
pub(super) fn of(state: &JobState<'_>) -> Option<Verdict> {
    if has_condition(state.job.as_value(), "SuccessCriteriaMet") {
        let condition = state.job.condition("SuccessCriteriaMet")?;
        return Some(Verdict { stored: true, ..Verdict::success(condition.reason(), condition.message()) });
    }
    if has_condition(state.job.as_value(), "FailureTarget") {
        let condition = state.job.condition("FailureTarget")?;
        return Some(Verdict { stored: true, ..Verdict::failure(condition.reason(), condition.message()) });
    }

    by_failures(state).or_else(|| by_indexes(state)).or_else(|| complete(state))
}

/// Fails a Job by its pod failure policy, its backoff limit or its deadline.
fn by_failures(state: &JobState<'_>) -> Option<Verdict> {
    let failed = state.pods.iter().filter(|pod| state.is_failed(pod));
    let rule = failed.filter_map(|pod| policy::matched(state.job, pod)).find(|rule| rule.action == "FailJob");
    if let Some(rule) = rule {
        return Some(Verdict::failure("PodFailurePolicy", rule.message));
    }

    if state.failed > state.job.spec().backoff_limit() || restarts_too_often(state) {
        return Some(Verdict::failure("BackoffLimitExceeded", "Job has reached the specified backoff limit"));
    }
    if deadline(state).is_some_and(|deadline| deadline <= state.now) {
        return Some(Verdict::failure("DeadlineExceeded", "Job was active longer than specified deadline"));
    }
    None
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

    // As upstream, restarts fail the Job on reaching the limit, and failed pods only on exceeding it. A limit of 0
    // still lets the container run once.
    restarts >= state.job.spec().backoff_limit().max(1)
}

/// Returns when a running Job exceeds `activeDeadlineSeconds`.
pub(super) fn deadline(state: &JobState<'_>) -> Option<Timestamp> {
    let job = state.job;
    let seconds = job.spec().active_deadline_seconds_opt()?;
    if job.spec().suspend() {
        return None;
    }

    let start = meta::parse_time(job.status().start_time())?;
    Some(state.view.rebase(start).saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX))
}

/// Decides an Indexed Job by its failed indexes or its success policy.
fn by_indexes(state: &JobState<'_>) -> Option<Verdict> {
    if !state.indexed {
        return None;
    }

    let completions = state.completions?;
    let failed = state.failed_indexes.as_ref().map_or(0, api::kinds::job::indexes::Indexes::total);
    let max_failed = state.job.spec().max_failed_indexes_opt();
    if max_failed.is_some_and(|max_failed| failed > max_failed) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Some(Verdict::failure("MaxFailedIndexesExceeded", message));
    }
    if failed > 0 && failed + state.done.total() >= completions {
        return Some(Verdict::failure("FailedIndexes", "Job has failed indexes"));
    }

    policy::met(state.job, &state.done, completions).map(|message| Verdict::success("SuccessPolicy", message))
}

fn complete(state: &JobState<'_>) -> Option<Verdict> {
    let enough = match state.completions {
        Some(completions) => state.succeeded >= completions,
        None => state.succeeded > 0,
    };

    if !enough || !state.active.is_empty() {
        return None;
    }
    Some(Verdict::success("CompletionsReached", "Reached expected number of succeeded pods"))
}
