//! The encoding of the annotations in which autoscaling/v1 carries the fields of v2.
//!
//! Metrics have the flat form of the former v2beta1, and the keys of `behavior` are capitalized. Mesh 0.1.0 wrote the v2
//! form instead, so that is read too.

use api_json::{Map, Value, json};

use super::SOURCES;
use crate::{strict, type_info};

/// A v2 field that v1 lacks.
#[derive(Clone, Copy)]
pub(super) enum Carried {
    Metrics,
    Behavior,
    CurrentMetrics,
    Conditions,
}

impl Carried {
    pub(super) const ALL: [Self; 4] = [Self::Metrics, Self::Behavior, Self::CurrentMetrics, Self::Conditions];

    /// Returns the field's parent and name, and its annotation.
    pub(super) const fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Metrics => ("spec", "metrics", "autoscaling.alpha.kubernetes.io/metrics"),
            Self::Behavior => ("spec", "behavior", "autoscaling.alpha.kubernetes.io/behavior"),
            Self::CurrentMetrics => ("status", "currentMetrics", "autoscaling.alpha.kubernetes.io/current-metrics"),
            Self::Conditions => ("status", "conditions", "autoscaling.alpha.kubernetes.io/conditions"),
        }
    }

    /// Returns the annotation for the field's value.
    pub(super) fn encode(self, value: &Value) -> String {
        match self {
            Self::Metrics => convert_sources(value, TARGET, flatten),
            Self::CurrentMetrics => convert_sources(value, CURRENT, flatten),
            Self::Behavior => with_initials(value, char::to_ascii_uppercase),
            Self::Conditions => value.clone(),
        }
        .to_string()
    }

    /// Returns the field's value. As in Kubernetes, an annotation that does not decode is ignored.
    pub(super) fn decode(self, annotation: &str) -> Option<Value> {
        let parsed: Value = serde_json::from_str(annotation).ok()?;
        let value = match self {
            Self::Metrics => convert_sources(&parsed, TARGET, nest),
            Self::CurrentMetrics => convert_sources(&parsed, CURRENT, nest),
            Self::Behavior => with_initials(&parsed, char::to_ascii_lowercase),
            Self::Conditions => parsed,
        };

        // Decoding it as part of an object checks the types and drops unknown fields.
        let (parent, field, _) = self.names();
        let mut autoscaler = json!({});
        autoscaler[parent] = json!({});
        autoscaler[parent][field] = value;
        strict::conform(&mut autoscaler, type_info::ty(super::HORIZONTAL_POD_AUTOSCALER.type_name())).ok()?;
        autoscaler[parent].get(field).cloned()
    }
}

/// The v2 field that holds a metric's amounts, in the spec and in the status.
const TARGET: &str = "target";
const CURRENT: &str = "current";

/// Converts the source of each metric in a list. `convert` takes the source's field name, its fields and `amounts`.
fn convert_sources(metrics: &Value, amounts: &'static str, convert: fn(&str, &Value, &'static str) -> Value) -> Value {
    let mut metrics = metrics.clone();
    for metric in metrics.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        for (name, _) in SOURCES {
            if let Some(source) = metric.get_mut(name).filter(|source| source.is_object()) {
                *source = convert(name, source, amounts);
            }
        }
    }
    metrics
}

/// Returns each field of a flat source, with its parent (if any) and name in v2.
///
/// `amounts` is [`TARGET`] for a spec and [`CURRENT`] for a status. It is both the prefix of the flat names and the
/// parent in v2.
fn fields(source: &str, amounts: &'static str) -> Vec<(String, Option<&'static str>, &'static str)> {
    let plain = |flat: &str, parent, name| (flat.to_owned(), parent, name);
    let amount = |suffix: &str, name| (format!("{amounts}{suffix}"), Some(amounts), name);
    let value = amount("Value", "value");
    let average = amount("AverageValue", "averageValue");
    let name = plain("metricName", Some("metric"), "name");
    let selector = |flat| plain(flat, Some("metric"), "selector");

    match source {
        "object" => {
            let average = plain("averageValue", Some(amounts), "averageValue");
            vec![plain("target", None, "describedObject"), name, selector("selector"), value, average]
        }
        "pods" => vec![name, selector("selector"), average],
        "external" => vec![name, selector("metricSelector"), value, average],
        _ => {
            let utilization = amount("AverageUtilization", "averageUtilization");
            vec![plain("name", None, "name"), plain("container", None, "container"), utilization, average]
        }
    }
}

/// Converts a source from v2 to the flat form.
fn flatten(name: &str, source: &Value, amounts: &'static str) -> Value {
    let field = |(flat, parent, field): (String, Option<&str>, &str)| {
        Some((flat, parent.map_or(source, |parent| &source[parent]).get(field)?.clone()))
    };
    let mut flat: Map = fields(name, amounts).into_iter().filter_map(field).collect();

    // These amounts are not optional in the flat form, so they are written as zero.
    let required = match (name, amounts) {
        ("object", _) | ("external", CURRENT) => Some("Value"),
        ("pods", _) | (_, CURRENT) => Some("AverageValue"),
        _ => None,
    };
    if let Some(key) = required.map(|suffix| format!("{amounts}{suffix}")).filter(|key| flat.get(key).is_none()) {
        flat.insert(key, "0".into());
    }

    Value::Object(flat)
}

/// Converts a source from the flat form to v2.
fn nest(name: &str, source: &Value, amounts: &'static str) -> Value {
    // Already in the v2 form.
    if source.get("metric").is_some() || (name != "object" && source.get(amounts).is_some()) {
        return source.clone();
    }

    let mut nested = json!({});
    nested[amounts] = json!({});
    for (flat, parent, field) in fields(name, amounts) {
        match (source.get(&flat).filter(|value| !value.is_null()), parent) {
            (Some(value), Some(parent)) => nested[parent][field] = value.clone(),
            (Some(value), None) => nested[field] = value.clone(),
            (None, _) => {}
        }
    }

    if let (TARGET, Some(target)) = (amounts, nested[amounts].as_object_mut()) {
        set_target_type(name, target);
    }
    nested
}

/// The flat form has no target type. It follows from the amounts that are set.
fn set_target_type(source: &str, target: &mut Map) {
    let has = |field: &str| target.get(field).is_some();
    let target_type = match source {
        _ if has("averageUtilization") => "Utilization",
        "object" if !has("averageValue") => "Value",
        "external" if has("value") => "Value",
        _ => "AverageValue",
    };
    if target_type != "Value" {
        // The flat form of an object metric has a value of zero if it is not used.
        target.retain(|field, amount| field != "value" || *amount != "0");
    }

    target.insert("type", target_type.into());
}

/// Changes the first letter of every key. The parser bounds the recursion depth.
fn with_initials(value: &Value, change: fn(&char) -> char) -> Value {
    let key =
        |key: &str| key.chars().take(1).map(|first| change(&first)).chain(key.chars().skip(1)).collect::<String>();
    match value {
        Value::Object(map) => {
            Value::Object(map.iter().map(|(name, value)| (key(name), with_initials(value, change))).collect())
        }
        Value::Array(items) => items.iter().map(|item| with_initials(item, change)).collect(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_between_v2_and_the_form_of_kubernetes() {
        let metric = |name: &str, source: Value| {
            let mut metric = json!({ "type": SOURCES.iter().find(|(field, _)| *field == name).unwrap().1 });
            metric[name] = source;
            json!([metric])
        };

        let selector = json!({ "matchLabels": { "a": "b" } });
        let service = json!({ "kind": "Service", "name": "a" });
        let cases = [
            (
                Carried::Metrics,
                metric("resource", json!({ "name": "memory", "targetAverageUtilization": 70 })),
                metric(
                    "resource",
                    json!({ "name": "memory", "target": { "type": "Utilization", "averageUtilization": 70 } }),
                ),
            ),
            (
                Carried::Metrics,
                metric("pods", json!({ "metricName": "a", "selector": selector, "targetAverageValue": "5" })),
                metric(
                    "pods",
                    json!({ "metric": { "name": "a", "selector": selector }, "target": { "type": "AverageValue", "averageValue": "5" } }),
                ),
            ),
            (
                Carried::Metrics,
                metric(
                    "object",
                    json!({ "target": service, "metricName": "a", "targetValue": "0", "averageValue": "2" }),
                ),
                metric(
                    "object",
                    json!({ "describedObject": service, "metric": { "name": "a" }, "target": { "type": "AverageValue", "averageValue": "2" } }),
                ),
            ),
            (
                Carried::Metrics,
                metric("external", json!({ "metricName": "a", "metricSelector": selector, "targetValue": "1k" })),
                metric(
                    "external",
                    json!({ "metric": { "name": "a", "selector": selector }, "target": { "type": "Value", "value": "1k" } }),
                ),
            ),
            (
                Carried::CurrentMetrics,
                metric("containerResource", json!({ "name": "cpu", "container": "a", "currentAverageValue": "1m" })),
                metric(
                    "containerResource",
                    json!({ "name": "cpu", "container": "a", "current": { "averageValue": "1m" } }),
                ),
            ),
            (
                Carried::Behavior,
                json!({ "ScaleUp": { "Policies": [{ "Type": "Pods", "Value": 1, "PeriodSeconds": 15 }] } }),
                json!({ "scaleUp": { "policies": [{ "type": "Pods", "value": 1, "periodSeconds": 15 }] } }),
            ),
        ];

        for (field, annotation, v2) in cases {
            assert_eq!(field.encode(&v2), annotation.to_string());
            assert_eq!(field.decode(&annotation.to_string()).as_ref(), Some(&v2));
            assert_eq!(field.decode(&v2.to_string()), Some(v2), "the form of Mesh 0.1.0");
        }
    }

    #[test]
    fn ignores_an_annotation_of_the_wrong_type() {
        for annotation in ["", "1", "[1]", r#"[{"pods": {"targetAverageValue": true}}]"#] {
            assert_eq!(Carried::Metrics.decode(annotation), None, "{annotation}");
        }
    }
}
