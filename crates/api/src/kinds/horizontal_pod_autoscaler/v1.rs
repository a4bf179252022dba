//! Conversion between autoscaling/v1 and v2.
//!
//! v1 has only one metric, CPU utilization. As upstream, the other fields are carried in annotations.

use api_json::{Value, json};

use super::super::read::{carry_over, items, text};
use super::annotations::Carried;
use super::{cpu_metric, object};
use crate::meta;

/// Returns whether a metric is CPU utilization, which v1 has a field for.
fn is_cpu_utilization(metric: &Value) -> bool {
    text(metric, "/resource/name") == "cpu"
        && (metric.pointer("/resource/target/averageUtilization").is_some()
            || metric.pointer("/resource/current/averageUtilization").is_some())
}

/// Converts v1 to v2.
///
/// The fields that v1 lacks come out of their annotations, and the CPU percentages become metrics.
pub(super) fn to_storage(autoscaler: &mut Value) {
    if let Some(status) = autoscaler.get_mut("status").and_then(Value::as_object_mut) {
        status.retain(|name, count| name != "currentReplicas" || *count != 0);
    }

    for carried in Carried::ALL {
        let (part, field, annotation) = carried.names();
        let carried = meta::annotation(autoscaler, annotation).and_then(|text| carried.decode(text));
        if let Some(annotations) = autoscaler.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
            annotations.remove(annotation);
        }
        if let Some(carried) = carried
            && let Some(into) = object(autoscaler, part)
        {
            into.insert(field, carried);
        }
    }

    if autoscaler.pointer("/metadata/annotations").and_then(Value::as_object).is_some_and(api_json::Map::is_empty) {
        meta::set(autoscaler, "annotations", None);
    }

    let percent = object(autoscaler, "spec").and_then(|spec| spec.remove("targetCPUUtilizationPercentage"));
    if let Some(percent) = percent.as_ref().and_then(Value::as_i64) {
        let metrics = items(autoscaler, "/spec/metrics").iter().cloned().chain([cpu_metric(percent)]);
        autoscaler["spec"]["metrics"] = metrics.collect::<Vec<_>>().into();
    }

    let percent = autoscaler.get_mut("status").and_then(Value::as_object_mut);
    let percent = percent.and_then(|status| status.remove("currentCPUUtilizationPercentage"));
    let is_annotated = items(autoscaler, "/status/currentMetrics").iter().any(is_cpu_utilization);
    if let Some(percent) = percent.as_ref().and_then(Value::as_i64).filter(|_| !is_annotated) {
        let cpu_status =
            json!({ "type": "Resource", "resource": { "name": "cpu", "current": { "averageUtilization": percent } } });
        let metrics = std::iter::once(cpu_status).chain(items(autoscaler, "/status/currentMetrics").iter().cloned());
        autoscaler["status"]["currentMetrics"] = metrics.collect::<Vec<_>>().into();
    }
}

/// Converts v2 to v1.
///
/// The CPU utilization metrics become percentages, and the fields that v1 lacks go into annotations.
pub(super) fn from_storage(autoscaler: &mut Value) {
    if let Some(status) = autoscaler.get_mut("status").and_then(Value::as_object_mut) {
        // It is required in v1 only.
        status.entry("currentReplicas").or_insert_with(|| json!(0));
    }

    if let Some(metrics) = autoscaler.pointer_mut("/spec/metrics").and_then(Value::as_array_mut)
        && let Some(at) = metrics.iter().position(is_cpu_utilization)
    {
        let cpu = metrics.remove(at);
        autoscaler["spec"]["targetCPUUtilizationPercentage"] = cpu["resource"]["target"]["averageUtilization"].clone();
    }

    // Unlike in the spec, this metric is in the annotation too.
    if let Some(cpu) =
        items(autoscaler, "/status/currentMetrics").iter().find(|metric| is_cpu_utilization(metric)).cloned()
    {
        autoscaler["status"]["currentCPUUtilizationPercentage"] =
            cpu["resource"]["current"]["averageUtilization"].clone();
    }

    for carried in Carried::ALL {
        let (part, field, annotation) = carried.names();
        let taken = autoscaler.get_mut(part).and_then(Value::as_object_mut).and_then(|part| part.remove(field));
        let is_empty = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        let Some(taken) = taken.filter(|taken| !is_empty(taken)) else { continue };

        if let Some(annotations) = meta::get_mut(autoscaler)
            && let Some(annotations) = annotations.entry("annotations").or_insert_with(|| json!({})).as_object_mut()
        {
            annotations.insert(annotation, carried.encode(&taken).into());
        }
    }
}

/// Runs a v2 hook on a v1 object by converting it there and back.
pub(super) fn as_v2(autoscaler: &mut Value, act: impl FnOnce(&mut Value)) {
    to_storage(autoscaler);
    act(autoscaler);
    from_storage(autoscaler);
}

/// Restores the status, and increments the generation if the spec changed. Parts of both are in annotations.
pub(super) fn prepare_update(new: &mut Value, old: &Value) {
    carry_over(new, old, "status");
    keep_annotated(new, old, "status");

    let stored_spec = |autoscaler: &Value| {
        let mut v2 = autoscaler.clone();
        to_storage(&mut v2);
        v2["spec"].take()
    };
    if stored_spec(new) != stored_spec(old) {
        meta::set_generation(new, meta::generation(old) + 1);
    }
}

/// Resets the annotations that carry fields of `part`, which is `spec` or `status`, for a write that may not change it.
pub(super) fn keep_annotated(new: &mut Value, old: &Value, part: &str) {
    for (parent, _, annotation) in Carried::ALL.map(Carried::names) {
        let stored = meta::annotation(old, annotation);
        if parent != part || meta::annotation(new, annotation) == stored {
            continue;
        }

        let Some(annotations) = object(&mut new["metadata"], "annotations") else { continue };
        match stored {
            Some(value) => _ = annotations.insert(annotation, value.into()),
            None => _ = annotations.remove(annotation),
        }
    }
}

/// Formats the Targets cell, which includes the metrics in the annotations.
pub(super) fn targets(autoscaler: &Value) -> String {
    let mut v2 = autoscaler.clone();
    to_storage(&mut v2);
    super::targets(&v2)
}
