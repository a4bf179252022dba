//! Computes the field set of a value, compares two values, and removes a field set from a value. The parser bounds the
//! recursion depth.
//!
//! See <https://kubernetes.io/docs/reference/using-api/server-side-apply/#merge-strategy>.

use std::collections::BTreeMap;

use api_json::{Map, Value};

use super::set::Entry;
use super::{Scope, Set};
use crate::schema::{Cursor, Structure};

/// The fields affected by a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Fields present only in the new value.
    pub added: Set,
    /// Fields present in both, with different values.
    pub modified: Set,
    /// Fields present only in the old value.
    pub removed: Set,
}

impl Changes {
    /// Removes the fields that are outside the scope.
    #[must_use]
    pub fn within(self, scope: Scope) -> Self {
        Self {
            added: self.added.within(scope),
            modified: self.modified.within(scope),
            removed: self.removed.within(scope),
        }
    }
}

/// Returns the set of fields that a configuration specifies.
#[must_use]
pub fn fields_of(value: &Value, node: Cursor<'_>) -> Set {
    collect(value, node).below
}

/// Returns the fields that a value sets. A scalar or atomic value is a member itself, with nothing below it.
fn collect(value: &Value, node: Cursor<'_>) -> Entry {
    crate::bounds::count_read();
    let mut below = Set::new();

    match (node.structure(), value) {
        (Structure::Fields, Value::Object(map)) => {
            for (name, value) in map {
                let mut field = collect(value, node.child(name));
                let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
                // A declared field that has content is only the parent of its members. A map entry is owned itself.
                field.member |= empty || !node.declares(name);
                below.attach(&format!("f:{name}"), field);
            }
        }
        (Structure::Set | Structure::Keyed, Value::Array(items)) => {
            for (element, items) in &group(items, node) {
                let fields = if let [item] = items.as_slice() { fields_of(item, node.item()) } else { Set::new() };
                below.attach(element, Entry { member: true, below: fields });
            }
        }
        _ => return Entry { member: true, below },
    }

    Entry { member: false, below }
}

/// Compares two values field by field. `None` is an absent value.
#[must_use]
pub fn compare(old: Option<&Value>, new: Option<&Value>, node: Cursor<'_>) -> Changes {
    let Delta { added, modified, removed } = compare_at(old, new, node);
    Changes { added: added.below, modified: modified.below, removed: removed.below }
}

/// The [`Changes`] at and below one path.
#[derive(Default)]
struct Delta {
    added: Entry,
    modified: Entry,
    removed: Entry,
}

impl Delta {
    fn attach(&mut self, element: &str, child: Self) {
        self.added.below.attach(element, child.added);
        self.modified.below.attach(element, child.modified);
        self.removed.below.attach(element, child.removed);
    }
}

/// Returns the fields that were added, modified and removed between two versions of a value. `None` is an absent value.
fn compare_at<'a>(old: Option<&'a Value>, new: Option<&'a Value>, node: Cursor<'_>) -> Delta {
    crate::bounds::count_read();
    let mut delta = Delta::default();
    if old == new {
        return delta;
    }

    let both_empty = is_empty(old) && is_empty(new);
    match node.structure() {
        Structure::Fields if !both_empty && is_map_or_unset(old) && is_map_or_unset(new) => {
            let fields = |value: Option<&'a Value>| value.and_then(Value::as_object);
            let before = fields(old);
            let after = fields(new);
            let get = |map: Option<&'a Map>, name: &str| map?.get(name);
            let kept = before.into_iter().flatten().map(|(name, old)| (name, Some(old), get(after, name)));
            let added = after.into_iter().flatten().filter(|(name, _)| get(before, name).is_none());

            let mut element = String::new();
            for (name, old, new) in kept.chain(added.map(|(name, new)| (name, None, Some(new)))) {
                if old != new {
                    // Within an object that exists, an absent field counts as its implicit value.
                    let side = |map: Option<&Map>, value: Option<&'a Value>| {
                        map.and_then(|_| value.or_else(|| node.implicit_value(name)))
                    };
                    element.clear();
                    element.extend(["f:", name]);
                    delta.attach(&element, compare_at(side(before, old), side(after, new), node.child(name)));
                }
            }
        }
        Structure::Set | Structure::Keyed if !both_empty && is_list_or_unset(old) && is_list_or_unset(new) => {
            compare_lists(old, new, node, &mut delta);
        }
        _ => delta.modified.member = old.is_some() && new.is_some(),
    }

    delta.added.member = old.is_none();
    delta.removed.member = new.is_none();
    delta
}

/// Pairs the items of two sets or keyed lists by identity, and adds their differences to `delta`.
fn compare_lists(old: Option<&Value>, new: Option<&Value>, node: Cursor<'_>, delta: &mut Delta) {
    let before = group(items(old), node);
    let after = group(items(new), node);
    let added = after.keys().filter(|element| !before.contains_key(*element));
    for element in before.keys().chain(added) {
        let none = Vec::new();
        let old = before.get(element).unwrap_or(&none);
        let new = after.get(element).unwrap_or(&none);

        let mut item = Delta::default();
        // Items with duplicate keys cannot be paired, so they are compared as one unit.
        if old.len() <= 1 && new.len() <= 1 {
            item = compare_at(old.first().copied(), new.first().copied(), node.item());
        } else if old.is_empty() {
            item.added.member = true;
        } else if new.is_empty() {
            item.removed.member = true;
        } else {
            item.modified.member = old != new;
        }

        delta.attach(element, item);
    }
}

fn items(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn is_map_or_unset(value: Option<&Value>) -> bool {
    value.is_none_or(|value| value.is_object() || value.is_null())
}

fn is_list_or_unset(value: Option<&Value>) -> bool {
    value.is_none_or(|value| value.is_array() || value.is_null())
}

fn is_empty(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::Object(map)) => map.is_empty(),
        Some(Value::Array(items)) => items.is_empty(),
        Some(_) => false,
    }
}

/// Returns the value without these fields. An object or list that this empties is kept.
#[must_use]
pub(crate) fn remove(value: &Value, to_remove: &Set, node: Cursor<'_>) -> Value {
    let keep = |value: &Value, element: &str, node: Cursor<'_>| match (to_remove.has(element), to_remove.below(element))
    {
        (true, _) => None,
        (false, Some(below)) => Some(remove(value, &below, node)),
        (false, None) => Some(value.clone()),
    };

    match (node.structure(), value) {
        (Structure::Fields, Value::Object(map)) => {
            let field = |(name, value): (&String, &Value)| {
                Some((name.clone(), keep(value, &format!("f:{name}"), node.child(name))?))
            };
            Value::Object(map.iter().filter_map(field).collect())
        }
        (Structure::Set | Structure::Keyed, Value::Array(items)) => {
            let item = |(index, item): (usize, &Value)| keep(item, &element(item, index, node), node.item());
            items.iter().enumerate().filter_map(item).collect()
        }
        _ => value.clone(),
    }
}

/// Returns the fields inside each untyped object that `last` owns as a whole and `stated` owns field by field. Earlier
/// releases recorded such objects as a whole, and a field that the manager stops applying must still be removed.
pub(crate) fn untyped_contents(value: &Value, last: &Set, stated: &Set, node: Cursor<'_>) -> Set {
    let mut found = Set::new();
    let mut visit = |value: &Value, element: &str, node: Cursor<'_>| {
        let Some(stated) = stated.below(element) else { return };
        let below = match last.below(element) {
            Some(last) => untyped_contents(value, &last, &stated, node),
            None if last.has(element) && node.is_untyped() => fields_of(value, node),
            None => return,
        };
        found.attach(element, Entry { member: false, below });
    };

    match (node.structure(), value) {
        (Structure::Fields, Value::Object(map)) => {
            map.iter().for_each(|(name, value)| visit(value, &format!("f:{name}"), node.child(name)));
        }
        (Structure::Keyed, Value::Array(items)) => {
            items.iter().enumerate().for_each(|(index, item)| visit(item, &element(item, index, node), node.item()));
        }
        _ => {}
    }

    found
}

/// Groups list items by path element. Duplicates share a group.
pub(crate) fn group<'v>(items: &'v [Value], node: Cursor<'_>) -> BTreeMap<String, Vec<&'v Value>> {
    let mut groups: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        groups.entry(element(item, index, node)).or_default().push(item);
    }
    groups
}

/// Returns the path element of a list item. An item that has none of its keys is identified by its index.
pub(crate) fn element(item: &Value, index: usize, node: Cursor<'_>) -> String {
    match node.structure() {
        Structure::Set => format!("v:{item}"),
        Structure::Keyed => {
            let key = |name: &str| {
                item.get(name).filter(|value| !value.is_null()).cloned().or_else(|| node.key_default(name))
            };
            let keys: Map = node.keys().into_iter().filter_map(|name| Some((name.to_owned(), key(name)?))).collect();
            if keys.is_empty() { format!("i:{index}") } else { format!("k:{}", Value::Object(keys)) }
        }
        _ => format!("i:{index}"),
    }
}
