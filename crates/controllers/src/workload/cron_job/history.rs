//! Prunes a CronJob's finished Jobs.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/#jobs-history-limits>.

use api::kinds::job::has_condition;
use api::meta;
use api_views::{CronJob, Job};

use crate::resource_ext::ResourceExt;
use crate::{Action, View};

/// Deletes the oldest Jobs beyond the limits.
pub(super) fn surplus(view: &dyn View, cron_job: &CronJob, jobs: &[Job]) -> Vec<Action> {
    let spec = cron_job.spec();
    let complete = beyond_limit(view, jobs, "Complete", spec.successful_jobs_history_limit_opt());
    let failed = beyond_limit(view, jobs, "Failed", spec.failed_jobs_history_limit_opt());

    complete.into_iter().chain(failed).map(|job| super::delete(cron_job, job)).collect()
}

/// Returns the Jobs that have a condition, except the newest `limit`.
fn beyond_limit<'a>(view: &dyn View, jobs: &'a [Job], condition: &str, limit: Option<i64>) -> Vec<&'a Job> {
    let mut finished: Vec<&Job> =
        jobs.iter().filter(|job| has_condition(job.as_value(), condition) && !job.is_being_deleted()).collect();

    // A Job without a start time sorts as the newest.
    finished.sort_by_key(|&job| {
        let start = meta::parse_time(job.status().start_time()).map(|start| view.rebase(start));
        (start.is_none(), start, job.name())
    });

    let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    finished.truncate(finished.len().saturating_sub(limit));
    finished
}
