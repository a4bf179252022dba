//! Validation of HorizontalPodAutoscalers, with upstream's field paths and messages.

use api_json::Value;
use api_views::{
    CrossVersionObjectReference, HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscaler, MetricIdentifier,
    MetricSpec, MetricTarget,
};

use super::super::pod::validate::resources::container_name;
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
    let spec = HorizontalPodAutoscaler::of(hpa).spec();
    let min = spec.min_replicas_opt();
    let max = spec.max_replicas();

    if let Some(min) = min.filter(|min| *min < 0) {
        errors.invalid(&SPEC.child("minReplicas"), min, "must be greater than or equal to 0");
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

    let target = spec.scale_target_ref();
    let path = SPEC.child("scaleTargetRef");
    reference(target, &path, errors);
    // ReplicationController is the only scalable kind in the core group.
    if target.kind() != "ReplicationController" && !target.api_version().contains('/') {
        errors.invalid(&path.child("apiVersion"), target.api_version(), "apiVersion must specify API group");
    }

    let path = SPEC.child("metrics");
    for (index, entry) in spec.metrics().iter().enumerate() {
        metric(entry, &path.index(index), errors);
    }

    let can_scale_to_zero = spec.metrics().iter().any(|entry| ["Object", "External"].contains(&entry.type_()));
    if min == Some(0) && !can_scale_to_zero {
        let why = "must specify at least one Object or External metric to support scaling to zero replicas";
        errors.forbidden(&path, why);
    }

    let path = SPEC.child("behavior");
    if let Some(rules) = spec.behavior().scale_up_opt() {
        behavior(rules, &path.child("scaleUp"), errors);
    }
    if let Some(rules) = spec.behavior().scale_down_opt() {
        behavior(rules, &path.child("scaleDown"), errors);
    }
}

fn reference(target: &CrossVersionObjectReference, path: &Path<'_>, errors: &mut Errors) {
    path_segment(target.kind(), "", &path.child("kind"), errors);
    path_segment(target.name(), "", &path.child("name"), errors);
}

/// Checks that a name is a valid path segment. `missing` is the message if it is empty.
fn path_segment(name: &str, missing: &str, path: &Path<'_>, errors: &mut Errors) {
    match name {
        "" => errors.required(path, missing),
        name => names::path_segment(name).into_iter().for_each(|why| errors.invalid(path, name, why)),
    }
}

fn metric(spec: &MetricSpec, path: &Path<'_>, errors: &mut Errors) {
    let metric_type = spec.type_();
    if metric_type.is_empty() {
        errors.required(&path.child("type"), "must specify a metric source type");
    }

    let expected = SOURCES.iter().find(|(_, known)| *known == metric_type).map(|(field, _)| *field);
    let is_set = |field: &&str| spec.as_value().get(*field).is_some();
    let given: Vec<&str> = SOURCES.iter().map(|(field, _)| *field).filter(is_set).collect();
    // If several sources are set, validate only the first. Setting several is an error of its own.
    if let Some(first) = given.first() {
        source(first, spec, &path.child(first), errors);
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
fn source(field: &str, spec: &MetricSpec, path: &Path<'_>, errors: &mut Errors) {
    let metric_target = match field {
        "containerResource" => {
            let source = spec.container_resource();
            resource_name(source.name(), path, errors);
            if !source.name().is_empty() {
                container_name(source.name(), &path.child("name"), errors);
            }
            container(source.container(), &path.child("container"), errors);
            source.target()
        }
        "external" => {
            identifier(spec.external().metric(), path, errors);
            spec.external().target()
        }
        "object" => {
            reference(spec.object().described_object(), &path.child("describedObject"), errors);
            identifier(spec.object().metric(), path, errors);
            spec.object().target()
        }
        "pods" => {
            identifier(spec.pods().metric(), path, errors);
            spec.pods().target()
        }
        _ => {
            resource_name(spec.resource().name(), path, errors);
            spec.resource().target()
        }
    };

    let at = path.child("target");
    target(metric_target, &at, errors);

    let has_value = metric_target.value_opt().is_some();
    let has_average = metric_target.average_value_opt().is_some();
    let has_utilization = metric_target.average_utilization_opt().is_some();
    match field {
        "pods" if !has_average => {
            errors.required(&at.child("averageValue"), "must specify a positive target averageValue");
        }
        "object" if !has_value && !has_average => {
            errors.required(&at.child("averageValue"), "must set either a target value or averageValue");
        }
        "external" if !has_value && !has_average => {
            let why = "must set either a target value for metric or a per-pod target";
            errors.required(&at.child("averageValue"), why);
        }
        "external" if has_value && has_average => {
            errors.forbidden(&at.child("value"), "may not set both a target value for metric and a per-pod target");
        }
        "resource" | "containerResource" if !has_utilization && !has_average => {
            let why = "must set either a target raw value or a target utilization";
            errors.required(&at.child("averageUtilization"), why);
        }
        "resource" | "containerResource" if has_utilization && has_average => {
            let why = "may not set both a target raw value and a target utilization";
            errors.forbidden(&at.child("averageValue"), why);
        }
        _ => {}
    }
}

fn identifier(metric: &MetricIdentifier, source: &Path<'_>, errors: &mut Errors) {
    path_segment(metric.name(), "must specify a metric name", &source.child("metric").child("name"), errors);
}

fn resource_name(name: &str, source: &Path<'_>, errors: &mut Errors) {
    if name.is_empty() {
        errors.required(&source.child("name"), "must specify a resource name");
    }
}

fn container(name: &str, path: &Path<'_>, errors: &mut Errors) {
    match name {
        "" => errors.required(path, "must specify a container"),
        name => names::dns1123_label(name).into_iter().for_each(|why| errors.invalid(path, name, why)),
    }
}

fn target(metric_target: &MetricTarget, path: &Path<'_>, errors: &mut Errors) {
    let target_type = metric_target.type_();
    if target_type.is_empty() {
        errors.required(&path.child("type"), "must specify a metric target type");
    }
    if !["Utilization", "Value", "AverageValue"].contains(&target_type) {
        errors.invalid(&path.child("type"), target_type, "must be either Utilization, Value, or AverageValue");
    }

    for (field, amount) in [("value", metric_target.value()), ("averageValue", metric_target.average_value())] {
        if let Some(amount) = amount.parse::<Quantity>().ok().filter(|amount| amount.nanos() <= 0) {
            errors.invalid(&path.child(field), amount.to_string(), "must be positive");
        }
    }

    if let Some(percent) = metric_target.average_utilization_opt().filter(|percent| *percent < 1) {
        errors.invalid(&path.child("averageUtilization"), percent, "must be greater than 0");
    }
}

fn behavior(rules: &HPAScalingRules, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("stabilizationWindowSeconds");
    match rules.stabilization_window_seconds() {
        seconds @ ..0 => errors.invalid(&at, seconds, "must be greater than or equal to zero"),
        seconds if seconds > WINDOW_MAX => {
            errors.invalid(&at, seconds, format!("must be less than or equal to {WINDOW_MAX}"));
        }
        _ => {}
    }

    if let Some(tolerance) = rules.tolerance().parse::<Quantity>().ok().filter(|tolerance| tolerance.nanos() < 0) {
        errors.invalid(&path.child("tolerance"), tolerance.to_string(), "must be greater than or equal to 0");
    }

    let allowed = ["Disabled", "Max", "Min"];
    if !allowed.contains(&rules.select_policy()) {
        errors.not_supported(&path.child("selectPolicy"), rules.select_policy(), &allowed);
    }

    let at = path.child("policies");
    if rules.policies().is_empty() {
        errors.required(&at, "must specify at least one Policy");
    }
    for (index, entry) in rules.policies().iter().enumerate() {
        policy(entry, &at.index(index), errors);
    }
}

fn policy(entry: &HPAScalingPolicy, path: &Path<'_>, errors: &mut Errors) {
    let allowed = ["Percent", "Pods"];
    if !allowed.contains(&entry.type_()) {
        errors.not_supported(&path.child("type"), entry.type_(), &allowed);
    }

    if entry.value() <= 0 {
        errors.invalid(&path.child("value"), entry.value(), "must be greater than zero");
    }

    let at = path.child("periodSeconds");
    match entry.period_seconds() {
        seconds @ ..=0 => errors.invalid(&at, seconds, "must be greater than zero"),
        seconds if seconds > PERIOD_MAX => {
            errors.invalid(&at, seconds, format!("must be less than or equal to {PERIOD_MAX}"));
        }
        _ => {}
    }
}
