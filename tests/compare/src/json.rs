//! Helpers for untyped objects. The comparison avoids Mesh's own types, so that it cannot share their mistakes.

use serde_json::Value;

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
