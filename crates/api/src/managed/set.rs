//! Sets of field paths, serialized as FieldsV1 in `metadata.managedFields[].fieldsV1`.
//!
//! A [`Set`] is a tree keyed by FieldsV1 path elements: `f:name` for a field or map entry, `k:{"name":"a"}` for a list
//! item by keys, `v:"a"` by value, and `i:0` by index. See
//! <https://kubernetes.io/docs/reference/using-api/server-side-apply/#managed-fields>.

use api_json::{Map, Value};

use super::Scope;
use crate::kinds::writable::EACH_ITEM;
use crate::memo::Fact;

/// Maximum depth of parsed FieldsV1. No type nests this deep.
const DEPTH_MAX: usize = 100;

/// The key that marks a path as a member when there are also members below it.
const SELF: &str = ".";

/// A set of field paths. It is held as canonical FieldsV1, so an object's revisions share the paths that stay the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set(Map);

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
        Self(Map::new())
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a path. An empty path is ignored.
    pub fn insert<S: AsRef<str>>(&mut self, path: &[S]) {
        let Some((first, rest)) = path.split_first() else { return };
        let mut entry = self.take(first.as_ref());
        entry.member |= rest.is_empty();
        entry.below.insert(rest);
        self.attach(first.as_ref(), entry);
    }

    /// Adds a subtree under an element that is not in the set yet. Unlike [`Self::insert`], it does not copy a path for
    /// each member, which is quadratic under a long key.
    pub(super) fn attach(&mut self, element: &str, entry: Entry) {
        if !entry.is_empty() {
            let Entry { member, below: Self(mut below) } = entry;
            if member && !below.is_empty() {
                below.insert(SELF, Value::Object(Map::new()));
            }
            self.0.insert(element, Value::Object(below));
        }
    }

    /// Removes an element, and returns its subtree.
    fn take(&mut self, element: &str) -> Entry {
        self.0.remove(element).map(Entry::from).unwrap_or_default()
    }

    fn entries(&self) -> impl Iterator<Item = (&str, Entry)> {
        self.0.iter().map(|(element, below)| (element.as_str(), below.clone().into()))
    }

    /// Iterates over the elements of both sets, at the cost of the smaller one.
    fn common<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a String> {
        let (few, many) = if self.0.len() <= other.0.len() { (self, other) } else { (other, self) };
        few.0.keys().filter(|element| many.0.contains_key(element))
    }

    fn entry(&self, element: &str) -> Entry {
        self.0.get(element).cloned().map(Entry::from).unwrap_or_default()
    }

    /// The number of paths in the set.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries().map(|(_, entry)| usize::from(entry.member) + entry.below.len()).sum()
    }

    /// Returns whether this top-level element is itself a member.
    #[must_use]
    pub fn has(&self, element: &str) -> bool {
        self.0.get(element).and_then(Value::as_object).is_some_and(is_member)
    }

    /// Returns the subset below a top-level element, if it is not empty.
    #[must_use]
    pub fn below(&self, element: &str) -> Option<Self> {
        Some(self.entry(element).below).filter(|below| !below.is_empty())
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
            match self.0.get(element) {
                None => _ = self.0.insert(element, theirs.clone()),
                Some(ours) if ours == theirs => {}
                Some(_) => {
                    let mut entry = self.take(element);
                    let theirs = Entry::from(theirs.clone());
                    entry.member |= theirs.member;
                    entry.below.extend(&theirs.below);
                    self.attach(element, entry);
                }
            }
        }
    }

    /// Returns the paths that are not in `other`. Removing a path does not remove the paths below it.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let mut remaining = self.clone();
        for element in self.common(other) {
            let ours = self.entry(element);
            let theirs = other.entry(element);
            let entry = Entry { member: ours.member && !theirs.member, below: ours.below.difference(&theirs.below) };
            if entry.member != ours.member || !entry.below.0.is_same(&ours.below.0) {
                remaining.0.remove(element);
                remaining.attach(element, entry);
            }
        }

        remaining
    }

    /// Returns the intersection of two sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let mut both = Self::new();
        for element in self.common(other) {
            let ours = self.entry(element);
            let theirs = other.entry(element);
            let below = ours.below.intersection(&theirs.below);
            both.attach(element, Entry { member: ours.member && theirs.member, below });
        }

        both
    }

    /// Removes the paths that are outside the scope.
    #[must_use]
    pub fn within(self, scope: Scope) -> Self {
        match scope {
            Scope::Except(fields) => self.without_fields(fields),
            Scope::Only(writable) => self.along(&writable.pointers().collect::<Vec<_>>()),
        }
    }

    /// Returns the paths that lead to one of the JSON pointers, or through it.
    fn along(&self, pointers: &[&str]) -> Self {
        let mut selected = Self::new();
        for (element, below) in &self.0 {
            let segment = element.strip_prefix("f:").unwrap_or(EACH_ITEM);
            let remainders = pointers.iter().filter_map(|pointer| pointer.strip_prefix('/')?.strip_prefix(segment));
            let remainders: Vec<&str> = remainders.filter(|rest| rest.is_empty() || rest.starts_with('/')).collect();

            if remainders.contains(&"") {
                selected.0.insert(element, below.clone());
            } else if !remainders.is_empty() {
                let entry = Entry::from(below.clone());
                selected.attach(element, Entry { member: entry.member, below: entry.below.along(&remainders) });
            }
        }

        selected
    }

    /// Removes these top-level fields and everything below them.
    fn without_fields(mut self, fields: &[&str]) -> Self {
        let ignored = |element: &str| element.strip_prefix("f:").is_some_and(|field| fields.contains(&field));
        if self.0.keys().any(|element| ignored(element)) {
            self.0.retain(|element, _| !ignored(element));
        }
        self
    }

    /// Returns a copy in which each ancestor of a member is also a member if `rule` accepts its path.
    #[must_use]
    pub(crate) fn map_members(&self, rule: &dyn Fn(&[&str]) -> bool) -> Self {
        self.map_below(&[], rule)
    }

    /// Returns a copy in which each path for which `rule` holds is also a member. `parents` is the path to this set.
    fn map_below(&self, parents: &[&str], rule: &dyn Fn(&[&str]) -> bool) -> Self {
        let mut mapped = Self::new();
        let mut path = parents.to_vec();
        for (element, entry) in self.entries() {
            path.push(element);
            let member = entry.member || rule(&path);
            let below = if entry.below.is_empty() { entry.below } else { entry.below.map_below(&path, rule) };
            path.pop();
            mapped.attach(element, Entry { member, below });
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

    /// Appends the formatted members to `paths`, those of this level first, until it has `limit` of them.
    fn collect_paths(&self, prefix: &str, limit: usize, paths: &mut Vec<String>) {
        let path = |element: &str| format!("{prefix}{}", crate::bounds::abbreviate(&format_element(element)));
        let members = self.0.keys().filter(|element| self.has(element)).take(limit - paths.len());
        paths.extend(members.map(|element| path(element)));

        for (element, entry) in self.entries() {
            if paths.len() < limit && !entry.below.is_empty() {
                entry.below.collect_paths(&path(element), limit, paths);
            }
        }
    }

    /// Serializes the set as FieldsV1.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let mut fields = self.0.clone();
        if !Fact::FieldSet.holds(&fields) {
            // The set is new. The objects of one kind and manager mostly have equal sets.
            fields.values_mut().filter_map(Value::as_object_mut).for_each(Map::intern);
            Fact::FieldSet.record(&fields);
        }

        Value::Object(fields)
    }

    /// Parses FieldsV1. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_json(fields: &Value) -> Option<Self> {
        let fields = fields.as_object()?;
        if Fact::FieldSet.holds(fields) {
            return Some(Self(fields.clone()));
        }

        let set = Self::read(fields, DEPTH_MAX)?;
        // If the input was already canonical, keep its storage, which earlier revisions share, and skip the parse next
        // time.
        if set.0 != *fields {
            return Some(set);
        }

        Fact::FieldSet.record(fields);
        Some(Self(fields.clone()))
    }

    /// Parses FieldsV1 and normalizes its path elements. Returns `None` if it is malformed or deeper than `depth`.
    fn read(fields: &Map, depth: usize) -> Option<Self> {
        let mut set = Self::new();
        for (element, below) in fields.iter().filter(|(element, _)| *element != SELF) {
            let below = below.as_object()?;
            let entry = Entry { member: is_member(below), below: Self::read(below, depth.checked_sub(1)?)? };
            set.attach(&normalize(element)?, entry);
        }

        Some(set)
    }
}

fn is_member(below: &Map) -> bool {
    below.is_empty() || below.contains_key(SELF)
}

impl Entry {
    pub(super) fn is_empty(&self) -> bool {
        !self.member && self.below.is_empty()
    }
}

impl From<Value> for Entry {
    fn from(below: Value) -> Self {
        let Value::Object(mut below) = below else { return Self::default() };
        let member = is_member(&below);
        below.remove(SELF);
        Self { member, below: Set(below) }
    }
}

/// Normalizes a path element so that equal elements have equal bytes. Returns `None` if it is invalid.
fn normalize(element: &str) -> Option<String> {
    let (kind, rest) = element.split_once(':')?;
    match kind {
        "f" => Some(element.to_owned()),
        "k" => Some(format!("k:{}", serde_json::from_str::<Map>(rest).ok().map(Value::Object)?)),
        "v" => Some(format!("v:{}", serde_json::from_str::<Value>(rest).ok()?)),
        "i" => rest.parse::<usize>().ok().map(|index| format!("i:{index}")),
        _ => None,
    }
}

/// Formats a path element for messages.
fn format_element(element: &str) -> String {
    let (kind, rest) = element.split_once(':').unwrap_or(("f", element));
    let keys = || serde_json::from_str::<Map>(rest).unwrap_or_default();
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
