//! Validation of HorizontalPodAutoscalers, with upstream's field paths and messages.

use api_json::Value;

use super::super::pod::validate::resources::container_name;
use super::super::read::{items, text};
use super::SOURCES;
use crate::field::{Errors, Path};
use crate::names;
use crate::quantity::Quantity;

const SPEC: Path<'static> = Path::new("spec");

/// Maximum `periodSeconds` of a scaling policy.
const PERIOD_MAX: i64 = 1800;

/// Maximum `stabilizationWindowSeconds`.
const WINDOW_MAX: i64 = 3600;

/// Validates an autoscaler.
pub(super) fn autoscaler(hpa: &Value, errors: &mut Errors) {
    let number = |field: &str| hpa["spec"].get(field).and_then(Value::as_i64);
    let min = number("minReplicas");
    let max = number("maxReplicas").unwrap_or_default();

    if let Some(min) = min.filter(|min| *min < 1) {
        errors.invalid(&SPEC.child("minReplicas"), min, "must be greater than or equal to 1");
    }

    let path = SPEC.child("maxReplicas");
    match max {
        0 => errors.invalid(&path, 0, "must be greater than 0"),
        ..0 => errors.invalid(&path, max, "must be greater than or equal to 1"),
        _ => {}
    }
    if min.is_some_and(|min| max < min) {
        errors.invalid(&path, max, "must be greater than or equal to `minReplicas`");
    }

    let target = &hpa["spec"]["scaleTargetRef"];
    let path = SPEC.child("scaleTargetRef");
    reference(target, &path, errors);
    // ReplicationController is the only scalable kind in the core group.
    if text(target, "/kind") != "ReplicationController" && !text(target, "/apiVersion").contains('/') {
        let why = "apiVersion must specify API group";
        errors.invalid(&path.child("apiVersion"), text(target, "/apiVersion"), why);
    }

    let path = SPEC.child("metrics");
    for (index, entry) in items(hpa, "/spec/metrics").iter().enumerate() {
        metric(entry, &path.index(index), errors);
    }

    let can_scale_to_zero =
        items(hpa, "/spec/metrics").iter().any(|entry| ["Object", "External"].contains(&text(entry, "/type")));
    if min == Some(0) && !can_scale_to_zero {
        let why = "must specify at least one Object or External metric to support scaling to zero replicas";
        errors.forbidden(&path, why);
    }

    let path = SPEC.child("behavior");
    for direction in ["scaleUp", "scaleDown"] {
        if let Some(rules) = hpa.pointer(&format!("/spec/behavior/{direction}")).filter(|rules| rules.is_object()) {
            behavior(rules, &path.child(direction), errors);
        }
    }
}

fn reference(target: &Value, path: &Path<'_>, errors: &mut Errors) {
    for field in ["kind", "name"] {
        name(target, field, "", path, errors);
    }
}

/// Checks that a name is a valid path segment.
fn name(of: &Value, field: &str, missing: &str, path: &Path<'_>, errors: &mut Errors) {
    let path = path.child(field);
    match of.get(field).and_then(Value::as_str).unwrap_or_default() {
        "" => errors.required(&path, missing),
        name => names::path_segment(name).into_iter().for_each(|why| errors.invalid(&path, name, why)),
    }
}

fn metric(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let metric_type = text(spec, "/type");
    if metric_type.is_empty() {
        errors.required(&path.child("type"), "must specify a metric source type");
    }

    let expected = SOURCES.iter().find(|(_, known)| *known == metric_type).map(|(field, _)| *field);
    let given: Vec<&str> = SOURCES.iter().map(|(field, _)| *field).filter(|field| spec.get(*field).is_some()).collect();
    // If several sources are set, validate only the first. Setting several is an error of its own.
    if let Some(first) = given.first() {
        source(first, &spec[*first], &path.child(first), errors);
    }

    match expected {
        Some(expected) if !given.contains(&expected) => {
            errors.required(&path.child(expected), "must populate information for the given metric source");
        }
        Some(_) => {}
        None => {
            let all: Vec<&str> = SOURCES.iter().map(|(_, metric_type)| *metric_type).collect();
            errors.not_supported(&path.child("type"), metric_type, &all);
        }
    }

    if given.len() > 1 {
        for other in given.into_iter().filter(|field| Some(*field) != expected) {
            errors.forbidden(&path.child(other), "must populate the given metric source only");
        }
    }
}

/// Validates the source of a metric and its target. `field` is the source's name in the metric, such as `pods`.
fn source(field: &str, source: &Value, path: &Path<'_>, errors: &mut Errors) {
    if field == "object" {
        reference(&source["describedObject"], &path.child("describedObject"), errors);
    }
    match field {
        "resource" | "containerResource" => resource(field, source, path, errors),
        _ => name(&source["metric"], "name", "must specify a metric name", &path.child("metric"), errors),
    }

    let at = path.child("target");
    let metric_target = &source["target"];
    target(metric_target, &at, errors);

    let has = |name: &str| metric_target.get(name).is_some();
    let both = |first: &str, second: &str| has(first) && has(second);
    match field {
        "pods" if !has("averageValue") => {
            errors.required(&at.child("averageValue"), "must specify a positive target averageValue");
        }
        "object" if !has("value") && !has("averageValue") => {
            errors.required(&at.child("averageValue"), "must set either a target value or averageValue");
        }
        "external" if !has("value") && !has("averageValue") => {
            let why = "must set either a target value for metric or a per-pod target";
            errors.required(&at.child("averageValue"), why);
        }
        "external" if both("value", "averageValue") => {
            errors.forbidden(&at.child("value"), "may not set both a target value for metric and a per-pod target");
        }
        "resource" | "containerResource" if !has("averageUtilization") && !has("averageValue") => {
            let why = "must set either a target raw value or a target utilization";
            errors.required(&at.child("averageUtilization"), why);
        }
        "resource" | "containerResource" if both("averageUtilization", "averageValue") => {
            let why = "may not set both a target raw value and a target utilization";
            errors.forbidden(&at.child("averageValue"), why);
        }
        _ => {}
    }
}

/// Validates a `resource` or `containerResource` source, as `field` says.
fn resource(field: &str, source: &Value, path: &Path<'_>, errors: &mut Errors) {
    let resource_name = text(source, "/name");
    if resource_name.is_empty() {
        errors.required(&path.child("name"), "must specify a resource name");
    }
    if field == "resource" {
        return;
    }

    if !resource_name.is_empty() {
        container_name(resource_name, &path.child("name"), errors);
    }

    let at = path.child("container");
    match text(source, "/container") {
        "" => errors.required(&at, "must specify a container"),
        name => names::dns1123_label(name).into_iter().for_each(|why| errors.invalid(&at, name, why)),
    }
}

fn target(metric_target: &Value, path: &Path<'_>, errors: &mut Errors) {
    let target_type = text(metric_target, "/type");
    if target_type.is_empty() {
        errors.required(&path.child("type"), "must specify a metric target type");
    }
    if !["Utilization", "Value", "AverageValue"].contains(&target_type) {
        errors.invalid(&path.child("type"), target_type, "must be either Utilization, Value, or AverageValue");
    }

    for field in ["value", "averageValue"] {
        let amount = metric_target.get(field).and_then(|amount| Quantity::from_json(amount).ok());
        if let Some(amount) = amount.filter(|amount| amount.nanos() <= 0) {
            errors.invalid(&path.child(field), amount.to_string(), "must be positive");
        }
    }

    let percent = metric_target.get("averageUtilization").and_then(Value::as_i64);
    if let Some(percent) = percent.filter(|percent| *percent < 1) {
        errors.invalid(&path.child("averageUtilization"), percent, "must be greater than 0");
    }
}

fn behavior(rules: &Value, path: &Path<'_>, errors: &mut Errors) {
    let window = rules.get("stabilizationWindowSeconds").and_then(Value::as_i64);
    let at = path.child("stabilizationWindowSeconds");
    match window {
        Some(seconds @ ..0) => errors.invalid(&at, seconds, "must be greater than or equal to zero"),
        Some(seconds) if seconds > WINDOW_MAX => {
            errors.invalid(&at, seconds, format!("must be less than or equal to {WINDOW_MAX}"));
        }
        _ => {}
    }

    let tolerance = rules.get("tolerance").and_then(|own| Quantity::from_json(own).ok());
    if let Some(tolerance) = tolerance.filter(|own| own.nanos() < 0) {
        errors.invalid(&path.child("tolerance"), tolerance.to_string(), "must be greater than or equal to 0");
    }

    let select = text(rules, "/selectPolicy");
    let allowed = ["Disabled", "Max", "Min"];
    if !allowed.contains(&select) {
        errors.not_supported(&path.child("selectPolicy"), select, &allowed);
    }

    let at = path.child("policies");
    let policies = items(rules, "/policies");
    if policies.is_empty() {
        errors.required(&at, "must specify at least one Policy");
    }
    for (index, entry) in policies.iter().enumerate() {
        policy(entry, &at.index(index), errors);
    }
}

fn policy(entry: &Value, path: &Path<'_>, errors: &mut Errors) {
    let policy_type = text(entry, "/type");
    let allowed = ["Percent", "Pods"];
    if !allowed.contains(&policy_type) {
        errors.not_supported(&path.child("type"), policy_type, &allowed);
    }

    for field in ["value", "periodSeconds"] {
        let number = entry.get(field).and_then(Value::as_i64).unwrap_or_default();
        if number <= 0 {
            errors.invalid(&path.child(field), number, "must be greater than zero");
        } else if field == "periodSeconds" && number > PERIOD_MAX {
            errors.invalid(&path.child(field), number, format!("must be less than or equal to {PERIOD_MAX}"));
        }
    }
}
