//! Prunes a CronJob's finished Jobs.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/#jobs-history-limits>.

use api::kinds::job::has_condition;
use api::kinds::read::text;
use api::meta;
use api_json::Value;

use crate::Action;
use crate::view::Object;

/// Each history limit and the Job condition it applies to.
const LIMITS: [(&str, &str); 2] =
    [("/spec/successfulJobsHistoryLimit", "Complete"), ("/spec/failedJobsHistoryLimit", "Failed")];

/// Deletes the oldest Jobs beyond the limits.
pub(super) fn surplus(cron_job: &Value, jobs: &[Object]) -> Vec<Action> {
    let of = |(limit, condition): (&str, &str)| {
        let limit = cron_job.pointer(limit).and_then(Value::as_u64).and_then(|limit| usize::try_from(limit).ok());
        let mut finished: Vec<&Object> =
            jobs.iter().filter(|job| has_condition(job, condition) && !meta::is_being_deleted(job)).collect();
        // A Job without a start time sorts as the newest.
        finished.sort_by_key(|job| {
            let start = text(job, "/status/startTime");
            (start.is_empty(), start.to_owned(), meta::name(job).to_owned())
        });
        let more = limit.map_or(0, |limit| finished.len().saturating_sub(limit));
        finished.into_iter().take(more)
    };
    LIMITS.into_iter().flat_map(of).map(|job| super::delete(cron_job, job)).collect()
}
