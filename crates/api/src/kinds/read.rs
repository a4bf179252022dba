//! JSON accessors shared by hooks and columns. As in Kubernetes, an absent field reads as empty.

use std::collections::{BTreeMap, BTreeSet};

use api_json::{Map, Value};

use crate::field::{Errors, Path};

/// A faster [`Value::pointer`]: it avoids copying each segment twice to handle escapes, which few pointers have.
#[must_use]
pub fn at<'a>(object: &'a Value, pointer: &str) -> Option<&'a Value> {
    crate::bounds::count_read();
    let mut found = object;
    let mut rest = pointer;
    while let (Value::Object(fields), Some(path)) = (found, rest.strip_prefix('/')) {
        let (name, after) = path.split_at(path.bytes().position(|byte| b"/~".contains(&byte)).unwrap_or(path.len()));
        if after.starts_with('~') {
            break;
        }
        found = fields.get(name)?;
        rest = after;
    }

    // Array indexes and escapes are left to the general lookup.
    found.pointer(rest)
}

/// Returns the string at a JSON pointer, or an empty string.
#[must_use]
pub fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    at(object, pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Formats a scalar as field selectors compare it. Returns an empty string for other values.
#[must_use]
pub fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        _ => String::new(),
    }
}

/// Returns the array at a JSON pointer, or an empty slice.
#[must_use]
pub fn items<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    at(object, pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the distinct strings that the items of a list have at a pointer.
pub(crate) fn texts<'a>(list: &'a [Value], pointer: &str) -> BTreeSet<&'a str> {
    list.iter().map(|item| text(item, pointer)).collect()
}

/// Indexes a list by the string at a pointer. If two items have the same key, the first wins.
pub(crate) fn indexed<'a>(list: &'a [Value], pointer: &str) -> BTreeMap<&'a str, &'a Value> {
    list.iter().rev().map(|item| (text(item, pointer), item)).collect()
}

/// Iterates over the map at a JSON pointer.
pub fn entries<'a>(object: &'a Value, pointer: &str) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
    at(object, pointer).and_then(Value::as_object).into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

/// Returns whether the value at a JSON pointer is `true`.
#[must_use]
pub fn is_true(object: &Value, pointer: &str) -> bool {
    at(object, pointer) == Some(&Value::Bool(true))
}

/// Returns the object under `key`, creating it if it is absent or null. Returns `None` if the value has another type.
pub fn child<'a>(object: &'a mut Value, key: &str) -> Option<&'a mut Map> {
    let entry = object.as_object_mut()?.entry(key).or_insert(Value::Null);
    if entry.is_null() {
        *entry = Value::Object(Map::new());
    }
    entry.as_object_mut()
}

/// Copies a top-level field from `old` to `new`, or removes it if `old` lacks it.
pub fn carry_over(new: &mut Value, old: &Value, key: &str) {
    let Some(fields) = new.as_object_mut() else { return };
    match old.get(key) {
        Some(value) => _ = fields.insert(key, value.clone()),
        None => _ = fields.remove(key),
    }
}

/// Returns the UIDs of an object's owners.
#[must_use]
pub fn owner_uids(object: &Value) -> Vec<String> {
    items(object, "/metadata/ownerReferences").iter().map(|owner| text(owner, "/uid").to_owned()).collect()
}

/// Returns the decoded length of a base64 string.
#[must_use]
pub fn base64_length(value: &Value) -> usize {
    let text = value.as_str().unwrap_or_default();
    (text.len() / 4 * 3).saturating_sub(text.bytes().rev().take_while(|byte| *byte == b'=').count())
}

/// Rejects changes to these top-level fields.
pub fn unchanged_fields(new: &Value, old: &Value, fields: &[&str], errors: &mut Errors) {
    for field in fields.iter().filter(|field| new.get(field) != old.get(field)) {
        errors.invalid(&Path::new(field), new[field].clone(), "field is immutable");
    }
}

/// If the old object is `immutable`, rejects unsetting that flag or changing these top-level fields.
pub fn immutable_fields(new: &Value, old: &Value, fields: &[&str], errors: &mut Errors) {
    const WHY: &str = "field is immutable when `immutable` is set";
    if !is_true(old, "/immutable") {
        return;
    }

    if !is_true(new, "/immutable") {
        errors.forbidden(&Path::new("immutable"), WHY);
    }

    // An empty map equals an absent one.
    let content = |object: &Value, field: &str| {
        object.get(field).filter(|map| map.as_object().is_some_and(|map| !map.is_empty())).cloned()
    };
    for field in fields.iter().filter(|field| content(new, field) != content(old, field)) {
        errors.forbidden(&Path::new(field), WHY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointer_lookup_matches_serde_json() {
        let inner = api_json::json!({ "a": [{ "a": 1 }], "": 2, "0": 3, "a/a": 4, "~": 5, "ä": 6 });
        let object = api_json::json!({ "a": inner, "": inner, "~": inner });
        let parts = ["", "/", "a", "/a", "/0", "~0", "~1", "/ä"];
        for number in 0..parts.len().pow(5) {
            let pointer: String =
                (0..5).map(|position| parts[number / parts.len().pow(position) % parts.len()]).collect();
            assert_eq!(at(&object, &pointer), object.pointer(&pointer), "{pointer}");
        }
    }
}
