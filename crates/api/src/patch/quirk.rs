//! Deviations from the RFCs that upstream's JSON Patch and merge patch have, and that clients rely on.
//!
//! JSON Patch allows negative indexes, testing that a field is absent (`{"op": "test", "path":
//! "/metadata/finalizers", "value": null}`), and `replace` of a missing field, which Vault uses to label its pods. See
//! <https://github.com/evanphx/json-patch/blob/v4.12.0/README.md>, the library that upstream uses.

use api_json::Value;
use json_patch::jsonptr::{Pointer, PointerBuf, Token};
use json_patch::{AddOperation, PatchOperation};

/// Removes the null fields of objects inside a merge patch's lists. RFC 7386 would store them.
pub(super) fn prune_nulls_in_lists(patch: &mut Value, in_list: bool) {
    match patch {
        Value::Array(items) => items.iter_mut().for_each(|item| prune_nulls_in_lists(item, true)),
        Value::Object(fields) => fields.retain(|_, value| {
            prune_nulls_in_lists(value, in_list);
            !(in_list && value.is_null())
        }),
        _ => {}
    }
}

/// Returns whether the operation is a `test` for null on a field that is absent or null.
pub(super) fn tests_absence(object: &Value, operation: &PatchOperation) -> bool {
    let PatchOperation::Test(test) = operation else { return false };
    test.value.is_null()
        && (lacks(object, &test.path) || object.pointer(test.path.as_str()).is_some_and(Value::is_null))
}

/// Rewrites `replace` of a missing field to `add`, and `copy` from a missing field to adding null. Both still fail for
/// a missing list index.
pub(super) fn allow_missing(object: &Value, operation: PatchOperation) -> PatchOperation {
    match operation {
        PatchOperation::Replace(replace) if lacks(object, &replace.path) => {
            PatchOperation::Add(AddOperation { path: replace.path, value: replace.value })
        }
        PatchOperation::Copy(copy) if lacks(object, &copy.from) => {
            PatchOperation::Add(AddOperation { path: copy.path, value: serde_json::Value::Null })
        }
        other => other,
    }
}

/// Returns whether the path's parent is an object that lacks the final field.
fn lacks(object: &Value, path: &Pointer) -> bool {
    let Some((parent, field)) = path.split_back() else { return false };
    let parent = object.pointer(parent.as_str()).and_then(Value::as_object);
    parent.is_some_and(|parent| !parent.contains_key(&field.decoded()))
}

/// Resolves the negative indexes in an operation's paths. `-1` is the last item.
pub(super) fn resolve_negative_indexes(object: &Value, mut operation: PatchOperation) -> PatchOperation {
    match &mut operation {
        PatchOperation::Add(add) => add.path = resolve_path(object, &add.path, 1),
        PatchOperation::Remove(remove) => remove.path = resolve_path(object, &remove.path, 0),
        PatchOperation::Replace(replace) => replace.path = resolve_path(object, &replace.path, 0),
        PatchOperation::Test(test) => test.path = resolve_path(object, &test.path, 0),
        PatchOperation::Copy(copy) => {
            copy.from = resolve_path(object, &copy.from, 0);
            copy.path = resolve_path(object, &copy.path, 1);
        }
        PatchOperation::Move(moved) => {
            // A move within one list does not change its length.
            let grown = usize::from(moved.from.parent() != moved.path.parent());
            moved.from = resolve_path(object, &moved.from, 0);
            moved.path = resolve_path(object, &moved.path, grown);
        }
    }
    operation
}

/// Resolves the negative indexes in a path. `grown` is the number of items that the operation adds to the final list;
/// `-1` is the last position afterwards.
fn resolve_path(object: &Value, path: &Pointer, grown: usize) -> PointerBuf {
    let last = path.count().saturating_sub(1);
    let mut current = Some(object);
    let mut tokens = Vec::new();

    for (number, token) in path.tokens().enumerate() {
        let grown = if number == last { grown } else { 0 };
        let token =
            current.and_then(Value::as_array).and_then(|items| from_end(&token, items.len() + grown)).unwrap_or(token);
        current = current.and_then(|value| value.pointer(&format!("/{}", token.encoded())));
        tokens.push(token);
    }

    PointerBuf::from_tokens(tokens)
}

/// Resolves a negative index. Returns `None` if the token is not one or is out of range.
fn from_end(token: &Token<'_>, length: usize) -> Option<Token<'static>> {
    let back: usize = token.encoded().strip_prefix('-')?.parse().ok()?;
    (back > 0).then(|| length.checked_sub(back)).flatten().map(Token::from)
}
