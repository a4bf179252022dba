//! Validation of Job status updates, which external controllers may also write.
//!
//! See
//! <https://kubernetes.io/docs/concepts/workloads/controllers/job/#delegation-of-managing-a-job-object-to-external-controller>.

use std::collections::HashSet;

use api_json::Value;

use super::super::read::{is_true, items, text};
use super::super::workload::{STATUS, count, not_negative};
use super::{has_condition, indexes, is_finished, is_indexed};
use crate::field::{Errors, Kind};
use crate::{condition, meta};

const COUNTS: &[&str] = &["active", "succeeded", "failed", "ready", "terminating"];

/// A status update. Most checks run only on fields that change, so that a later spec change does not block status
/// updates.
struct StatusUpdate<'a> {
    new: &'a Value,
    old: &'a Value,
}

/// Validates a status update.
pub(super) fn check(new: &Value, old: &Value, errors: &mut Errors) {
    for count in COUNTS {
        not_negative(new, &STATUS, count, errors);
    }
    uncounted(new, errors);

    let change = StatusUpdate { new, old };
    change.terminal_conditions(errors);
    change.times(errors);
    change.finished(errors);
    change.indexes(errors);
    change.criteria(errors);
    change.irreversible(errors);
}

/// Checks that the UIDs in `uncountedTerminatedPods` are non-empty and unique.
fn uncounted(job: &Value, errors: &mut Errors) {
    let path = STATUS.child("uncountedTerminatedPods");
    let mut seen = HashSet::new();
    for list in ["succeeded", "failed"] {
        let path = path.child(list);
        for (index, uid) in items(job, &format!("/status/uncountedTerminatedPods/{list}")).iter().enumerate() {
            if uid == "" {
                errors.invalid(&path.index(index), "", "must not be empty");
            } else if !seen.insert(uid) {
                errors.duplicate(&path.index(index), uid.clone());
            }
        }
    }
}

fn wrong_conditions(why: &str, errors: &mut Errors) {
    errors.push(Kind::Invalid, &STATUS.child("conditions"), None, why);
}

impl StatusUpdate<'_> {
    fn value(&self, field: &str) -> Value {
        self.new.pointer(&format!("/status/{field}")).cloned().unwrap_or_default()
    }

    fn changes(&self, field: &str) -> bool {
        self.value(field) != self.old.pointer(&format!("/status/{field}")).cloned().unwrap_or_default()
    }

    /// Returns whether a condition became true or stopped being true.
    fn flips(&self, condition: &str) -> bool {
        has_condition(self.new, condition) != has_condition(self.old, condition)
    }

    /// Checks that the `Complete` and `Failed` conditions agree with each other and with the conditions that must
    /// precede them. Each rule applies only if the update changes something that it is about.
    fn terminal_conditions(&self, errors: &mut Errors) {
        let complete = has_condition(self.new, "Complete");
        let holds = |condition| has_condition(self.new, condition);

        if (self.flips("Complete") || self.flips("Failed")) && complete && holds("Failed") {
            wrong_conditions("cannot set Complete=True and Failed=true conditions", errors);
        }
        if (self.flips("Complete") || self.flips("FailureTarget")) && complete && holds("FailureTarget") {
            wrong_conditions("cannot set Complete=True and FailureTarget=true conditions", errors);
        }
        if (self.flips("Failed") || self.changes("failedIndexes")) && holds("Failed") && !holds("FailureTarget") {
            wrong_conditions("cannot set Failed=True condition without the FailureTarget=true condition", errors);
        }
        if (self.flips("Complete") || self.flips("SuccessCriteriaMet")) && complete && !holds("SuccessCriteriaMet") {
            let why = "cannot set Complete=True condition without the SuccessCriteriaMet=true condition";
            wrong_conditions(why, errors);
        }
    }

    /// Checks that `completionTime` is set exactly if the Job is complete, and is not before `startTime`.
    fn times(&self, errors: &mut Errors) {
        let complete = has_condition(self.new, "Complete");
        let at = STATUS.child("completionTime");
        let end = self.value("completionTime");

        if self.flips("Complete") || self.changes("completionTime") {
            if !end.is_null() && !complete {
                let why = "cannot set completionTime when there is no Complete=True condition";
                errors.invalid(&at, end.clone(), why);
            }
            if end.is_null() && complete {
                errors.required(&at, "completionTime is required for Complete jobs");
            }
        }

        if self.changes("startTime") || self.changes("completionTime") {
            let time = |field: &str| meta::parse_time(text(self.new, field));
            let start = time("/status/startTime");
            let ended = time("/status/completionTime");
            if ended.zip(start).is_some_and(|(ended, start)| ended < start) {
                errors.invalid(&at, end, "must be equal to or after `startTime`");
            }
        }
    }

    /// Checks that a finished Job has a start time and no pods left, and that no more pods are ready than active.
    fn finished(&self, errors: &mut Errors) {
        let finished = is_finished(self.new);
        let finished_changes = finished != is_finished(self.old);
        let active = count(self.new, "/status/active");
        if (finished_changes || self.changes("active")) && active > 0 && finished {
            errors.invalid(&STATUS.child("active"), active, "active>0 is invalid for finished job");
        }

        let ready = count(self.new, "/status/ready");
        let terminating = count(self.new, "/status/terminating");
        if (self.changes("ready") || self.changes("active")) && ready > active.max(0) {
            errors.invalid(&STATUS.child("ready"), ready, "cannot set more ready pods than active");
        }
        if (finished_changes || self.changes("terminating")) && terminating > 0 && finished {
            errors.invalid(&STATUS.child("terminating"), terminating, "terminating>0 is invalid for finished job");
        }

        // A suspended Job without completions finishes before it starts.
        let must_start = !is_true(self.new, "/spec/suspend") || self.new["spec"]["completions"] != 0;
        if (finished_changes || self.changes("startTime"))
            && self.value("startTime").is_null()
            && finished
            && must_start
        {
            errors.required(&STATUS.child("startTime"), "startTime is required for finished job");
        }

        let uncounted = self.value("uncountedTerminatedPods");
        let has_uncounted = ["/succeeded", "/failed"].iter().any(|list| !items(&uncounted, list).is_empty());
        if (finished_changes || self.changes("uncountedTerminatedPods")) && finished && has_uncounted {
            let why = "must be empty for finished job";
            errors.invalid(&STATUS.child("uncountedTerminatedPods"), uncounted, why);
        }
    }

    /// Validates `completedIndexes` and `failedIndexes`, if the update changes them.
    fn indexes(&self, errors: &mut Errors) {
        let completed = text(self.new, "/status/completedIndexes");
        let failed = self.value("failedIndexes");
        let completed_changes = self.changes("completedIndexes");
        let failed_changes = self.changes("failedIndexes");
        let completions = self.new.pointer("/spec/completions").and_then(Value::as_i64);
        let per_index = self.new.pointer("/spec/backoffLimitPerIndex").is_some_and(Value::is_number);
        let completed_at = STATUS.child("completedIndexes");
        let failed_at = STATUS.child("failedIndexes");

        if completed_changes
            && let Some(completions) = completions
            && let Err(why) = indexes::check(completed, completions)
        {
            errors.invalid(&completed_at, completed, format!("error parsing completedIndexes: {why}"));
        }
        if failed_changes
            && per_index
            && let Some(text) = failed.as_str()
            && let Some(completions) = completions
            && let Err(why) = indexes::check(text, completions)
        {
            errors.invalid(&failed_at, text, format!("error parsing failedIndexes: {why}"));
        }

        if completed_changes && !completed.is_empty() && !is_indexed(self.new) {
            let why = "cannot set non-empty completedIndexes when non-indexed completion mode";
            errors.invalid(&completed_at, completed, why);
        }
        if failed_changes && !per_index && !failed.is_null() {
            let why = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
            errors.invalid(&failed_at, failed.clone(), why);
        }

        if (completed_changes || failed_changes)
            && let Some(text) = failed.as_str()
            && let Some(completions) = completions
            && let Some(index) = indexes::overlap(completed, text, completions)
        {
            let why = format!("failedIndexes and completedIndexes overlap at index: {index}");
            errors.invalid(&failed_at, text, why);
        }
    }

    /// Checks the `SuccessCriteriaMet` condition against the other conditions.
    fn criteria(&self, errors: &mut Errors) {
        let met = has_condition(self.new, "SuccessCriteriaMet");
        let holds = |condition| has_condition(self.new, condition);
        if met && holds("Failed") {
            wrong_conditions("cannot set SuccessCriteriaMet=True and Failed=true conditions", errors);
        }
        if met && holds("FailureTarget") {
            wrong_conditions("cannot set SuccessCriteriaMet=True and FailureTarget=true conditions", errors);
        }

        let policy = self.new.pointer("/spec/successPolicy").is_some_and(Value::is_object);
        if policy && !met && holds("Complete") {
            let why = "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True";
            wrong_conditions(why, errors);
        }
    }

    /// Checks that terminal conditions, counters and timestamps are not reverted.
    fn irreversible(&self, errors: &mut Errors) {
        let lost = |condition| has_condition(self.old, condition) && !has_condition(self.new, condition);
        for condition in ["Failed", "Complete", "FailureTarget"].into_iter().filter(|one| lost(one)) {
            wrong_conditions(&format!("cannot disable the terminal {condition}=True condition"), errors);
        }

        let spec = |field: &str| self.new.pointer(&format!("/spec/{field}"));
        // Scaling down an elastic Indexed Job removes succeeded indexes.
        let elastic = is_indexed(self.new) && spec("completions") == spec("parallelism");
        for (field, is_monotonic) in [("failed", true), ("succeeded", !elastic)] {
            let number = |job| count(job, &format!("/status/{field}"));
            if is_monotonic && number(self.new) < number(self.old) {
                let why = format!("cannot decrease the {field} counter");
                errors.invalid(&STATUS.child(field), number(self.new), why);
            }
        }

        let had = |field: &str| self.old.pointer(&format!("/status/{field}")).is_some_and(Value::is_string);
        let end = self.value("completionTime");
        if had("completionTime") && !end.is_null() && self.changes("completionTime") {
            errors.invalid(&STATUS.child("completionTime"), end, "field is immutable");
        }

        let resumes = has_condition(self.old, "Suspended")
            && condition::of(self.new, "Suspended").is_some_and(|one| one["status"] == "False");
        if had("startTime") && self.changes("startTime") && !is_true(self.new, "/spec/suspend") && !resumes {
            let why = "field is immutable for unsuspended job once set";
            errors.invalid(&STATUS.child("startTime"), self.value("startTime"), why);
        }

        if lost("SuccessCriteriaMet") {
            wrong_conditions("cannot disable the SuccessCriteriaMet=True condition", errors);
        }
        if has_condition(self.old, "Complete")
            && self.flips("SuccessCriteriaMet")
            && has_condition(self.new, "SuccessCriteriaMet")
        {
            let why = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions";
            wrong_conditions(why, errors);
        }
    }
}
