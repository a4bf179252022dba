//! Prunes a CronJob's finished Jobs.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/#jobs-history-limits>.

use api::kinds::job::has_condition;
use api::meta;
use api_views::{CronJob, Job};

use crate::{Action, View};

/// Deletes the oldest Jobs beyond the limits.
pub(super) fn surplus(view: &dyn View, cron_job: &CronJob, jobs: &[Job]) -> Vec<Action> {
    let spec = cron_job.spec();
    let limits =
        [(spec.successful_jobs_history_limit_opt(), "Complete"), (spec.failed_jobs_history_limit_opt(), "Failed")];
    let of = |(limit, condition): (Option<i64>, &str)| {
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        let mut finished: Vec<&Job> =
            jobs.iter().filter(|job| has_condition(job, condition) && !meta::is_being_deleted(job)).collect();
        // A Job without a start time sorts as the newest.
        finished.sort_by_key(|job| {
            let start = meta::parse_time(job.status().start_time()).map(|start| view.rebase(start));
            (start.is_none(), start, meta::name(job).to_owned())
        });
        let more = limit.map_or(0, |limit| finished.len().saturating_sub(limit));
        finished.into_iter().take(more)
    };
    limits.into_iter().flat_map(of).map(|job| super::delete(cron_job, job)).collect()
}
