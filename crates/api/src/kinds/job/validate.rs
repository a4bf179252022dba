//! Validation of Jobs and Job specs.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/controllers/job/>.

use api_json::{Map, Value};

use super::super::pod::template;
use super::super::read::{is_true, text};
use super::super::workload::{NOT_NEGATIVE, SPEC, count};
use super::{CONTROLLER_UID, JOB_NAME, LEGACY, is_indexed, policy};
use crate::field::{Errors, Path};
use crate::{meta, names, selector};

/// Maximum `parallelism` and `maxFailedIndexes` of an Indexed Job, whose status must list the indexes.
const INDEXED_MAX: i64 = 100_000;

/// The same limit if `completions` exceeds [`INDEXED_MAX`] and `backoffLimitPerIndex` is set.
const LARGE_INDEXED_MAX: i64 = 10_000;

/// Maximum length of `managedBy`.
const MANAGER_BYTES: usize = 63;

/// The pattern for the path after a domain, as upstream's message prints it.
const PATH_FORMAT: &str = r"[A-Za-z0-9/\-._~%!$&'()*+,;=:]+";

const PATH_LETTERS: &str = "/-._~%!$&'()*+,;=:";

/// Fields that must not be negative, in validation order.
const COUNTS: &[&str] = &[
    "parallelism",
    "completions",
    "activeDeadlineSeconds",
    "backoffLimit",
    "ttlSecondsAfterFinished",
    "backoffLimitPerIndex",
    "maxFailedIndexes",
];

/// Validates a Job.
pub(super) fn job(job: &Value, errors: &mut Errors) {
    generated(job, errors);
    whole_spec(job, errors);

    // A pod's hostname is the Job's name and its index, so the highest index gives the longest one.
    let last = count(job, "/spec/completions") - 1;
    let hostname = format!("{}-{last}", meta::name(job));
    if is_indexed(job) && last >= 0 && !names::dns1123_label(&hostname).is_empty() {
        // The grammar is upstream's.
        let why = format!("will not able to create pod with invalid DNS label: {hostname}");
        errors.invalid(&Path::new("metadata").child("name"), meta::name(job), why);
    }
}

/// Validates a Job's spec, including its selector.
pub(super) fn whole_spec(job: &Value, errors: &mut Errors) {
    let none = Value::Null;
    let body = job.get("spec").unwrap_or(&none);
    spec(body, &SPEC, errors);

    let at = SPEC.child("selector");
    let Some(pod_selector) = body.get("selector").filter(|pod_selector| pod_selector.is_object()) else {
        errors.required(&at, "");
        return selector_matches(body, &selector::Labels::nothing(), errors);
    };
    selector::validate(pod_selector, &at, errors);
    if let Ok(pod_selector) = selector::Labels::from_object(pod_selector) {
        selector_matches(body, &pod_selector, errors);
    }
}

/// Checks that the selector matches the template's labels.
fn selector_matches(spec: &Value, pod_selector: &selector::Labels, errors: &mut Errors) {
    let template = spec.get("template").unwrap_or(&Value::Null);
    let labels: Vec<(&str, &str)> = meta::labels(template).collect();
    if !pod_selector.matches(&labels) {
        let template_labels = template.pointer("/metadata/labels").cloned().unwrap_or_default();
        let path = SPEC.child("template");
        let path = path.child("metadata");
        errors.invalid(&path.child("labels"), template_labels, "`selector` does not match template `labels`");
    }
}

/// Checks that the generated selector and labels have their expected values.
fn generated(job: &Value, errors: &mut Errors) {
    let Some(pod_selector) = job.pointer("/spec/selector").filter(|pod_selector| pod_selector.is_object()) else {
        return;
    };
    if is_true(job, "/spec/manualSelector") {
        return;
    }

    let uid = meta::uid(job);
    let name = meta::name(job);
    if uid.is_empty() {
        errors.required(&Path::new("metadata").child("uid"), "");
    }

    let expected = [(LEGACY[0], uid), (LEGACY[1], name), (CONTROLLER_UID, uid), (JOB_NAME, name)];
    let empty = Map::new();
    let labels = job.pointer("/spec/template/metadata/labels").and_then(Value::as_object).unwrap_or(&empty);
    let path = SPEC.child("template");
    let path = path.child("metadata");
    let path = path.child("labels");
    for (key, value) in expected {
        let why = format!("must be '{value}'");
        match labels.get(key).map(Value::as_str) {
            None => errors.required(&path.key(key), why),
            Some(found) if found != Some(value) => errors.invalid(&path.key(key), labels.clone(), why),
            _ => {}
        }
    }

    let mut expected = expected;
    // `matches` needs the labels sorted by key.
    expected.sort_unstable();
    if selector::Labels::from_object(pod_selector).is_ok_and(|pod_selector| !pod_selector.matches(&expected)) {
        errors.invalid(&SPEC.child("selector"), pod_selector.clone(), "`selector` not auto-generated");
    }
}

/// Validates a spec at `path`, except for its selector.
pub(in crate::kinds) fn spec(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    numbers(spec, path, errors);
    if let Some(manager) = spec.get("managedBy").and_then(Value::as_str) {
        managed_by(manager, &path.child("managedBy"), errors);
    }

    match spec.get("completionMode").and_then(Value::as_str) {
        Some("Indexed") => indexed(spec, path, errors),
        None | Some("NonIndexed") => not_indexed(spec, path, errors),
        Some(other) => errors.not_supported(&path.child("completionMode"), other, &["NonIndexed", "Indexed"]),
    }

    policy::failure(spec, &path.child("podFailurePolicy"), errors);
    policy::success(spec, &path.child("successPolicy"), errors);
    replacement(spec, &path.child("podReplacementPolicy"), errors);

    let path = path.child("template");
    let none = Value::Null;
    let template = spec.get("template").unwrap_or(&none);
    template::validate(template, &path, errors);

    let path = path.child("spec");
    let path = path.child("restartPolicy");
    match text(template, "/spec/restartPolicy") {
        // "Always" is the template's default, so it is reported as a missing value.
        "" | "Always" => errors.required(&path, r#"valid values: "OnFailure", "Never""#),
        "OnFailure" if spec.get("podFailurePolicy").is_some_and(Value::is_object) => {
            errors.invalid(&path, "OnFailure", r#"only "Never" is supported when podFailurePolicy is specified"#);
        }
        "OnFailure" | "Never" => {}
        other => errors.not_supported(&path, other, &["OnFailure", "Never"]),
    }
}

fn numbers(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    for field in COUNTS {
        let number = spec.get(*field).and_then(Value::as_i64);
        if let Some(number) = number.filter(|number| *number < 0) {
            errors.invalid(&path.child(field), number, NOT_NEGATIVE);
        }
    }

    let given = |field: &str| spec.get(field).is_some_and(|value| !value.is_null());
    if given("maxFailedIndexes") && !given("backoffLimitPerIndex") {
        errors.required(&path.child("backoffLimitPerIndex"), "when maxFailedIndexes is specified");
    }
}

/// Validates `managedBy`, a domain-prefixed path such as `acme.io/foo`.
fn managed_by(manager: &str, path: &Path<'_>, errors: &mut Errors) {
    match manager.split_once('/') {
        _ if manager.is_empty() => errors.required(path, ""),
        Some((host, rest)) if !host.is_empty() && !rest.is_empty() => {
            for why in names::dns1123_subdomain(host) {
                errors.invalid(path, host, why);
            }
            if !rest.chars().all(|c| c.is_ascii_alphanumeric() || PATH_LETTERS.contains(c)) {
                let why = format!("Invalid path (regex used for validation is '{PATH_FORMAT}')");
                errors.invalid(path, rest, why);
            }
        }
        _ => errors.invalid(path, manager, r#"must be a domain-prefixed path (such as "acme.io/foo")"#),
    }

    if manager.len() > MANAGER_BYTES {
        errors.too_long(path, MANAGER_BYTES);
    }
}

/// Validates the counts of an Indexed Job. Tighter limits apply if it has very many completions and a backoff limit per
/// index.
fn indexed(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let number = |field: &str| spec.get(field).and_then(Value::as_i64);
    let parallelism = number("parallelism");
    let max_failed = number("maxFailedIndexes");
    let parallelism_at = path.child("parallelism");
    let max_failed_at = path.child("maxFailedIndexes");
    let completions = number("completions");

    if completions.is_none() {
        errors.required(&path.child("completions"), "when completion mode is Indexed");
    }
    if let Some(parallelism) = parallelism.filter(|parallelism| *parallelism > INDEXED_MAX) {
        let why = format!("must be less than or equal to {INDEXED_MAX} when completion mode is Indexed");
        errors.invalid(&parallelism_at, parallelism, why);
    }
    if let Some(max_failed) = max_failed
        && completions.is_some_and(|completions| max_failed > completions)
    {
        errors.invalid(&max_failed_at, max_failed, "must be less than or equal to completions");
    }
    if let Some(max_failed) = max_failed.filter(|max_failed| *max_failed > INDEXED_MAX) {
        errors.invalid(&max_failed_at, max_failed, format!("must be less than or equal to {INDEXED_MAX}"));
    }

    if completions.is_none_or(|all| all <= INDEXED_MAX) || number("backoffLimitPerIndex").is_none() {
        return;
    }
    if max_failed.is_none() {
        errors.required(&max_failed_at, format!("must be specified when completions is above {INDEXED_MAX}"));
    }

    let why = format!(
        "must be less than or equal to {LARGE_INDEXED_MAX} when completions are above {INDEXED_MAX} and used with backoff limit per index"
    );
    for (number, at) in [(parallelism, parallelism_at), (max_failed, max_failed_at)] {
        if let Some(number) = number.filter(|number| *number > LARGE_INDEXED_MAX) {
            errors.invalid(&at, number, why.as_str());
        }
    }
}

fn not_indexed(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    for field in ["backoffLimitPerIndex", "maxFailedIndexes"] {
        if let Some(number) = spec.get(field).and_then(Value::as_i64) {
            errors.invalid(&path.child(field), number, "requires indexed completion mode");
        }
    }
}

fn replacement(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(given) = spec.get("podReplacementPolicy").and_then(Value::as_str) else { return };
    let with_policy = spec.get("podFailurePolicy").is_some_and(Value::is_object);
    let allowed: &[&str] = if with_policy { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
    if !allowed.contains(&given) {
        errors.not_supported(path, given, allowed);
    }
}
