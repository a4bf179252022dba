//! Job: its registry entry, defaults and generated selector. Feature gates that are off by default are not implemented.
//!
//! `validate` checks the spec (shared with CronJob), `policy` the failure and success policies, `update` immutability,
//! and `status` status updates.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/job-v1/>.

use api_json::{Value, json};
use jiff::Timestamp;

use super::columns::{AGE, NAME, human_duration};
use super::pod::warnings;
use super::read::{child, text};
use super::workload::{self, CONTAINERS, IMAGES, SELECTOR, SPEC, count, fill};
use super::{
    ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, OWNER_INDEXES, SelectableField, Storage, Subresource,
    writable,
};
use crate::field::Errors;
use crate::{condition, meta, names};

pub mod indexes;
mod policy;
mod status;
#[cfg(test)]
mod tests;
mod update;
pub(super) mod validate;

/// Job of batch/v1.
pub static JOB: Kind = Kind::built_in(&BuiltIn {
    group: "batch",
    version: "v1",
    kind: "Job",
    list_kind: "JobList",
    plural: "jobs",
    singular: "job",
    short_names: &[],
    categories: &["all"],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: &[Subresource::status("Job", TYPE, writable::STATUS_AND_METADATA)],
    type_name: TYPE,
    storage: Some(Storage { prefix: "batch/jobs", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[SelectableField {
        label: "status.successful",
        stored: "status.successful",
        pointers: &["/status/succeeded"],
        default: "0",
    }],
    indexes: OWNER_INDEXES,
    columns: COLUMNS,
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update: workload::prepare_update,
        validate: validate::job,
        validate_ratcheted: super::pod::template::validate_ratcheted,
        validated_parts: super::SPEC_AND_LABELS,
        validate_update: update::check,
        validate_subresource: Some(validate_part),
        warnings,
        warns_on_update: Hooks::spec_changed,
        ..Hooks::NONE
    },
});

const TYPE: &str = "io.k8s.api.batch.v1.Job";

/// The pod label that holds the Job's UID. The generated selector matches it.
pub const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";

/// The pod label that holds the Job's name.
pub const JOB_NAME: &str = "batch.kubernetes.io/job-name";

/// The legacy names of these two labels, which are still set.
const LEGACY: [&str; 2] = ["controller-uid", "job-name"];

/// The finalizer that keeps a pod until the Job has counted its result.
pub const TRACKING: &str = "batch.kubernetes.io/job-tracking";

/// The annotation and label that hold a pod's completion index.
pub const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// The annotation that holds the number of earlier failures of a pod's index.
pub const INDEX_FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";

/// The annotation that holds the number of ignored failures of a pod's index.
pub const INDEX_IGNORED: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The `managedBy` value of the built-in Job controller, which is the default.
pub const MANAGER: &str = "kubernetes.io/job-controller";

/// Default `backoffLimit`.
const BACKOFF_LIMIT: i64 = 6;

/// Completions above which high parallelism causes a warning.
const MANY_COMPLETIONS: i64 = 100_000;

/// The parallelism threshold of that warning.
const MANY_PARALLEL: i64 = 10_000;

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Status", "The state of the Job.", 0, |job, _| state(job).into()),
    Column::text("Completions", "Succeeded pods out of the desired number.", 0, |job, _| completions(job).into()),
    Column::text("Duration", "Time from start to completion, or until now.", 0, |job, now| duration(job, now).into()),
    AGE,
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

/// Returns whether the Job has this condition with status `True`.
#[must_use]
pub fn has_condition(job: &Value, condition: &str) -> bool {
    condition::holds(job, condition)
}

/// Returns whether the Job has completed or failed.
#[must_use]
pub fn is_finished(job: &Value) -> bool {
    has_condition(job, "Complete") || has_condition(job, "Failed")
}

/// Returns whether the completion mode is `Indexed`.
#[must_use]
pub fn is_indexed(job: &Value) -> bool {
    text(job, "/spec/completionMode") == "Indexed"
}

fn state(job: &Value) -> &'static str {
    let ended = ["Complete", "Failed"].into_iter().find(|condition| has_condition(job, condition));
    let terminating = || meta::is_being_deleted(job).then_some("Terminating");
    let other = || ["Suspended", "FailureTarget", "SuccessCriteriaMet"].into_iter().find(|one| has_condition(job, one));
    ended.or_else(terminating).or_else(other).unwrap_or("Running")
}

fn completions(job: &Value) -> String {
    let succeeded = count(job, "/status/succeeded");
    let parallelism = count(job, "/spec/parallelism");
    match job.pointer("/spec/completions").and_then(Value::as_i64) {
        Some(desired) => format!("{succeeded}/{desired}"),
        None if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        None => format!("{succeeded}/1"),
    }
}

fn duration(job: &Value, now: Timestamp) -> String {
    let time = |field: &str| meta::parse_time(text(job, &format!("/status/{field}")));
    let Some(start) = time("startTime") else { return String::new() };
    let end = time("completionTime").unwrap_or(now);
    human_duration(i64::try_from(end.duration_since(start).as_millis()).unwrap_or(i64::MAX))
}

fn default(job: &mut Value) {
    let given = |job: &Value, field: &str| job.pointer(&format!("/spec/{field}")).is_some_and(|value| !value.is_null());
    if !given(job, "completions") && !given(job, "parallelism") {
        fill(job, "completions", 1);
    }

    fill(job, "parallelism", 1);
    // With a limit per index, the limit of the whole Job is off by default.
    let limit = if given(job, "backoffLimitPerIndex") { i64::from(i32::MAX) } else { BACKOFF_LIMIT };
    fill(job, "backoffLimit", limit);
    fill(job, "completionMode", "NonIndexed");
    fill(job, "suspend", false);
    let replacement_policy = if given(job, "podFailurePolicy") { "Failed" } else { "TerminatingOrFailed" };
    fill(job, "podReplacementPolicy", replacement_policy);
    fill(job, "manualSelector", false);

    label(job);
    if let Some(spec) = job.get_mut("spec") {
        default_spec(spec);
    }
}

/// Applies the defaults shared with CronJob's Job template: those of the pod template and the pod failure policy.
pub(super) fn default_spec(spec: &mut Value) {
    if let Some(template) = spec.get_mut("template") {
        super::pod::template::default(template);
    }

    let rules = spec.pointer_mut("/podFailurePolicy/rules").and_then(Value::as_array_mut).into_iter().flatten();
    let patterns = rules.filter_map(|rule| rule.get_mut("onPodConditions")?.as_array_mut()).flatten();
    for pattern in patterns.filter_map(Value::as_object_mut) {
        let status = pattern.entry("status").or_insert_with(|| "".into());
        if status == "" {
            *status = "True".into();
        }
    }
}

/// Copies the pod template's labels to a Job that has none.
fn label(job: &mut Value) {
    let labels = job.pointer("/spec/template/metadata/labels").filter(|labels| labels.is_object()).cloned();
    if let Some(labels) = labels.filter(|_| meta::labels(job).next().is_none()) {
        meta::set(job, "labels", Some(labels));
        // Upstream shares one map between the two, so a new Job also gets the labels that are generated later.
        let is_new = meta::resource_version(job).is_empty() && !meta::uid(job).is_empty();
        if is_new && !super::read::is_true(job, "/spec/manualSelector") {
            let mut generated = job.clone();
            generate_selector(&mut generated);
            meta::set(job, "labels", Some(generated["spec"]["template"]["metadata"]["labels"].take()));
        }
    }
}

fn prepare_create(job: &mut Value, _: &Ctx) {
    if !super::read::is_true(job, "/spec/manualSelector") {
        generate_selector(job);
    }

    // `default` could not copy the labels if the template had none before they were generated.
    label(job);
    workload::prepare_create(job, json!({}));
}

/// Generates the selector and labels that tie pods to this Job. Values set by the user are left for validation to
/// check.
fn generate_selector(job: &mut Value) {
    let uid = Value::from(meta::uid(job));
    let name = Value::from(meta::name(job));
    let Some(spec) = job.get_mut("spec") else { return };

    if child(spec, "template").is_none() || child(&mut spec["template"], "metadata").is_none() {
        return;
    }
    if let Some(labels) = child(&mut spec["template"]["metadata"], "labels") {
        for (key, value) in [(LEGACY[0], &uid), (CONTROLLER_UID, &uid), (LEGACY[1], &name), (JOB_NAME, &name)] {
            labels.entry(key).or_insert_with(|| value.clone());
        }
    }

    if child(spec, "selector").is_none() {
        return;
    }
    if let Some(labels) = child(&mut spec["selector"], "matchLabels") {
        labels.entry(CONTROLLER_UID).or_insert(uid);
    }
}

fn validate_part(part: &str, new: &Value, old: &Value, errors: &mut Errors) {
    match part {
        "status" => status::check(new, old, errors),
        _ => update::check(new, old, errors),
    }
}

fn warnings(job: &Value) -> Vec<String> {
    let mut messages = name_warnings(job);
    let none = Value::Null;
    spec_warnings(job.get("spec").unwrap_or(&none), &SPEC, &mut messages);

    messages
}

/// Warns if the name is not a DNS label.
pub(super) fn name_warnings(object: &Value) -> Vec<String> {
    let problems = names::dns1123_label(meta::name(object));
    let why =
        "this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended";
    let messages = || format!("metadata.name: {why}: [{}]", problems.join(" "));
    (!problems.is_empty()).then(messages).into_iter().collect()
}

/// Adds the warnings for a Job spec at `path`.
pub(super) fn spec_warnings(spec: &Value, path: &crate::field::Path<'_>, messages: &mut Vec<String>) {
    let completions = count(spec, "/completions");
    let parallelism = count(spec, "/parallelism");
    if text(spec, "/completionMode") == "Indexed" && completions > MANY_COMPLETIONS && parallelism > MANY_PARALLEL {
        messages.push(format!(
            "{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, \
             Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
        ));
    }

    if let Some(pods) = spec.get("template") {
        warnings::template(pods, &path.child("template"), messages);
    }
}
