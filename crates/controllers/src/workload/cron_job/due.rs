//! Computes the scheduled times since the last Job, or since the CronJob was created.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/#starting-deadline>.

use api::cron::Schedule;
use api::meta;
use api_views::CronJob;
use jiff::{SignedDuration, Timestamp};

use crate::view::Calendar;

/// How far an earlier leader's clock may have been ahead without counting as wrong.
const SKEW_MAX: SignedDuration = SignedDuration::from_secs(30);

/// More missed start times than this cause a warning Event.
const TOO_MANY_MISSED: i64 = 100;

/// The maximum number of scheduled times to iterate over: several days' worth of minutes.
const MAX_STEPS: usize = 10_000;

/// The error for a schedule whose consecutive times are equal.
#[derive(Debug, thiserror::Error)]
#[error("time difference between two schedules is less than 1 second")]
pub(super) struct ZeroInterval;

/// A scheduled time that has arrived.
pub(super) struct Due {
    pub(super) at: Timestamp,
    pub(super) missed_too_many: bool,
}

/// The scheduled times between an earlier time and now.
struct Missed {
    /// The most recent scheduled time.
    last: Option<Timestamp>,
    /// The approximate number of scheduled times.
    count: i64,
}

/// Returns the most recent scheduled time since the last Job, and whether too many were missed. Ignores times before
/// the starting deadline.
///
/// # Errors
/// Fails if the schedule is invalid.
pub(super) fn last(
    cron_job: &CronJob,
    scheduled: Option<Timestamp>,
    schedule: &Schedule,
    calendar: Calendar,
) -> Result<Option<Due>, ZeroInterval> {
    let now = calendar.now;
    let mut earliest = credible(since(cron_job, scheduled), calendar);
    if let Some(deadline) = deadline(cron_job) {
        earliest = earliest.max(back(now, deadline));
    }

    let missed = missed(earliest, schedule, now)?;
    Ok(missed.last.map(|at| Due { at, missed_too_many: missed.count > TOO_MANY_MISSED }))
}

/// Returns when to reconcile next.
pub(super) fn next(cron_job: &CronJob, schedule: &Schedule, calendar: Calendar) -> Option<Timestamp> {
    let now = calendar.now;
    let scheduled = meta::parse_time(cron_job.status().last_schedule_time());
    let earliest = credible(since(cron_job, scheduled), calendar);

    let from = match missed(earliest, schedule, now) {
        Ok(Missed { last: Some(last), .. }) => last,
        Ok(Missed { count: 0, .. }) => earliest,
        _ => now,
    };
    schedule.next(from)
}

/// Returns whether `at` is past the starting deadline.
pub(super) fn is_too_late(cron_job: &CronJob, at: Timestamp, now: Timestamp) -> bool {
    deadline(cron_job).is_some_and(|deadline| at < back(now, deadline))
}

pub(super) fn is_future(stored: Timestamp, calendar: Calendar) -> bool {
    stored.duration_since(calendar.now) > SKEW_MAX
}

/// Replaces a time in the future with the moment at which the clock may have been set back. The schedule resumes from
/// there, so it neither sleeps until that time nor repeats an earlier run.
pub(super) fn credible(stored: Timestamp, calendar: Calendar) -> Timestamp {
    if is_future(stored, calendar) { calendar.steady_since } else { stored }
}

/// Returns the last scheduled time, or else when the CronJob was created.
fn since(cron_job: &CronJob, scheduled: Option<Timestamp>) -> Timestamp {
    let created = || meta::parse_time(cron_job.metadata().creation_timestamp());
    scheduled.or_else(created).unwrap_or(Timestamp::UNIX_EPOCH)
}

fn deadline(cron_job: &CronJob) -> Option<SignedDuration> {
    let seconds = cron_job.spec().starting_deadline_seconds_opt()?;
    Some(SignedDuration::from_secs(seconds))
}

fn back(now: Timestamp, by: SignedDuration) -> Timestamp {
    now.saturating_sub(by).unwrap_or(Timestamp::MIN)
}

/// Finds the scheduled times after `earliest` and up to `now`. A single one gives a count of 0.
fn missed(earliest: Timestamp, schedule: &Schedule, now: Timestamp) -> Result<Missed, ZeroInterval> {
    let first = schedule.next(earliest).ok_or(ZeroInterval)?;
    if now < first {
        return Ok(Missed { last: None, count: 0 });
    }

    let second = schedule.next(first).ok_or(ZeroInterval)?;
    if now < second {
        return Ok(Missed { last: Some(first), count: 0 });
    }

    let interval = second.duration_since(first).as_secs();
    if interval < 1 {
        return Err(ZeroInterval);
    }

    // Estimate from the first interval and skip ahead to one interval short of now, so few steps remain however long
    // the gap was.
    let count = now.duration_since(first).as_secs() / interval + 1;
    let from = first.saturating_add(SignedDuration::from_secs((count - 2) * interval)).unwrap_or(now);
    let times = std::iter::successors(schedule.next(from), |time| schedule.next(*time));
    let last = times.take(MAX_STEPS).take_while(|time| *time <= now).last();
    Ok(Missed { last, count })
}
