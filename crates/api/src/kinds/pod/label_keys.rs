//! Merges `matchLabelKeys` and `mismatchLabelKeys` into the selectors of affinity terms and topology spread
//! constraints, using the new pod's label values.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#matchlabelkeys>.

use api_json::{Map, Value, json};

/// Pointers to each list of rules in a spec, and to the rule within each item.
const RULES: &[(&str, &str)] = &[
    ("/affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution", ""),
    ("/affinity/podAffinity/preferredDuringSchedulingIgnoredDuringExecution", "/podAffinityTerm"),
    ("/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution", ""),
    ("/affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution", "/podAffinityTerm"),
    ("/topologySpreadConstraints", ""),
];

/// The key fields and their selector operators.
const FIELDS: &[(&str, &str)] = &[("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")];

/// Merges the keys into the selectors. Not idempotent, so it runs only on create.
pub(super) fn merge(pod: &mut Value) {
    let mut labels = pod.pointer("/metadata/labels").and_then(Value::as_object).cloned().unwrap_or_default();
    // Validation rejects longer values later. They must not be copied once per key before that.
    labels.retain(|_, value| value.as_str().is_some_and(|value| value.len() <= crate::names::LABEL_MAX));

    let Some(spec) = pod.get_mut("spec") else { return };
    for (list, rule) in RULES {
        let items = spec.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        items.filter_map(|item| item.pointer_mut(rule)).for_each(|rule| merge_one(rule, &labels));
    }
}

/// Adds a requirement to a rule's `labelSelector` for each of its label keys that the pod has.
fn merge_one(rule: &mut Value, labels: &Map) {
    let mut added = Vec::new();
    for (field, operator) in FIELDS {
        let keys = rule.get(*field).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
        let known = keys.filter_map(|key| Some((key, labels.get(key)?)));
        added.extend(known.map(|(key, value)| json!({ "key": key, "operator": operator, "values": [value] })));
    }

    // A rule without a selector matches no pods, regardless of its keys.
    let Some(selector) = rule.get_mut("labelSelector").and_then(Value::as_object_mut).filter(|_| !added.is_empty())
    else {
        return;
    };
    if let Some(list) = selector.entry("matchExpressions").or_insert_with(|| json!([])).as_array_mut() {
        list.extend(added);
    }
}
