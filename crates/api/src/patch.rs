//! JSON Patch (RFC 6902), JSON Merge Patch (RFC 7386) and strategic merge patch, with Kubernetes' limits and errors.
//!
//! Server-side apply is in [`crate::apply`]. The caller validates the result. See
//! <https://kubernetes.io/docs/reference/using-api/api-concepts/#patch-and-apply>.

#![allow(
    clippy::result_large_err,
    reason = "an error ends the request and is moved only once, so boxing gains nothing"
)]

mod operations;
mod quirk;

use api_json::Value;
use json_patch::PatchOperation;
use json_patch::jsonptr::Pointer;

use crate::bounds::{self, Budget, DEPTH_MAX, OverBudget, depth};
use crate::status::{Details, Status};
pub use crate::strategic::StrategicError;
use crate::strict;
use crate::type_info::Type;

/// Maximum number of operations in a JSON Patch, as upstream.
pub const OPERATIONS_MAX: usize = 10_000;

/// Maximum total bytes added by `copy` operations, as upstream. Each one can double an object's size.
const COPIED_MAX: usize = 3 << 20;

/// List items that can be shifted in memory for the cost of one step.
const SHIFTS_PER_STEP: usize = 16;

/// Applies a JSON Patch atomically.
///
/// # Errors
/// 400 if the patch is malformed, 413 if it has too many operations or steps, and 422 if an operation or test fails.
pub fn json(object: &mut Value, patch: &[u8]) -> Result<(), Status> {
    let patch: Value = serde_json::from_slice(patch).map_err(|error| Status::bad_request(error.to_string()))?;
    let count = patch.as_array().map_or(0, Vec::len);
    if count > OPERATIONS_MAX {
        let message = format!("The allowed maximum operations in a JSON patch is {OPERATIONS_MAX}, got {count}");
        let message = format!("Request entity too large: {message}");
        return Err(Status::failure(413, "RequestEntityTooLarge", message, None));
    }

    let patch: json_patch::Patch =
        api_json::from_value(patch).map_err(|error| Status::bad_request(error.to_string()))?;

    // Work on a copy, so that a failed operation leaves the object as it was.
    let mut result = object.clone();
    let mut copied = 0;
    let mut budget = Budget::new();
    for operation in patch.0 {
        // A `test` that only asserts that a field is absent has passed, and there is nothing to apply.
        if !quirk::tests_absence(&result, &operation) {
            let operation = quirk::allow_missing(&result, quirk::resolve_negative_indexes(&result, operation));
            budget.charge(cost(&result, &operation)).map_err(too_costly)?;
            check_growth(&result, &operation, &mut copied)?;
            operations::apply(&mut result, operation).ok_or_else(unprocessable)?;
        }
    }

    *object = result;
    Ok(())
}

/// Applies a JSON Merge Patch.
///
/// # Errors
/// 400 if the patch is not a JSON object.
pub fn merge(object: &mut Value, patch: &[u8]) -> Result<(), Status> {
    merge_parsed(object, &parse(patch)?.0);
    Ok(())
}

/// Parses a merge patch or strategic merge patch. Also returns warnings about duplicate fields.
///
/// # Errors
/// 400 if the patch is not a JSON object.
pub fn parse(patch: &[u8]) -> Result<(Value, Vec<String>), Status> {
    let malformed = |error: &dyn std::fmt::Display| Status::bad_request(format!("error decoding patch: {error}"));
    match strict::parse(patch) {
        Ok((patch, duplicates)) if patch.is_object() => Ok((patch, duplicates)),
        Ok(_) => Err(malformed(&"the patch must be a JSON object")),
        Err(error) => Err(malformed(&error)),
    }
}

/// Applies a strategic merge patch atomically.
///
/// # Errors
/// 400 if the patch is not a JSON object or a directive is malformed; 422 and 500 as upstream.
pub fn strategic(object: &mut Value, patch: &[u8], ty: &'static Type) -> Result<(), Status> {
    strategic_parsed(object, &parse(patch)?.0, ty)
}

/// Like [`strategic`], for a patch from [`parse`].
///
/// # Errors
/// The same as [`strategic`].
pub fn strategic_parsed(object: &mut Value, patch: &Value, ty: &'static Type) -> Result<(), Status> {
    let of = |value: &Value| value.as_object().cloned().unwrap_or_default();
    let merged = crate::strategic::merge(of(object), of(patch), ty).map_err(|error| strategic_status(&error))?;
    *object = Value::Object(merged);
    Ok(())
}

/// Like [`merge`], for a patch from [`parse`].
pub fn merge_parsed(object: &mut Value, patch: &Value) {
    let mut patch = patch.clone();
    quirk::prune_nulls_in_lists(&mut patch, false);
    operations::merge(object, &patch);
}

fn strategic_status(error: &StrategicError) -> Status {
    match error {
        StrategicError::Directive(_) => Status::bad_request(error.to_string()),
        StrategicError::ListOfLists => unprocessable(),
        StrategicError::TooCostly(error) => too_costly(*error),
        StrategicError::Other(_) => Status::failure(500, "", error.to_string(), None),
    }
}

/// Builds upstream's generic 422 for a failed operation.
fn unprocessable() -> Status {
    let message = "the server rejected our request due to an error in our request";
    Status::failure(422, "Invalid", message, Some(Details::default()))
}

/// Rejects an operation that would make the object too large or too deep, before it is applied.
fn check_growth(object: &Value, operation: &PatchOperation, copied: &mut usize) -> Result<(), Status> {
    let path_depth = operation.path().tokens().count();
    let added = match operation {
        PatchOperation::Add(add) => depth(&add.value.clone().into()),
        PatchOperation::Replace(replace) => depth(&replace.value.clone().into()),
        PatchOperation::Move(moved) if moved.path.count() <= moved.from.count() => return Ok(()),
        PatchOperation::Move(moved) => object.pointer(moved.from.as_str()).map_or(0, depth),
        PatchOperation::Copy(from) => {
            let source = object.pointer(from.from.as_str()).unwrap_or(&Value::Null);
            *copied += source.to_string().len();
            depth(source)
        }
        PatchOperation::Remove(_) | PatchOperation::Test(_) => return Ok(()),
    };

    let message = if *copied > COPIED_MAX {
        format!("the copy operations of a JSON patch may add at most {COPIED_MAX} bytes")
    } else if path_depth + added > DEPTH_MAX {
        format!("the patch would nest the object more than {DEPTH_MAX} levels deep")
    } else {
        return Ok(());
    };
    Err(Status::failure(422, "Invalid", message, Some(Details::default())))
}

/// Steps of an operation that do not follow from its own size: shifting list items, and measuring a value that moves
/// deeper. `copy` has a limit of its own.
fn cost(object: &Value, operation: &PatchOperation) -> usize {
    let shift = |path: &Pointer| shifted_items(object, path).unwrap_or(0) / SHIFTS_PER_STEP;
    match operation {
        PatchOperation::Add(_) | PatchOperation::Remove(_) | PatchOperation::Copy(_) => shift(operation.path()),
        PatchOperation::Move(moved) => {
            let deeper = object.pointer(moved.from.as_str()).filter(|_| moved.path.count() > moved.from.count());
            shift(&moved.from) + shift(&moved.path) + 2 * deeper.map_or(0, bounds::steps)
        }
        PatchOperation::Replace(_) | PatchOperation::Test(_) => 0,
    }
}

/// Items from the one at `path` to the end of its list; `None` if `path` is not a list index.
fn shifted_items(object: &Value, path: &Pointer) -> Option<usize> {
    let (parent, index) = path.split_back()?;
    let index: usize = index.encoded().parse().ok()?;
    object.pointer(parent.as_str())?.as_array()?.len().checked_sub(index)
}

fn too_costly(error: OverBudget) -> Status {
    Status::failure(413, "RequestEntityTooLarge", format!("Request entity too large: {error}"), None)
}

#[cfg(test)]
mod tests {
    use api_json::json;
    use proptest::prelude::*;

    use super::*;

    fn check_json(patch: &Value, expect: Result<Value, u16>) {
        let mut object = json!({"a": {"b": [1, 2]}});
        let done = super::json(&mut object, patch.to_string().as_bytes()).map_err(|status| status.code);
        assert_eq!(done.map(|()| object), expect, "{patch}");
    }

    #[test]
    fn applies_json_patches_atomically() {
        check_json(&json!([{"op": "add", "path": "/a/b/-", "value": 3}]), Ok(json!({"a": {"b": [1, 2, 3]}})));
        check_json(
            &json!([{"op": "copy", "from": "/a/b", "path": "/c"}]),
            Ok(json!({"a": {"b": [1, 2]}, "c": [1, 2]})),
        );
        check_json(&json!([{"op": "remove", "path": "/a"}, {"op": "remove", "path": "/x"}]), Err(422));
        check_json(&json!([{"op": "test", "path": "/a/b/0", "value": 2}]), Err(422));
        check_json(&json!([{"op": "sing", "path": "/a"}]), Err(400));
        check_json(&json!({}), Err(400));
        check_json(&json!(vec![json!({"op": "test", "path": "", "value": 1}); OPERATIONS_MAX + 1]), Err(413));

        let deepen = vec![json!({"op": "copy", "from": "/a", "path": "/a/b/0"}); 20];
        check_json(&json!(deepen), Err(422));
    }

    #[test]
    fn accepts_upstream_extensions_to_the_rfc() {
        let absent = |path: &str| json!([{"op": "test", "path": path, "value": null}]);
        check_json(&absent("/a/c"), Ok(json!({"a": {"b": [1, 2]}})));
        check_json(&absent("/a/b"), Err(422));
        check_json(&absent("/x/c"), Err(422));
        check_json(&absent("/a/b/2"), Err(422));
        check_json(&json!([{"op": "test", "path": "/a/c", "value": 1}]), Err(422));
        check_json(&json!([{"op": "remove", "path": "/a/b/-1"}]), Ok(json!({"a": {"b": [1]}})));
        check_json(&json!([{"op": "add", "path": "/a/b/-1", "value": 3}]), Ok(json!({"a": {"b": [1, 2, 3]}})));
        check_json(&json!([{"op": "add", "path": "/a/b/-2", "value": 3}]), Ok(json!({"a": {"b": [1, 3, 2]}})));
        check_json(&json!([{"op": "replace", "path": "/a/b/-2", "value": 3}]), Ok(json!({"a": {"b": [3, 2]}})));
        check_json(&json!([{"op": "copy", "from": "/a/b/-1", "path": "/c"}]), Ok(json!({"a": {"b": [1, 2]}, "c": 2})));
        check_json(&json!([{"op": "move", "from": "/a/b/0", "path": "/a/b/-1"}]), Ok(json!({"a": {"b": [2, 1]}})));
        check_json(&json!([{"op": "remove", "path": "/a/b/-3"}]), Err(422));
        check_json(&json!([{"op": "replace", "path": "/a/c", "value": 3}]), Ok(json!({"a": {"b": [1, 2], "c": 3}})));
        check_json(&json!([{"op": "replace", "path": "/x/c", "value": 3}]), Err(422));
        check_json(&json!([{"op": "replace", "path": "/a/b/2", "value": 3}]), Err(422));
        check_json(&json!([{"op": "copy", "from": "/a/c", "path": "/d"}]), Ok(json!({"a": {"b": [1, 2]}, "d": null})));
        check_json(&json!([{"op": "move", "from": "/a/c", "path": "/d"}]), Err(422));
    }

    #[test]
    fn merge_patch_drops_null_fields_but_not_null_items_in_lists() {
        let mut object = json!({"a": {"b": [1], "c": 1}});
        merge(&mut object, br#"{"a": {"b": [null, {"x": null, "y": {"z": null}}], "c": null}}"#).unwrap();
        assert_eq!(object, json!({"a": {"b": [null, {"y": {}}]}}));
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![Just(Value::Null), any::<bool>().prop_map(Value::from), (0..3).prop_map(Value::from)];
        leaf.prop_recursive(3, 16, 3, |inner| {
            prop::collection::btree_map("[a-c]", inner, 0..3).prop_map(|map| json!(map))
        })
    }

    fn object() -> impl Strategy<Value = Value> {
        prop::collection::btree_map("[a-c]", value(), 0..3).prop_map(|map| json!(map))
    }

    proptest! {
            #[test]
            fn merge_patch_is_idempotent(before in object(), patch in object()) {
                let mut once = before;
    let bytes = patch.to_string();
                merge(&mut once, bytes.as_bytes()).unwrap();
                let mut duplicates = once.clone();
                merge(&mut duplicates, bytes.as_bytes()).unwrap();
                prop_assert_eq!(once, duplicates);
            }

            #[test]
            fn empty_merge_patch_changes_nothing(before in object()) {
                let mut after = before.clone();
                merge(&mut after, b"{}").unwrap();
                prop_assert_eq!(before, after);
            }

            #[test]
            fn merge_patch_null_removes_field(mut before in object()) {
                merge(&mut before, br#"{"a":null}"#).unwrap();
                prop_assert!(before.get("a").is_none());
            }
        }
}
