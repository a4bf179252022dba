//! Helpers for untyped objects. The comparison avoids Mesh's own types, so that it cannot share their mistakes.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::difference::ABSENT;

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn items_mut<'a>(object: &'a mut Value, field: &str) -> &'a mut [Value] {
    object.get_mut(field).and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}

pub(crate) fn remove(object: &mut Value, fields: &[&str]) {
    if let Some(object) = object.as_object_mut() {
        object.retain(|field, _| !fields.contains(&field.as_str()));
    }
}

/// Merges objects, concatenates lists, and replaces other values. A null adds nothing.
pub(crate) fn merge(target: &mut Value, addition: Value) {
    match (target, addition) {
        (_, Value::Null) => {}
        (Value::Array(target), Value::Array(addition)) => target.extend(addition),
        (Value::Object(target), Value::Object(addition)) => {
            for (field, value) in addition {
                merge(target.entry(field).or_insert(Value::Null), value);
            }
        }
        (target, addition) => *target = addition,
    }
}

/// Returns the paths at which two values differ, each with both sides' JSON.
pub(crate) fn differences(pair: [&Value; 2]) -> Vec<(String, [String; 2])> {
    let mut found = Vec::new();
    walk("", pair.map(Some), &mut found);
    found
}

fn walk(path: &str, pair: [Option<&Value>; 2], found: &mut Vec<(String, [String; 2])>) {
    match pair {
        [left, right] if left == right => {}
        [Some(Value::Object(left)), Some(Value::Object(right))] => {
            for name in left.keys().chain(right.keys()).collect::<BTreeSet<_>>() {
                walk(&format!("{path}.{name}"), [left.get(name), right.get(name)], found);
            }
        }
        [Some(Value::Array(left)), Some(Value::Array(right))] if left.len() == right.len() => {
            for (index, (left, right)) in left.iter().zip(right).enumerate() {
                walk(&format!("{path}[{index}]"), [Some(left), Some(right)], found);
            }
        }
        _ => found.push((path.to_owned(), pair.map(|side| side.map_or(ABSENT.to_owned(), Value::to_string)))),
    }
}
