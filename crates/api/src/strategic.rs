//! Strategic merge patch: a merge patch that merges lists by their schema's merge keys.
//!
//! This module only applies patches. As upstream, custom resources do not support them (415). See the
//! [contributor
//! documentation](https://github.com/kubernetes/community/blob/master/contributors/devel/sig-api-machinery/strategic-merge-patch.md).

use std::collections::{HashMap, HashSet};

use api_json::{Map, Value};

use crate::bounds::{self, Budget, OverBudget};
use crate::schema::Node;
use crate::type_info::Type;

type Object = Map;

/// The index of the first list item with each identity.
type Positions = HashMap<Value, usize>;

/// Merging into a value costs about this many passes over it.
const MERGE_PASSES: usize = 8;

const PATCH: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const DELETE_FROM: &str = "$deleteFromPrimitiveList";
const SET_ORDER: &str = "$setElementOrder";

/// Why a strategic merge patch cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StrategicError {
    /// A directive is malformed: 400.
    #[error("{0}")]
    Directive(&'static str),
    /// A merged list holds a list: 422.
    #[error("lists of lists are not supported")]
    ListOfLists,
    /// The patch merges into the same large items too often: 413.
    #[error(transparent)]
    TooCostly(#[from] OverBudget),
    /// Any other error: 500 with this message, as upstream.
    #[error("{0}")]
    Other(String),
}

const BAD_RETAIN: StrategicError = StrategicError::Directive("invalid patch format of retainKeys");
const BAD_DELETE: StrategicError = StrategicError::Directive("invalid patch format of primitive list");
const BAD_ORDER: StrategicError = StrategicError::Directive("invalid patch format of setElementOrder list");

/// Applies a patch and returns the result. The parser bounds the recursion depth.
///
/// # Errors
/// Fails on malformed directives and on list items without their merge key.
pub fn merge(original: Object, patch: Object, ty: &'static Type) -> Result<Object, StrategicError> {
    merge_object(original, patch, Node::root(ty), &mut Budget::new())
}

/// Applies a patch to an object: first the directives about the whole object, then ordered lists, then the other
/// fields.
fn merge_object(
    mut original: Object,
    mut patch: Object,
    node: Node,
    budget: &mut Budget,
) -> Result<Object, StrategicError> {
    if let Some(directive) = patch.remove(PATCH) {
        return match directive.as_str() {
            Some("replace") => Ok(patch),
            Some("delete") => Ok(Object::new()),
            _ => Err(unknown_directive(&directive, &patch)),
        };
    }

    retain_keys(&mut original, &mut patch)?;

    // Ordered lists go first. They are taken out of the patch, so the loop below does not merge them again.
    let orders: Vec<String> = patch.keys().filter(|key| key.starts_with(SET_ORDER)).cloned().collect();
    for key in orders {
        let order = patch.remove(&key).unwrap_or_default();
        merge_ordered(&mut original, &mut patch, directive_field(&key, SET_ORDER, BAD_ORDER)?, order, node, budget)?;
    }

    for (key, value) in patch {
        if key.starts_with(DELETE_FROM) {
            delete_from(&mut original, directive_field(&key, DELETE_FROM, BAD_DELETE)?, &value)?;
        } else {
            merge_field(&mut original, key, value, node, budget)?;
        }
    }

    Ok(original)
}

/// Returns the field that a directive such as `$setElementOrder/containers` applies to.
fn directive_field<'a>(key: &'a str, prefix: &str, error: StrategicError) -> Result<&'a str, StrategicError> {
    key.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('/')).ok_or(error)
}

fn unknown_directive(directive: &Value, map: &Object) -> StrategicError {
    let directive = directive.as_str().map_or_else(|| directive.to_string(), ToOwned::to_owned);
    StrategicError::Other(format!("unknown patch type: {directive} in map: {}", print(map)))
}

/// Applies the patch of one field. Null removes the field, objects and mergeable lists are merged, and anything else is
/// replaced.
fn merge_field(
    original: &mut Object,
    key: String,
    patch: Value,
    node: Node,
    budget: &mut Budget,
) -> Result<(), StrategicError> {
    let child = node.child(&key);
    let merged = match (original.remove(&key), patch) {
        (_, Value::Null) => return Ok(()),
        (Some(Value::Object(old)), Value::Object(new)) => match child.patch.strategy {
            Some("replace") => Some(Value::Object(new)),
            _ => Some(Value::Object(merge_object(old, new, child, budget)?)),
        },
        (Some(Value::Array(old)), Value::Array(new)) if child.patch.merges() => {
            Some(Value::Array(merge_list(old, new, child, budget)?))
        }
        (Some(Value::Array(_)), Value::Array(new)) => Some(Value::Array(new)),
        (_, new) => cleaned(new),
    };

    if let Some(merged) = merged {
        original.insert(key, merged);
    }
    Ok(())
}

/// Drops all fields that `$retainKeys` does not name.
fn retain_keys(original: &mut Object, patch: &mut Object) -> Result<(), StrategicError> {
    let Some(keys) = patch.remove(RETAIN_KEYS) else { return Ok(()) };
    let Value::Array(keys) = keys else { return Err(BAD_RETAIN) };
    let keys: HashSet<&str> = keys.iter().filter_map(Value::as_str).collect();

    let is_retained = |key: &str| keys.contains(key);
    let directive = |key: &str| key.starts_with(DELETE_FROM) || key.starts_with(SET_ORDER);
    if patch.iter().any(|(key, value)| !value.is_null() && !directive(key) && !is_retained(key)) {
        return Err(BAD_RETAIN);
    }

    original.retain(|key, _| is_retained(key));
    Ok(())
}

/// Applies a `$deleteFromPrimitiveList` directive.
fn delete_from(original: &mut Object, field: &str, to_delete: &Value) -> Result<(), StrategicError> {
    match (original.get_mut(field), to_delete) {
        (None, _) | (_, Value::Null) => {}
        (Some(Value::Array(items)), Value::Array(to_delete)) => {
            let to_delete: HashSet<&Value> = to_delete.iter().collect();
            items.retain(|item| !to_delete.contains(item));
        }
        (Some(_), _) => return Err(BAD_DELETE),
    }
    Ok(())
}

/// Merges a list that has a `$setElementOrder` directive.
fn merge_ordered(
    original: &mut Object,
    patch: &mut Object,
    field: &str,
    order: Value,
    node: Node,
    budget: &mut Budget,
) -> Result<(), StrategicError> {
    let Value::Array(order) = order else { return Err(BAD_ORDER) };
    let child = node.child(field);
    let key = child.patch.merge_key;
    let old = take_list(original, field)?;
    let new = take_list(patch, field)?;

    if let Some(new) = &new {
        check_order(new, &order, key)?;
    }

    let live = positions(old.as_deref().unwrap_or_default(), key);
    let merged = match (old, new) {
        (None, None) => return Ok(()),
        (Some(old), None) => old,
        (None, Some(new)) => new.into_iter().filter_map(cleaned).collect(),
        (Some(old), Some(new)) if child.patch.merges() => merge_list(old, new, child, budget)?,
        (Some(_), Some(new)) => new,
    };

    original.insert(field, Value::Array(arrange(merged, &positions(&order, key), &live, key)?));
    Ok(())
}

fn take_list(map: &mut Object, field: &str) -> Result<Option<Vec<Value>>, StrategicError> {
    match map.remove(field) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::Array(items)) => Ok(Some(items)),
        Some(_) => Err(BAD_ORDER),
    }
}

/// Checks that the patch's items, except directives, follow the given order.
fn check_order(patch: &[Value], order: &[Value], key: Option<&str>) -> Result<(), StrategicError> {
    let mut rest = order.iter();
    for item in patch.iter().filter(|item| item.get(PATCH).is_none()) {
        let id = identity(item, key)?;
        if !order.is_empty() && !rest.any(|one| identity(one, key).ok() == Some(id)) {
            let patch = print_list(patch);
            let order = print_list(order);
            let message = format!("The order in patch list:\n{patch}\n doesn't match {SET_ORDER} list:\n{order}\n");
            return Err(StrategicError::Other(message));
        }
    }
    Ok(())
}

/// Merges two lists: scalars as a set, and objects by their merge key. Fails if the lists mix the two.
fn merge_list(
    original: Vec<Value>,
    patch: Vec<Value>,
    node: Node,
    budget: &mut Budget,
) -> Result<Vec<Value>, StrategicError> {
    if original.iter().chain(&patch).any(Value::is_array) {
        return Err(StrategicError::ListOfLists);
    }

    let objects = original.iter().chain(&patch).filter(|item| item.is_object()).count();
    if objects == 0 {
        return Ok(merge_scalars(original, patch));
    }
    if objects < original.len() + patch.len() {
        let lists = print_list(&[Value::Array(original), Value::Array(patch)]);
        return Err(StrategicError::Other(format!("list element types are not identical: {lists}")));
    }

    let Some(key) = node.patch.merge_key else {
        let name = node.item().ty().map_or("", |ty| ty.name);
        return Err(StrategicError::Other(format!("cannot merge lists without merge key for {name}")));
    };

    merge_keyed(original, patch, key, node.item(), budget)
}

fn merge_scalars(original: Vec<Value>, patch: Vec<Value>) -> Vec<Value> {
    let mut seen = HashSet::new();
    let merged = original.iter().chain(&patch).filter(|item| seen.insert(*item)).cloned().collect();
    arrange(merged, &positions(&patch, None), &positions(&original, None), None).unwrap_or_default()
}

/// Merges each item of the patch into the item with the same `key`, or appends it, and then restores the order.
fn merge_keyed(
    original: Vec<Value>,
    patch: Vec<Value>,
    key: &str,
    item: Node,
    budget: &mut Budget,
) -> Result<Vec<Value>, StrategicError> {
    let (mut merged, patch) = apply_directives(original, patch, key)?;
    let live = positions(&merged, Some(key));
    let order = positions(&patch, Some(key));
    let mut changed = Positions::new();

    for change in patch {
        let id = identity(&change, Some(key))?.clone();
        // Only a patch that names an item more than once can do more than one pass over the list.
        if let Some(at) = changed.get(&id) {
            budget.charge(MERGE_PASSES * bounds::steps(&merged[*at]))?;
        }
        let found = changed.get(&id).or_else(|| live.get(&id)).copied();

        match (found, change) {
            (Some(at), Value::Object(change)) => {
                let old = merged[at].as_object_mut().map(std::mem::take).unwrap_or_default();
                merged[at] = Value::Object(merge_object(old, change, item, budget)?);
                changed.insert(id, at);
            }
            (_, change) => {
                let Some(added) = cleaned(change) else { continue };
                changed.insert(id, merged.len());
                merged.push(added);
            }
        }
    }

    arrange(merged, &order, &live, Some(key))
}

fn positions(items: &[Value], key: Option<&str>) -> Positions {
    // Reversed, so that the first of two equal identities wins.
    items.iter().enumerate().rev().filter_map(|(at, item)| Some((identity(item, key).ok()?.clone(), at))).collect()
}

/// Applies `$patch: delete` and `$patch: replace` items, and returns the rest of the list and of the patch.
fn apply_directives(
    mut original: Vec<Value>,
    patch: Vec<Value>,
    key: &str,
) -> Result<(Vec<Value>, Vec<Value>), StrategicError> {
    let mut rest = Vec::with_capacity(patch.len());
    let mut replace = false;
    let mut deleted = HashSet::new();

    for item in patch {
        let Some(directive) = item.get(PATCH) else {
            rest.push(item);
            continue;
        };
        match directive.as_str() {
            Some("delete") => _ = deleted.insert(identity(&item, Some(key))?.clone()),
            Some("replace") => replace = true,
            Some("merge") => {
                return Err(StrategicError::Other("merging lists cannot yet be specified in the patch".to_owned()));
            }
            _ => return Err(unknown_directive(directive, &item.as_object().cloned().unwrap_or_default())),
        }
    }

    original.retain(|item| item.get(key).is_none_or(|id| !deleted.contains(id)));
    Ok(if replace { (rest, Vec::new()) } else { (original, rest) })
}

/// Sorts the items named in `order` into that order. Other items keep their positions relative to the live list.
fn arrange(
    items: Vec<Value>,
    order: &Positions,
    live: &Positions,
    key: Option<&str>,
) -> Result<Vec<Value>, StrategicError> {
    let mut named = Vec::new();
    let mut others = Vec::new();
    for item in items {
        let id = identity(&item, key)?;
        let at_live = live.get(id).copied();
        match order.get(id).copied() {
            Some(at) => named.push((at, at_live, item)),
            None => others.push((at_live, item)),
        }
    }

    named.sort_by_key(|(at, ..)| *at);
    others.sort_by_key(|(at, _)| at.unwrap_or(usize::MAX));

    let mut arranged = Vec::with_capacity(named.len() + others.len());
    let mut others = others.into_iter().peekable();
    for (_, at_live, item) in named {
        // An unnamed item comes first only if it preceded this one in the live list.
        while let Some((_, other)) =
            others.next_if(|(other, _)| at_live.is_some_and(|at| other.is_some_and(|o| o < at)))
        {
            arranged.push(other);
        }
        arranged.push(item);
    }

    arranged.extend(others.map(|(_, item)| item));
    Ok(arranged)
}

/// Returns what identifies a list item: its merge key, or the item itself.
fn identity<'a>(item: &'a Value, key: Option<&str>) -> Result<&'a Value, StrategicError> {
    bounds::count_read();
    let Some(key) = key else { return Ok(item) };
    let Some(map) = item.as_object() else { return Ok(item) };
    map.get(key)
        .ok_or_else(|| StrategicError::Other(format!("map: {} does not contain declared merge key: {key}", print(map))))
}

/// Removes nulls and directives from a patch value that has no counterpart in the object.
///
/// Returns `None` if the value is itself a `$patch` directive.
fn cleaned(value: Value) -> Option<Value> {
    match value {
        Value::Object(map) if map.contains_key(PATCH) => None,
        Value::Object(map) => {
            let non_null = map.into_iter().filter(|(_, value)| !value.is_null());
            Some(Value::Object(non_null.filter_map(|(key, value)| Some((key, cleaned(value)?))).collect()))
        }
        Value::Array(items) => Some(Value::Array(items.into_iter().filter_map(cleaned).collect())),
        other => Some(other),
    }
}

/// Formats a map as Go does.
fn print(map: &Object) -> String {
    let entries: Vec<String> = map.iter().map(|(key, value)| format!("{key}:{}", print_value(value))).collect();
    format!("map[{}]", entries.join(" "))
}

fn print_list(items: &[Value]) -> String {
    let items: Vec<String> = items.iter().map(print_value).collect();
    format!("[{}]", items.join(" "))
}

fn print_value(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => print_list(items),
        Value::Object(map) => print(map),
        plain => plain.to_string(),
    }
}

#[cfg(test)]
mod tests;
