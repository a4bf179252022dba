//! Validation of tolerations, affinity and topology spread constraints.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/> and
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>.

use std::collections::{BTreeMap, HashSet};

use api_json::Value;

use super::super::super::read::{items, text};
use super::primitives::{self, optional, qualified};
use crate::field::{Errors, Path};
use crate::{names, selector};

const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Validates a list of tolerations.
pub(in crate::kinds) fn tolerations(list: &[Value], path: &Path<'_>, errors: &mut Errors) {
    for (index, toleration) in list.iter().enumerate() {
        let path = path.index(index);
        let field = |name: &str| toleration.get(name).and_then(Value::as_str).unwrap_or_default();
        let key = field("key");
        let operator = field("operator");
        let value = field("value");
        let effect = field("effect");

        if !key.is_empty() {
            qualified(key, &path.child("key"), errors);
        } else if operator != "Exists" {
            let why = r#"operator must be Exists when `key` is empty, which means "match all values and all keys""#;
            errors.invalid(&path.child("operator"), operator, why);
        }

        if toleration.get("tolerationSeconds").is_some() && effect != "NoExecute" {
            let why = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            errors.invalid(&path.child("effect"), effect, why);
        }

        let messages = names::label_value(value);
        match operator {
            "Equal" | "" if !messages.is_empty() => {
                // Upstream reports an invalid value at `operator`.
                errors.invalid(&path.child("operator"), value, messages.join(";"));
            }
            "Equal" | "" => {}
            "Exists" if !value.is_empty() => {
                let why = "value must be empty when `operator` is 'Exists'";
                errors.invalid(&path.child("operator"), value, why);
            }
            "Exists" => {}
            other => errors.not_supported(&path.child("operator"), other, &["Equal", "Exists"]),
        }

        if !effect.is_empty() && !EFFECTS.contains(&effect) {
            errors.not_supported(&path.child("effect"), effect, EFFECTS);
        }
    }
}

/// Validates `affinity`.
pub(super) fn affinity(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(affinity) = spec.get("affinity") else { return };
    if let Some(node) = affinity.get("nodeAffinity") {
        node_affinity(node, &path.child("nodeAffinity"), errors);
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        if let Some(terms) = affinity.get(kind) {
            pod_affinity(terms, &path.child(kind), errors);
        }
    }
}

fn node_affinity(affinity: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(required) = affinity.get(REQUIRED) {
        node_selector(required, &path.child(REQUIRED), errors);
    }

    let list = path.child(PREFERRED);
    for (index, preferred) in items(affinity, &format!("/{PREFERRED}")).iter().enumerate() {
        let path = list.index(index);
        weight(preferred, &path, errors);
        let none = Value::Null;
        // Invalid label values have always been accepted in preferred terms.
        node_term(preferred.get("preference").unwrap_or(&none), false, &path.child("preference"), errors);
    }
}

/// Validates a required node selector.
pub(in crate::kinds) fn node_selector(selector: &Value, path: &Path<'_>, errors: &mut Errors) {
    let list = path.child("nodeSelectorTerms");
    let terms = items(selector, "/nodeSelectorTerms");
    if terms.is_empty() {
        errors.required(&list, "must have at least one node selector term");
    }
    for (index, term) in terms.iter().enumerate() {
        node_term(term, true, &list.index(index), errors);
    }
}

fn weight(term: &Value, path: &Path<'_>, errors: &mut Errors) {
    let weight = term.get("weight").and_then(Value::as_i64).unwrap_or_default();
    if !(1..=100).contains(&weight) {
        errors.invalid(&path.child("weight"), weight, "must be in the range 1-100");
    }
}

/// Validates a node selector term. With `strict`, its values must be valid label values.
fn node_term(term: &Value, strict: bool, path: &Path<'_>, errors: &mut Errors) {
    let list = path.child("matchExpressions");
    for (index, requirement) in items(term, "/matchExpressions").iter().enumerate() {
        expression(requirement, strict, &list.index(index), errors);
    }

    let list = path.child("matchFields");
    for (index, requirement) in items(term, "/matchFields").iter().enumerate() {
        field(requirement, &list.index(index), errors);
    }
}

/// Validates one of `matchExpressions`. With `strict`, its values must be valid label values.
fn expression(requirement: &Value, strict: bool, path: &Path<'_>, errors: &mut Errors) {
    let operator = text(requirement, "/operator");
    let values = items(requirement, "/values");
    match (operator, values.len()) {
        ("In" | "NotIn", 0) => {
            errors.required(&path.child("values"), "must be specified when `operator` is 'In' or 'NotIn'");
        }
        ("Exists" | "DoesNotExist", 1..) => {
            let why = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.forbidden(&path.child("values"), why);
        }
        ("Gt" | "Lt", count) if count != 1 => {
            errors.required(&path.child("values"), "must be specified single value when `operator` is 'Lt' or 'Gt'");
        }
        ("In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt", _) => {}
        _ => errors.invalid(&path.child("operator"), operator, "not a valid selector operator"),
    }

    qualified(text(requirement, "/key"), &path.child("key"), errors);
    let list = path.child("values");
    for (index, value) in values.iter().enumerate().filter(|_| strict) {
        let value = value.as_str().unwrap_or_default();
        primitives::all(names::label_value(value), value, &list.index(index), errors);
    }
}

/// Validates one of `matchFields`, which can only select one node by name.
fn field(requirement: &Value, path: &Path<'_>, errors: &mut Errors) {
    let key = text(requirement, "/key");
    let operator = text(requirement, "/operator");
    let values = items(requirement, "/values");
    match operator {
        "In" | "NotIn" if values.len() != 1 => {
            let why = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
            errors.required(&path.child("values"), why);
        }
        "In" | "NotIn" => {}
        other => errors.invalid(&path.child("operator"), other, "not a valid selector operator"),
    }

    if key != "metadata.name" {
        return errors.invalid(&path.child("key"), key, "not a valid field selector key");
    }

    let list = path.child("values");
    for (index, value) in values.iter().enumerate() {
        primitives::subdomain(value.as_str().unwrap_or_default(), &list.index(index), errors);
    }
}

fn pod_affinity(affinity: &Value, path: &Path<'_>, errors: &mut Errors) {
    let list = path.child(REQUIRED);
    for (index, term) in items(affinity, &format!("/{REQUIRED}")).iter().enumerate() {
        pod_term(term, &list.index(index), errors);
    }

    let list = path.child(PREFERRED);
    for (index, weighted) in items(affinity, &format!("/{PREFERRED}")).iter().enumerate() {
        let path = list.index(index);
        weight(weighted, &path, errors);
        let none = Value::Null;
        pod_term(weighted.get("podAffinityTerm").unwrap_or(&none), &path.child("podAffinityTerm"), errors);
    }
}

fn pod_term(term: &Value, path: &Path<'_>, errors: &mut Errors) {
    for name in ["labelSelector", "namespaceSelector"] {
        if let Some(selector) = term.get(name) {
            selector::validate(selector, &path.child(name), errors);
        }
    }

    for namespace in items(term, "/namespaces").iter().filter_map(Value::as_str) {
        primitives::label(namespace, &path.child("namespace"), errors);
    }

    keys(term, path, errors);
    let key = text(term, "/topologyKey");
    if key.is_empty() {
        errors.required(&path.child("topologyKey"), "can not be empty");
    }
    qualified(key, &path.child("topologyKey"), errors);
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys` of an affinity term.
fn keys(term: &Value, path: &Path<'_>, errors: &mut Errors) {
    for name in ["matchLabelKeys", "mismatchLabelKeys"] {
        let keys = items(term, &format!("/{name}"));
        let path = path.child(name);
        if !keys.is_empty() && term.get("labelSelector").is_none() {
            errors.forbidden(&path, "must not be specified when labelSelector is not set");
            continue;
        }
        for (index, key) in keys.iter().enumerate() {
            qualified(key.as_str().unwrap_or_default(), &path.index(index), errors);
        }
    }

    let selected = selected(term);
    for (index, key) in items(term, "/matchLabelKeys").iter().enumerate() {
        // One occurrence is expected, because the key is merged into the selector on create.
        if selected.get(key.as_str().unwrap_or_default()).is_some_and(|times| *times > 1) {
            errors.invalid(&path.index(index), key.clone(), "exists in both matchLabelKeys and labelSelector");
        }
    }

    let mismatched: HashSet<&Value> = items(term, "/mismatchLabelKeys").iter().collect();
    let path = path.child("matchLabelKeys");
    for (index, key) in items(term, "/matchLabelKeys").iter().enumerate().filter(|(_, key)| mismatched.contains(key)) {
        errors.invalid(&path.index(index), key.clone(), "exists in both matchLabelKeys and mismatchLabelKeys");
    }
}

/// Counts how often each label key occurs in a rule's selector.
fn selected(rule: &Value) -> BTreeMap<&str, usize> {
    let labels = rule.pointer("/labelSelector/matchLabels").and_then(Value::as_object).into_iter().flatten();
    let mut times: BTreeMap<&str, usize> = labels.map(|(key, _)| (key.as_str(), 1)).collect();
    for expression in items(rule, "/labelSelector/matchExpressions") {
        *times.entry(text(expression, "/key")).or_default() += 1;
    }

    times
}

/// Validates `topologySpreadConstraints`. `of_pod` means that `matchLabelKeys` are already merged into the selectors.
pub(super) fn spread(spec: &Value, of_pod: bool, path: &Path<'_>, errors: &mut Errors) {
    let constraints = items(spec, "/topologySpreadConstraints");
    let id = |constraint| (text(constraint, "/topologyKey"), text(constraint, "/whenUnsatisfiable"));
    let last: BTreeMap<_, usize> = constraints.iter().map(id).zip(0..).collect();

    for (index, constraint) in constraints.iter().enumerate() {
        let path = path.index(index);
        let number = |field: &str| constraint.get(field).and_then(Value::as_i64);
        let (key, action) = id(constraint);

        if let Some(skew) = Some(number("maxSkew").unwrap_or_default()).filter(|skew| *skew <= 0) {
            errors.invalid(&path.child("maxSkew"), skew, "must be greater than zero");
        }
        if key.is_empty() {
            errors.required(&path.child("topologyKey"), "can not be empty");
        }
        if !matches!(action, "DoNotSchedule" | "ScheduleAnyway") {
            errors.not_supported(&path.child("whenUnsatisfiable"), action, &["DoNotSchedule", "ScheduleAnyway"]);
        }
        // As upstream, a duplicate is reported at every occurrence except the last.
        if last[&(key, action)] > index {
            errors.duplicate(&path.child("{topologyKey, whenUnsatisfiable}"), format!("{{{key}, {action}}}"));
        }

        min_domains(number("minDomains"), action, &path.child("minDomains"), errors);
        for policy in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            optional(constraint.get(policy), &["Honor", "Ignore"], &path.child(policy), errors);
        }

        spread_keys(constraint, usize::from(of_pod), &path.child("matchLabelKeys"), errors);
        if let Some(labels) = constraint.get("labelSelector") {
            selector::validate(labels, &path.child("labelSelector"), errors);
        }
    }
}

fn min_domains(number: Option<i64>, action: &str, path: &Path<'_>, errors: &mut Errors) {
    let Some(number) = number else { return };
    if number <= 0 {
        errors.invalid(path, number, "must be greater than zero");
    }
    if action != "DoNotSchedule" {
        let why = format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}");
        errors.invalid(path, number, why);
    }
}

/// Validates the `matchLabelKeys` of a spread constraint. `merged_count` is how often the server itself has added each
/// key to the selector: once in a pod, and never in a template.
fn spread_keys(constraint: &Value, merged_count: usize, path: &Path<'_>, errors: &mut Errors) {
    let keys = items(constraint, "/matchLabelKeys");
    if !keys.is_empty() && constraint.get("labelSelector").is_none() {
        errors.forbidden(path, "must not be specified when labelSelector is not set");
    }

    let selected = selected(constraint);
    for (index, key) in keys.iter().enumerate() {
        let key = key.as_str().unwrap_or_default();
        qualified(key, &path.index(index), errors);
        if selected.get(key).is_some_and(|times| *times > merged_count) {
            errors.invalid(&path.index(index), key, "exists in both matchLabelKeys and labelSelector");
        }
    }
}
