//! Validation of a Job's pod failure policy and success policy.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/controllers/job/#pod-failure-policy> and
//! <https://kubernetes.io/docs/concepts/workloads/controllers/job/#success-policy>.

use std::collections::HashSet;

use api_json::Value;

use super::super::pod::validate::qualified;
use super::super::read::{items, text};
use super::super::workload::NOT_NEGATIVE;
use super::indexes;
use crate::field::{Errors, Kind, Path};

/// Maximum number of rules in either policy.
const RULES: usize = 20;

/// Maximum number of exit codes in a rule.
const CODES: usize = 255;

/// Maximum number of pod conditions in a rule.
const CONDITIONS: usize = 20;

/// Maximum length of `succeededIndexes`.
const INDEXES_BYTES: usize = 64 * 1024;

const ACTIONS: &[&str] = &["Count", "FailIndex", "FailJob", "Ignore"];

const OPERATORS: &[&str] = &["In", "NotIn"];

const STATUSES: &[&str] = &["False", "True", "Unknown"];

/// Validates `podFailurePolicy`.
pub(super) fn failure(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(policy) = spec.get("podFailurePolicy").filter(|policy| policy.is_object()) else { return };
    let rules = items(policy, "/rules");
    let path = path.child("rules");
    if rules.len() > RULES {
        errors.too_many(&path, rules.len(), RULES);
    }

    for (index, rule) in rules.iter().enumerate().take(RULES + 1) {
        failure_rule(spec, rule, &path.index(index), errors);
    }
}

fn failure_rule(spec: &Value, rule: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("action");
    match text(rule, "/action") {
        "FailIndex" if spec.get("backoffLimitPerIndex").is_none_or(Value::is_null) => {
            errors.invalid(&at, "FailIndex", "requires the backoffLimitPerIndex to be set");
        }
        action => one_of(action, ACTIONS, &at, errors),
    }

    let codes = rule.get("onExitCodes").filter(|codes| codes.is_object());
    if let Some(codes) = codes {
        exit_codes(spec, codes, &path.child("onExitCodes"), errors);
    }
    let patterns = items(rule, "/onPodConditions");
    conditions(patterns, &path.child("onPodConditions"), errors);

    let why = match (codes, patterns) {
        (Some(_), [_, ..]) => "specifying both OnExitCodes and OnPodConditions is not supported",
        (None, []) => "specifying one of OnExitCodes and OnPodConditions is required",
        _ => return,
    };
    errors.push(Kind::Invalid, path, None, why);
}

/// Checks that a required value is one of `allowed`.
fn one_of(value: &str, allowed: &[&str], path: &Path<'_>, errors: &mut Errors) {
    let quoted = || allowed.iter().map(|one| format!("{one:?}")).collect::<Vec<_>>().join(" ");
    match value {
        "" => errors.required(path, format!("valid values: [{}]", quoted())),
        value if !allowed.contains(&value) => errors.not_supported(path, value, allowed),
        _ => {}
    }
}

fn conditions(patterns: &[Value], path: &Path<'_>, errors: &mut Errors) {
    if patterns.len() > CONDITIONS {
        errors.too_many(path, patterns.len(), CONDITIONS);
    }
    for (index, pattern) in patterns.iter().enumerate() {
        let path = path.index(index);
        qualified(text(pattern, "/type"), &path.child("type"), errors);
        one_of(text(pattern, "/status"), STATUSES, &path.child("status"), errors);
    }
}

fn exit_codes(spec: &Value, requirement: &Value, path: &Path<'_>, errors: &mut Errors) {
    let operator = text(requirement, "/operator");
    one_of(operator, OPERATORS, &path.child("operator"), errors);

    let containers = ["/template/spec/containers", "/template/spec/initContainers"];
    let mut names = containers.iter().flat_map(|list| items(spec, list)).map(|one| text(one, "/name"));
    if let Some(name) = requirement.get("containerName").and_then(Value::as_str)
        && !names.any(|known| known == name)
    {
        let why = "must be one of the container or initContainer names in the pod template";
        errors.invalid(&path.child("containerName"), name, why);
    }

    let values = items(requirement, "/values");
    let path = path.child("values");
    if values.is_empty() {
        errors.invalid(&path, requirement.get("values").cloned().unwrap_or_default(), "at least one value is required");
    } else if values.len() > CODES {
        errors.too_many(&path, values.len(), CODES);
    }

    let mut seen = HashSet::new();
    for (index, value) in values.iter().enumerate() {
        if operator == "In" && value == 0 {
            errors.invalid(&path.index(index), value.clone(), "must not be 0 for the In operator");
        }
        if !seen.insert(value) {
            errors.duplicate(&path.index(index), value.clone());
        }
    }

    if !values.is_sorted_by_key(Value::as_i64) {
        errors.invalid(&path, values.to_vec(), "must be ordered");
    }
}

/// Validates `successPolicy`.
pub(super) fn success(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(policy) = spec.get("successPolicy").filter(|policy| policy.is_object()) else { return };
    if text(spec, "/completionMode") != "Indexed" {
        return errors.invalid(path, policy.clone(), "requires indexed completion mode");
    }

    let rules = items(policy, "/rules");
    let path = path.child("rules");
    if rules.is_empty() {
        errors.required(&path, "at least one rules must be specified when the successPolicy is specified");
    }
    if rules.len() > RULES {
        errors.too_many(&path, rules.len(), RULES);
    }

    let completions = spec.get("completions").and_then(Value::as_i64).unwrap_or_default();
    for (index, rule) in rules.iter().enumerate() {
        success_rule(rule, completions, &path.index(index), errors);
    }
}

fn success_rule(rule: &Value, completions: i64, path: &Path<'_>, errors: &mut Errors) {
    let indexes = rule.get("succeededIndexes").and_then(Value::as_str);
    let count = rule.get("succeededCount").and_then(Value::as_i64);
    if indexes.is_none() && count.is_none() {
        errors.required(path, "at least one of succeededCount or succeededIndexes must be specified");
    }
    let total = indexes.map(|text| succeeded_indexes(text, completions, &path.child("succeededIndexes"), errors));

    let Some(count) = count else { return };
    let path = path.child("succeededCount");
    if count < 0 {
        errors.invalid(&path, count, NOT_NEGATIVE);
    }
    if count > completions {
        let why = format!("must be less than or equal to {completions} (the number of specified completions)");
        errors.invalid(&path, count, why);
    }
    if let Some(total) = total.filter(|total| count > *total) {
        let why = format!(
            "must be less than or equal to {total} (the number of indexes in the specified succeededIndexes field)"
        );
        errors.invalid(&path, count, why);
    }
}

/// Validates `succeededIndexes` and returns their number, or 0 if they are invalid.
fn succeeded_indexes(text: &str, completions: i64, path: &Path<'_>, errors: &mut Errors) -> i64 {
    if text.len() > INDEXES_BYTES {
        errors.too_long(path, INDEXES_BYTES);
    }
    indexes::check(text, completions).unwrap_or_else(|why| {
        errors.invalid(path, text, format!("error parsing succeededIndexes: {why}"));
        0
    })
}
