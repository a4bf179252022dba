//! Applies the operations of RFC 6902 and RFC 7386. Parts of the object that they do not touch stay shared.

use api_json::{Map, Value};
use json_patch::PatchOperation;
use json_patch::jsonptr::Pointer;

/// Applies one JSON Patch operation. Returns `None` if it fails, which may leave the object partly changed.
pub(super) fn apply(object: &mut Value, operation: PatchOperation) -> Option<()> {
    match operation {
        PatchOperation::Add(op) => add(object, &op.path, op.value.into()),
        PatchOperation::Remove(op) => remove(object, &op.path).map(drop),
        PatchOperation::Replace(op) => object.pointer_mut(op.path.as_str()).map(|found| *found = op.value.into()),
        PatchOperation::Move(op) => {
            if op.path == op.from {
                return object.pointer(op.from.as_str()).map(drop);
            }

            // A value cannot move into one of its own children.
            if op.path.starts_with(&op.from) {
                return None;
            }

            let value = remove(object, &op.from)?;
            add(object, &op.path, value)
        }
        PatchOperation::Copy(op) => {
            let value = object.pointer(op.from.as_str())?.clone();
            add(object, &op.path, value)
        }
        PatchOperation::Test(op) => (*object.pointer(op.path.as_str())? == Value::from(op.value)).then_some(()),
    }
}

fn add(object: &mut Value, path: &Pointer, value: Value) -> Option<()> {
    let Some((parent, last)) = path.split_back() else {
        *object = value;
        return Some(());
    };

    match object.pointer_mut(parent.as_str())? {
        Value::Object(fields) => _ = fields.insert(last.decoded(), value),
        Value::Array(items) => items.insert(last.to_index().ok()?.for_len_incl(items.len()).ok()?, value),
        _ => return None,
    }
    Some(())
}

fn remove(object: &mut Value, path: &Pointer) -> Option<Value> {
    let (parent, last) = path.split_back()?;
    match object.pointer_mut(parent.as_str())? {
        Value::Object(fields) => fields.remove(&last.decoded()),
        Value::Array(items) => Some(items.remove(last.to_index().ok()?.for_len(items.len()).ok()?)),
        _ => None,
    }
}

/// Applies a JSON Merge Patch.
pub(super) fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else { return target.clone_from(patch) };
    let mut fields = if let Value::Object(fields) = target.take() { fields } else { Map::new() };
    for (name, change) in changes {
        match change {
            Value::Null => _ = fields.remove(name),
            _ => merge(fields.entry(name).or_insert(Value::Null), change),
        }
    }

    *target = fields.into();
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value as Plain, json};

    use super::*;

    fn document() -> impl Strategy<Value = Plain> {
        prop_oneof![Just(Plain::Null), (0..2).prop_map(Plain::from)].prop_recursive(3, 12, 3, |inner| {
            let fields = prop::collection::btree_map("[a0/]", inner.clone(), 0..3).prop_map(Plain::from_iter);
            prop_oneof![prop::collection::vec(inner, 0..3).prop_map(Plain::from), fields]
        })
    }

    proptest! {
            #![proptest_config(ProptestConfig {
                cases: 3_000,
                rng_seed: prop::test_runner::RngSeed::Fixed(1),
                ..ProptestConfig::default()
            })]

            #[test]
            fn agrees_with_the_json_patch_crate(
                start in document(),
                value in document(),
                op in "add|remove|replace|move|copy|test",
                [from, path] in ["(/(a|0|1|00|-|~1)){0,2}"; 2],
            ) {
                let operation = json!({"op": op, "from": from, "path": path, "value": value});
                let operation: PatchOperation = serde_json::from_value(operation).unwrap();
                let mut ours = Value::from(start.clone());
    let mut theirs = start.clone();
                let expected = json_patch::patch(&mut theirs, std::slice::from_ref(&operation)).ok();
                prop_assert_eq!(apply(&mut ours, operation).map(|()| ours), expected.map(|()| theirs.into()));

                let mut ours = Value::from(start.clone());
    let mut theirs = start;
                json_patch::merge(&mut theirs, &value);
                merge(&mut ours, &value.into());
                prop_assert_eq!(ours, Value::from(theirs));
            }
        }
}
