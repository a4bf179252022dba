//! The CronJob controller: creates a Job at each scheduled time.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/>.
//!
//! A Job's name contains its scheduled minute, so it is created only once, even across leaders. `lastScheduleTime` is
//! written after the Job is created, and `active` once the Job is observed. `due` computes the scheduled times and
//! `history` prunes finished Jobs.

use api::cron::{self, Schedule};
use api::gotext::quote;
use api::kinds::cron_job::CRON_JOB;
use api::kinds::job::{JOB, has_condition, is_finished};
use api::kinds::read::child;
use api::meta;
use api_json::{Value, json};
use api_views::{CronJob, CronJobStatus, Job, ObjectReference};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::resource_ext::ResourceExt;
use crate::view::Calendar;
use crate::workload::{PendingEvent, controlled, owner_reference, write_status};
use crate::{Action, Change, Controller, Key, Kinds, Plan, Preconditions, Propagation, Target, View, Watch, change};

mod due;
mod history;
#[cfg(test)]
mod tests;

/// The CronJob controller.
pub const CONTROLLER: Controller = Controller {
    name: NAME,
    account: NAME,
    watches: &[
        Watch { kinds: Kinds::One(&CRON_JOB), keys: change::itself },
        Watch { kinds: Kinds::One(&JOB), keys: of_jobs },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

const NAME: &str = "cronjob-controller";

/// Job annotation: the scheduled time, in the CronJob's time zone.
const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// Added to each wake-up time to allow for clock inaccuracy.
const WAKE_MARGIN: jiff::SignedDuration = jiff::SignedDuration::from_millis(100);

/// How soon to check again while there is no calendar.
const CALENDAR_RETRY: jiff::SignedDuration = jiff::SignedDuration::from_secs(2);

fn of_jobs(change: &dyn Change, keys: &mut Vec<Key>) {
    for job in [change.before_as::<Job>(), change.after_as::<Job>()].into_iter().flatten() {
        let owner = job.controller_ref().filter(|owner| owner.kind() == CRON_JOB.kind());
        keys.extend(owner.map(|owner| Key::new(change.namespace(), owner.name())));
    }
}

/// The state of one CronJob reconciliation.
struct Run<'a> {
    cron_job: &'a CronJob,
    jobs: &'a [Job],
    calendar: Calendar,
    status: CronJobStatus,
    events: Vec<PendingEvent>,
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(cron_job) = view.cron_jobs().get(&key.namespace, &key.name) else { return Plan::default() };
    let Some(calendar) = view.calendar(now) else {
        return Plan { actions: Vec::new(), wake_at: now.checked_add(CALENDAR_RETRY).ok() };
    };

    let jobs = controlled::<Job>(view, cron_job.as_value());
    let status = cron_job.status_opt().cloned().unwrap_or_else(|| json!({}).into());
    let mut run = Run { cron_job: &cron_job, jobs: &jobs, calendar, status, events: Vec::new() };
    run.sync_status();

    let mut plan = Plan { actions: history::surplus(view, &cron_job, &jobs), wake_at: None };
    if !cron_job.is_being_deleted()
        && let Some(schedule) = run.schedule()
    {
        let next = due::next(&cron_job, &schedule, calendar);
        // The schedule is in calendar time, but `wake_at` is on the clock of `now`, so only the delay carries over.
        plan.wake_at = next.and_then(|at| now.checked_add(at.duration_since(calendar.now) + WAKE_MARGIN).ok());
        if let Some(at) = run.due(&schedule) {
            plan.actions.extend(run.start(view, at));
            return plan;
        }
    }

    plan.actions.extend(run.into_actions());
    plan
}

/// Returns the name of the Job scheduled for `at`.
fn name_at(cron_job: &CronJob, at: Timestamp) -> String {
    format!("{}-{}", cron_job.name(), at.as_second().div_euclid(60))
}

/// Returns the Job's scheduled time, if this CronJob created it.
fn scheduled(cron_job: &CronJob, job: &Job) -> Option<Timestamp> {
    let at = meta::parse_time(job.annotation(SCHEDULED)?)?;
    (name_at(cron_job, at) == job.name()).then_some(at)
}

impl Run<'_> {
    /// Updates the status from the existing Jobs.
    fn sync_status(&mut self) {
        let mut active = self.status.active().to_vec();
        for job in self.jobs {
            let listed = active.iter().position(|reference| reference.uid() == job.uid());
            match (listed, is_finished(job.as_value())) {
                (None, false) => active.extend(self.on_unlisted_job(job).map(ObjectReference::from)),
                (Some(index), true) => {
                    active.remove(index);
                    let outcome = if has_condition(job.as_value(), "Complete") { "Complete" } else { "Failed" };
                    let message = format!("Saw completed job: {}, status: {outcome}", job.name());
                    self.events.push(PendingEvent::normal("SawCompletedJob", message));
                }
                _ => {}
            }

            self.advance("lastScheduleTime", scheduled(self.cron_job, job));
            if is_finished(job.as_value()) {
                self.advance("lastSuccessfulTime", meta::parse_time(job.status().completion_time()));
            }
        }

        let exists = |reference: &ObjectReference| self.jobs.iter().any(|job| job.uid() == reference.uid());
        let (active, missing): (Vec<_>, Vec<_>) = active.into_iter().partition(exists);
        for reference in missing {
            let message = format!("Active job went missing: {}", reference.name());
            self.events.push(PendingEvent::normal("MissingJob", message));
        }

        let Some(status) = self.status.as_value_mut().as_object_mut() else { return };
        if active.is_empty() {
            status.remove("active");
        } else {
            status.insert("active", active.into());
        }
    }

    /// Handles a Job missing from `status.active`. It was either just created or created by another client.
    fn on_unlisted_job(&mut self, job: &Job) -> Option<Value> {
        let name = job.name();
        if scheduled(self.cron_job, job).is_none() {
            let message = format!("Saw a job that the controller did not create or forgot: {name}");
            self.events.push(PendingEvent::warning("UnexpectedJob", message));
            return None;
        }

        self.events.push(PendingEvent::normal("SuccessfulCreate", format!("Created job {name}")));
        Some(json!({
            "apiVersion": JOB.api_version(), "kind": JOB.kind(), "name": name, "namespace": job.namespace(),
            "resourceVersion": job.metadata().resource_version(), "uid": job.uid(),
        }))
    }

    /// Sets a status timestamp. It moves backwards only if it lies in the future.
    fn advance(&mut self, field: &str, at: Option<Timestamp>) {
        let Some(at) = at.filter(|at| !due::is_future(*at, self.calendar)) else { return };

        let stored = self.status.as_value()[field].as_str().and_then(meta::parse_time);
        if stored.is_none_or(|stored| due::credible(stored, self.calendar) < at) {
            self.status.as_value_mut()[field] = meta::time(at).into();
        }
    }

    /// Returns the parsed schedule, or `None` if the CronJob is suspended or invalid.
    fn schedule(&mut self) -> Option<Schedule> {
        let name = self.cron_job.spec().time_zone();
        let Some(zone) = cron::zone(name) else {
            let message = format!("invalid timeZone: {}: unknown time zone {name}", quote(name));
            self.events.push(PendingEvent::warning("UnknownTimeZone", message));
            return None;
        };

        if self.cron_job.spec().suspend() {
            return None;
        }

        let text = self.cron_job.spec().schedule();
        let parsed = Schedule::parse(text, &zone);
        if let Err(error) = &parsed {
            let message = format!("unparseable schedule: {} : {error}", quote(text));
            self.events.push(PendingEvent::warning("UnparseableSchedule", message));
        }
        parsed.ok()
    }

    /// Returns the scheduled time to create a Job for now, if any.
    fn due(&mut self, schedule: &Schedule) -> Option<Timestamp> {
        let last_scheduled = meta::parse_time(self.status.last_schedule_time());
        let due::Due { at, missed_too_many } = match due::last(self.cron_job, last_scheduled, schedule, self.calendar) {
            Ok(due) => due?,
            Err(error) => {
                let message = format!("invalid schedule: {} : {error}", self.cron_job.spec().schedule());
                self.events.push(PendingEvent::warning("InvalidSchedule", message));
                return None;
            }
        };
        if missed_too_many {
            let why = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.events.push(PendingEvent::warning("TooManyMissedTimes", why.to_owned()));
        }

        if due::is_too_late(self.cron_job, at, self.calendar.now) {
            let at = at.strftime("%a, %d %b %Y %H:%M:%S +0000");
            self.events
                .push(PendingEvent::warning("MissSchedule", format!("Missed scheduled time to start a job: {at}")));
            return None;
        }

        let name = name_at(self.cron_job, at);

        // Both checks are needed: the Job may have been pruned already, or the status write after its creation may have
        // failed.
        if last_scheduled == Some(at) || self.jobs.iter().any(|job| job.name() == name) {
            return None;
        }

        if !self.status.active().is_empty() && self.cron_job.spec().concurrency_policy() == "Forbid" {
            let why = "Not starting job because prior execution is running and concurrency policy is Forbid";
            self.events.push(PendingEvent::normal("JobAlreadyActive", why.to_owned()));
            return None;
        }
        Some(at)
    }

    /// Creates the Job for `at`, then records `lastScheduleTime`. Deletes the Jobs that it replaces.
    fn start(mut self, view: &dyn View, at: Timestamp) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.cron_job.spec().concurrency_policy() == "Replace" {
            let listed = |job: &&Job| self.status.active().iter().any(|reference| reference.uid() == job.uid());
            let old = self.jobs.iter().filter(|job| listed(job) && !job.is_being_deleted());
            actions.extend(old.map(|job| delete(self.cron_job, job)));
        }
        if let Some(why) = view.failure() {
            self.events.push(PendingEvent::warning("FailedCreate", format!("Error creating job: {why}")));
        }

        let create = Action::Create {
            kind: JOB.clone(),
            namespace: self.cron_job.namespace().to_owned(),
            object: job_at(self.cron_job, at),
        };
        self.advance("lastScheduleTime", Some(at));

        // `lastScheduleTime` has advanced, so the first action is the status write.
        let mut rest = self.into_actions().into_iter();
        actions.push(match rest.next() {
            Some(write) => create.then(write),
            None => create,
        });
        actions.extend(rest);
        actions
    }

    /// Returns the status write, if the status changed, followed by the Events.
    fn into_actions(self) -> Vec<Action> {
        let events = self.events.into_iter().map(|event| event.record(self.cron_job, NAME));
        write_status(&CRON_JOB, self.cron_job, self.status.into()).into_iter().chain(events).collect()
    }
}

fn delete(cron_job: &CronJob, job: &Job) -> Action {
    let target = Target::of(&JOB, job.as_value());
    let only = Preconditions::uid(job.as_value());
    let event = PendingEvent::normal("SuccessfulDelete", format!("Deleted job {}", job.name()));

    // The default policy for `batch/v1` Jobs would orphan the pods.
    Action::Delete { target, only, propagation: Some(Propagation::Background) }.then(event.record(cron_job, NAME))
}

/// Builds the Job for `at` from the template.
fn job_at(cron_job: &CronJob, at: Timestamp) -> Value {
    let template = cron_job.spec().job_template();
    let mut metadata =
        json!({ "name": name_at(cron_job, at), "ownerReferences": [owner_reference(cron_job.as_value())] });

    let labels = template.metadata().as_value()["labels"].clone();
    if labels.is_object() {
        metadata["labels"] = labels;
    }
    metadata["annotations"] = template.metadata().as_value()["annotations"].clone();
    if let Some(annotations) = child(&mut metadata, "annotations") {
        annotations.insert(SCHEDULED, local(cron_job, at).into());
    }

    json!({ "metadata": metadata, "spec": template.spec() })
}

/// Formats a time in the CronJob's time zone.
fn local(cron_job: &CronJob, at: Timestamp) -> String {
    let zone = cron::zone(cron_job.spec().time_zone()).unwrap_or(TimeZone::UTC);
    let local = at.to_zoned_datetime(zone);
    if local.offset().seconds() == 0 {
        return meta::time(at);
    }
    local.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
}
