//! Conversion between autoscaling/v1 and v2.
//!
//! v1 has only one metric, CPU utilization. As upstream, the other fields are carried in annotations, but here in their
//! v2 form.

use api_json::{Value, json};

use super::super::columns::UNKNOWN;
use super::super::read::{items, plain, text};
use super::{cpu_metric, object};
use crate::meta;

/// Fields that v1 lacks, and the annotations that carry them.
const CARRIED: &[(&str, &str, &str)] = &[
    ("spec", "metrics", "autoscaling.alpha.kubernetes.io/metrics"),
    ("spec", "behavior", "autoscaling.alpha.kubernetes.io/behavior"),
    ("status", "currentMetrics", "autoscaling.alpha.kubernetes.io/current-metrics"),
    ("status", "conditions", "autoscaling.alpha.kubernetes.io/conditions"),
];

/// Returns whether a metric is CPU utilization, which v1 has a field for.
fn is_cpu_utilization(metric: &Value) -> bool {
    text(metric, "/resource/name") == "cpu"
        && (metric.pointer("/resource/target/averageUtilization").is_some()
            || metric.pointer("/resource/current/averageUtilization").is_some())
}

/// Converts v1 to v2.
pub(super) fn to_storage(one: &mut Value) {
    if let Some(status) = one.get_mut("status").and_then(Value::as_object_mut) {
        status.retain(|name, count| name != "currentReplicas" || *count != 0);
    }
    for (part, field, annotation) in CARRIED {
        let carried = meta::annotation(one, annotation).and_then(|text| serde_json::from_str::<Value>(text).ok());
        if let Some(annotations) = one.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
            annotations.remove(annotation);
        }
        if let Some(carried) = carried
            && let Some(into) = object(one, part)
        {
            into.insert(*field, carried);
        }
    }
    if one.pointer("/metadata/annotations").and_then(Value::as_object).is_some_and(api_json::Map::is_empty) {
        meta::set(one, "annotations", None);
    }
    let percent = object(one, "spec").and_then(|spec| spec.remove("targetCPUUtilizationPercentage"));
    if let Some(percent) = percent.as_ref().and_then(Value::as_i64) {
        let metrics = std::iter::once(cpu_metric(percent)).chain(items(one, "/spec/metrics").iter().cloned());
        one["spec"]["metrics"] = metrics.collect::<Vec<_>>().into();
    }
    let percent = one.get_mut("status").and_then(Value::as_object_mut);
    let percent = percent.and_then(|status| status.remove("currentCPUUtilizationPercentage"));
    if let Some(percent) = percent.as_ref().and_then(Value::as_i64) {
        let own =
            json!({ "type": "Resource", "resource": { "name": "cpu", "current": { "averageUtilization": percent } } });
        let metrics = std::iter::once(own).chain(items(one, "/status/currentMetrics").iter().cloned());
        one["status"]["currentMetrics"] = metrics.collect::<Vec<_>>().into();
    }
}

/// Converts v2 to v1.
pub(super) fn from_storage(one: &mut Value) {
    if let Some(status) = one.get_mut("status").and_then(Value::as_object_mut) {
        // It is required in v1 only.
        status.entry("currentReplicas").or_insert_with(|| json!(0));
    }
    for (part, list, field, percent) in [
        ("spec", "metrics", "targetCPUUtilizationPercentage", "/resource/target/averageUtilization"),
        ("status", "currentMetrics", "currentCPUUtilizationPercentage", "/resource/current/averageUtilization"),
    ] {
        let Some(all) = one.get_mut(part).and_then(|part| part.get_mut(list)).and_then(Value::as_array_mut) else {
            continue;
        };
        let Some(at) = all.iter().position(is_cpu_utilization) else { continue };
        let own = all.remove(at);
        one[part][field] = own.pointer(percent).cloned().unwrap_or_default();
    }
    for (part, field, annotation) in CARRIED {
        let taken = one.get_mut(*part).and_then(Value::as_object_mut).and_then(|part| part.remove(field));
        let is_empty = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        let Some(taken) = taken.filter(|taken| !is_empty(taken)) else { continue };
        if let Some(annotations) = meta::get_mut(one)
            && let Some(annotations) = annotations.entry("annotations").or_insert_with(|| json!({})).as_object_mut()
        {
            annotations.insert(*annotation, taken.to_string().into());
        }
    }
}

/// Runs a v2 hook on a v1 object by converting it there and back.
pub(super) fn as_v2(one: &mut Value, act: impl FnOnce(&mut Value)) {
    to_storage(one);
    act(one);
    from_storage(one);
}

/// Formats the Targets cell.
pub(super) fn targets(one: &Value) -> String {
    let percent = |pointer: &str, none: &str| {
        one.pointer(pointer).map_or_else(|| none.to_owned(), |is| format!("{}%", plain(is)))
    };
    let now = percent("/status/currentCPUUtilizationPercentage", UNKNOWN);
    format!("cpu: {now}/{}", percent("/spec/targetCPUUtilizationPercentage", "<auto>"))
}
