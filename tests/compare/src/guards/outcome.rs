//! The verdict and the stored effect of a request, and their comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::case::Case;
use crate::difference::Difference;
use crate::json::items;

/// The field manager and the generation in `metadata.yaml`. Servers choose all others.
const FORGED_MANAGER: &str = "forged";
const FORGED_GENERATION: u64 = 77;

/// What one server did with a request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Outcome {
    pub(super) code: u16,
    /// `created`, `deleted`, and the paths of the stored fields that the request changed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) effect: BTreeSet<String>,
    /// The text of an error. It is not compared, and not recorded.
    #[serde(skip)]
    pub(super) message: String,
}

impl Outcome {
    pub(super) const fn is_allowed(&self) -> bool {
        self.code < 300
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {:?} {}", self.code, self.effect, self.message)
    }
}

/// Returns the effect of a request from the stored subject before and after it. A missing subject is null.
pub(super) fn effect(before: &Value, after: &Value, change: &Value) -> BTreeSet<String> {
    let is_deleted = |object: &Value| object.is_null() || object["metadata"]["deletionTimestamp"].is_string();
    let stored = leaves(after);

    if before.is_null() && !after.is_null() {
        // The API suite compares defaults, so only the fields of the change count.
        let kept = leaves(change).into_iter().filter(|(path, value)| stored.get(path) == Some(value));
        return kept.map(|(path, _)| path).chain(["created".to_owned()]).collect();
    }
    if !before.is_null() && (after.is_null() || (is_deleted(after) && !is_deleted(before))) {
        return ["deleted".to_owned()].into();
    }

    let earlier = leaves(before);
    earlier.keys().chain(stored.keys()).filter(|path| earlier.get(*path) != stored.get(*path)).cloned().collect()
}

/// Returns the values in an object by their paths, without zero values and without what changes in every write.
fn leaves(object: &Value) -> BTreeMap<String, Value> {
    let mut leaves = BTreeMap::new();
    collect(String::new(), object, &mut leaves);
    leaves
}

fn collect(path: String, value: &Value, leaves: &mut BTreeMap<String, Value>) {
    match (path.as_str(), value) {
        (".metadata.resourceVersion", _) | (_, Value::Null | Value::Bool(false)) => {}
        (".metadata.generation", _) if *value != FORGED_GENERATION => {}
        (".metadata.managedFields", _) => {
            if items(value).iter().any(|entry| entry["manager"] == FORGED_MANAGER) {
                leaves.insert(path, FORGED_MANAGER.into());
            }
        }
        (_, Value::Object(fields)) => {
            fields.iter().for_each(|(name, value)| collect(format!("{path}.{name}"), value, leaves));
        }
        (_, Value::Array(items)) => {
            items.iter().enumerate().for_each(|(index, item)| collect(format!("{path}[{index}]"), item, leaves));
        }
        // Whether a server's clock has moved to the next second between two writes is chance.
        (_, Value::String(time)) if time.parse::<Timestamp>().is_ok() && time.as_str() > "2020" => {
            leaves.insert(path, "now".into());
        }
        _ if *value == "" || *value == 0 => {}
        _ => _ = leaves.insert(path, value.clone()),
    }
}

/// The kind of a difference, most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "the report prints these names")]
enum Class {
    OnlyMeshAllows,
    OnlyMeshStores,
    OnlyReferenceAllows,
    OnlyReferenceStores,
}

/// How two outcomes differ.
#[derive(Debug, PartialEq, Eq)]
struct Mismatch {
    class: Class,
    /// The paths that only one side stored, or else the status code of the denial.
    detail: String,
}

fn mismatches(reference: &Outcome, mesh: &Outcome) -> Vec<Mismatch> {
    match (reference.is_allowed(), mesh.is_allowed()) {
        (false, true) => return vec![Mismatch { class: Class::OnlyMeshAllows, detail: reference.code.to_string() }],
        (true, false) => return vec![Mismatch { class: Class::OnlyReferenceAllows, detail: mesh.code.to_string() }],
        // A denied request is compared too, because it must not store anything.
        _ => {}
    }

    let one_sided = |class, own: &Outcome, other: &Outcome| {
        let paths: Vec<&str> = own.effect.difference(&other.effect).map(String::as_str).collect();
        (!paths.is_empty()).then(|| Mismatch { class, detail: paths.join(" ") })
    };
    let only_mesh = one_sided(Class::OnlyMeshStores, mesh, reference);
    only_mesh.into_iter().chain(one_sided(Class::OnlyReferenceStores, reference, mesh)).collect()
}

/// Returns the differences between the outcomes of a case.
pub(super) fn differences(case: &Case, reference: &Outcome, mesh: &Outcome) -> Vec<Difference> {
    let mut inputs = vec![("change", case.change.to_string())];
    inputs.extend(case.query.clone().map(|query| ("query", query)));

    let describe = |Mismatch { class, detail }| Difference {
        rank: class as u8,
        cause: format!("{class:?}: {}/{} {detail}", case.scenario, case.subresource),
        case: case.name(),
        inputs: inputs.clone(),
        reference: reference.to_string(),
        mesh: mesh.to_string(),
        ..Difference::default()
    };
    mismatches(reference, mesh).into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn effect_has_only_what_the_request_stored() {
        let object = |metadata: Value| json!({"metadata": metadata, "spec": {"a": 1}});
        let plain = object(json!({"resourceVersion": "1", "generation": 1}));
        let stamped = |time: &str| object(json!({"creationTimestamp": time}));
        let label = json!({"metadata": {"labels": {"a": "b"}}, "status": {"phase": "Running"}});

        let cases = [
            (&plain, object(json!({"resourceVersion": "2", "generation": 2, "labels": {}})), vec![]),
            (&plain, object(json!({"labels": {"a": "b"}})), vec![".metadata.labels.a"]),
            (&plain, object(json!({"generation": 77})), vec![".metadata.generation"]),
            (&plain, object(json!({"managedFields": [{"manager": "compare"}]})), vec![]),
            (&plain, object(json!({"managedFields": [{"manager": "forged"}]})), vec![".metadata.managedFields"]),
            (&stamped("2026-01-01T00:00:00Z"), stamped("2026-01-01T00:00:01Z"), vec![]),
            (&stamped("2026-01-01T00:00:00Z"), stamped("2001-01-01T00:00:00Z"), vec![".metadata.creationTimestamp"]),
            (&plain, json!({"spec": {}}), vec![".spec.a"]),
            (&plain, object(json!({"deletionTimestamp": "now"})), vec!["deleted"]),
            (&plain, Value::Null, vec!["deleted"]),
            (&Value::Null, object(json!({"labels": {"a": "b"}})), vec![".metadata.labels.a", "created"]),
            (&Value::Null, Value::Null, vec![]),
        ];
        for (before, after, expected) in cases {
            assert_eq!(Vec::from_iter(effect(before, &after, &label)), expected, "{after}");
        }
    }

    #[test]
    fn outcomes_differ_in_verdict_or_effect() {
        let outcome = |code, effect: &[&str]| Outcome {
            code,
            effect: effect.iter().map(|path| (*path).to_owned()).collect(),
            message: String::new(),
        };

        let cases = [
            (outcome(403, &[]), outcome(422, &[]), vec![]),
            (outcome(200, &[".a"]), outcome(201, &[".a"]), vec![]),
            (outcome(403, &[]), outcome(200, &[]), vec![Class::OnlyMeshAllows]),
            (outcome(200, &[]), outcome(403, &[]), vec![Class::OnlyReferenceAllows]),
            (outcome(403, &[]), outcome(500, &[".a"]), vec![Class::OnlyMeshStores]),
            (outcome(200, &[".a"]), outcome(200, &[".b"]), vec![Class::OnlyMeshStores, Class::OnlyReferenceStores]),
        ];
        for (reference, mesh, expected) in cases {
            let classes: Vec<Class> = mismatches(&reference, &mesh).iter().map(|mismatch| mismatch.class).collect();
            assert_eq!(classes, expected, "{reference} against {mesh}");
        }
    }
}
