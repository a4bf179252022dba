//! Sets of field paths, serialized as FieldsV1 in `metadata.managedFields[].fieldsV1`.
//!
//! A [`Set`] is a tree keyed by FieldsV1 path elements: `f:name` for a field or map entry, `k:{"name":"a"}` for a list
//! item by keys, `v:"a"` by value, and `i:0` by index. See
//! <https://kubernetes.io/docs/reference/using-api/server-side-apply/#managed-fields>.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// Maximum depth of parsed FieldsV1. No type nests this deep.
const DEPTH_MAX: usize = 100;

/// A set of field paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(BTreeMap<String, Entry>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    /// Whether the path that ends here is in the set.
    pub(super) member: bool,
    pub(super) below: Set,
}

impl Set {
    /// Creates an empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a path. An empty path is ignored.
    pub fn insert<S: AsRef<str>>(&mut self, path: &[S]) {
        let Some((first, rest)) = path.split_first() else { return };
        let entry = self.0.entry(first.as_ref().to_owned()).or_default();
        if rest.is_empty() {
            entry.member = true;
        } else {
            entry.below.insert(rest);
        }
    }

    /// Adds a subtree under an element that is not in the set yet. Unlike [`Self::insert`], it does not copy a path for
    /// each member, which is quadratic under a long key.
    pub(super) fn attach(&mut self, element: &str, entry: Entry) {
        self.0.extend(Entry::non_empty(element, entry.member, entry.below));
    }

    /// The number of paths in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.values().map(|entry| usize::from(entry.member) + entry.below.len()).sum()
    }

    /// Returns whether this top-level element is itself a member.
    #[must_use]
    pub fn has(&self, element: &str) -> bool {
        self.0.get(element).is_some_and(|entry| entry.member)
    }

    /// Returns the subset below a top-level element, if it is not empty.
    #[must_use]
    pub fn below(&self, element: &str) -> Option<&Self> {
        self.0.get(element).map(|entry| &entry.below).filter(|below| !below.is_empty())
    }

    /// Returns the top-level elements that are members or have members below them.
    pub fn elements(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns the union of two sets.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut all = self.clone();
        all.extend(other);
        all
    }

    /// Adds all paths of another set.
    pub(crate) fn extend(&mut self, other: &Self) {
        for (element, theirs) in &other.0 {
            crate::bounds::count_read();
            let entry = self.0.entry(element.clone()).or_default();
            entry.member |= theirs.member;
            entry.below.extend(&theirs.below);
        }
    }

    /// Returns the paths that are not in `other`. Removing a path does not remove the paths below it.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let left = self.0.iter().filter_map(|(element, entry)| {
            let Some(theirs) = other.0.get(element) else { return Some((element.clone(), entry.clone())) };
            let member = entry.member && !theirs.member;
            Entry::non_empty(element, member, entry.below.difference(&theirs.below))
        });
        Self(left.collect())
    }

    /// Returns the intersection of two sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let both = self.0.iter().filter_map(|(element, entry)| {
            let theirs = other.0.get(element)?;
            Entry::non_empty(element, entry.member && theirs.member, entry.below.intersection(&theirs.below))
        });
        Self(both.collect())
    }

    /// Removes these top-level fields and everything below them.
    #[must_use]
    pub fn without_fields(mut self, fields: &[&str]) -> Self {
        let ignored = |element: &str| element.strip_prefix("f:").is_some_and(|field| fields.contains(&field));
        self.0.retain(|element, _| !ignored(element));
        self
    }

    /// Returns a copy in which each ancestor of a member is also a member if `rule` accepts its path.
    #[must_use]
    pub(crate) fn map_members(&self, rule: &dyn Fn(&[&str]) -> bool) -> Self {
        self.map_below(&mut Vec::new(), rule)
    }

    fn map_below<'s>(&'s self, path: &mut Vec<&'s str>, rule: &dyn Fn(&[&str]) -> bool) -> Self {
        let mut mapped = Self::new();
        for (element, entry) in &self.0 {
            path.push(element);
            let member = entry.member || rule(path);
            let below = entry.below.map_below(path, rule);
            path.pop();
            mapped.0.insert(element.clone(), Entry { member, below });
        }
        mapped
    }

    /// Returns all paths in order, formatted for messages: `.spec.containers[name="a"].image`.
    #[must_use]
    pub fn paths(&self) -> Vec<String> {
        self.first_paths(usize::MAX)
    }

    /// The first `limit` of [`Self::paths`].
    pub(crate) fn first_paths(&self, limit: usize) -> Vec<String> {
        let mut paths = Vec::new();
        self.collect_paths("", limit, &mut paths);
        paths
    }

    fn collect_paths(&self, prefix: &str, limit: usize, paths: &mut Vec<String>) {
        let path = |element: &str| format!("{prefix}{}", crate::bounds::abbreviate(&format_element(element)));
        let members = self.0.iter().filter(|(_, entry)| entry.member).take(limit - paths.len());
        paths.extend(members.map(|(element, _)| path(element)));
        for (element, entry) in &self.0 {
            if paths.len() < limit && !entry.below.is_empty() {
                entry.below.collect_paths(&path(element), limit, paths);
            }
        }
    }

    /// Serializes the set as FieldsV1.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let entries = self.0.iter().map(|(element, entry)| {
            let mut below = entry.below.to_json();
            if let Some(map) = below.as_object_mut().filter(|map| entry.member && !map.is_empty()) {
                map.insert(".".to_owned(), Value::Object(Map::new()));
            }
            (element.clone(), below)
        });
        Value::Object(entries.collect())
    }

    /// Parses FieldsV1. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_json(fields: &Value) -> Option<Self> {
        Self::read(fields, DEPTH_MAX)
    }

    fn read(fields: &Value, depth: usize) -> Option<Self> {
        let mut set = Self::new();
        for (element, below) in fields.as_object()?.iter().filter(|(element, _)| *element != ".") {
            let map = below.as_object()?;
            let member = map.is_empty() || map.contains_key(".");
            let below = Self::read(below, depth.checked_sub(1)?)?;
            set.0.insert(normalize(element)?, Entry { member, below });
        }
        Some(set)
    }
}

impl Entry {
    fn non_empty(element: &str, member: bool, below: Set) -> Option<(String, Self)> {
        (member || !below.is_empty()).then(|| (element.to_owned(), Self { member, below }))
    }
}

/// Normalizes a path element so that equal elements have equal bytes. Returns `None` if it is invalid.
fn normalize(element: &str) -> Option<String> {
    let (kind, rest) = element.split_once(':')?;
    match kind {
        "f" => Some(element.to_owned()),
        "k" => Some(format!("k:{}", serde_json::from_str::<Map<String, Value>>(rest).ok().map(Value::Object)?)),
        "v" => Some(format!("v:{}", serde_json::from_str::<Value>(rest).ok()?)),
        "i" => rest.parse::<usize>().ok().map(|index| format!("i:{index}")),
        _ => None,
    }
}

/// Formats a path element for messages.
fn format_element(element: &str) -> String {
    let (kind, rest) = element.split_once(':').unwrap_or(("f", element));
    let keys = || serde_json::from_str::<Map<String, Value>>(rest).unwrap_or_default();
    match kind {
        "k" => {
            let keys: Vec<String> = keys().iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("[{}]", keys.join(","))
        }
        "v" => format!("[={rest}]"),
        "i" => format!("[{rest}]"),
        _ => format!(".{rest}"),
    }
}
