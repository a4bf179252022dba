//! A JSON object with sorted keys, which is copied on write.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::{fmt, mem, ops};

use crate::Value;
use crate::key::{Key, compare, fingerprint};

mod intern;
mod iter;

pub use iter::{IntoIter, Iter, IterMut};

/// The most fields that are stored in a vector. Inserting into a longer one would make building it quadratic.
const VECTOR_MAX: usize = 64;

/// A JSON object. Clones share their fields until one of them changes.
#[derive(Clone, Default)]
pub struct Map(Option<Arc<Shared>>);

/// The number of notes that an object can hold. See [`Map::note`].
pub const NOTES: usize = 4;

struct Shared {
    fields: Fields,
    notes: [AtomicU16; NOTES],
}

impl Shared {
    fn new(fields: Fields) -> Self {
        Self { fields, notes: Default::default() }
    }

    /// Returns the fields for a change, after copying them if they are shared. Every change goes through here.
    fn fields_mut(this: &mut Arc<Self>) -> &mut Fields {
        let own = Arc::make_mut(this);
        own.notes = Default::default();
        &mut own.fields
    }
}

impl Clone for Shared {
    fn clone(&self) -> Self {
        Self::new(self.fields.clone())
    }
}

#[derive(Clone)]
enum Fields {
    /// Sorted by key.
    Vector(Vec<(Key, Value)>),
    Tree(BTreeMap<Key, Value>),
}

fn search(fields: &[(Key, Value)], key: &str) -> Result<usize, usize> {
    fields.binary_search_by(|(name, _)| compare(name.as_str(), key))
}

#[inline]
fn position(fields: &[(Key, Value)], key: &str) -> Option<usize> {
    let fingerprint = fingerprint(key);
    fields.iter().position(|(name, _)| name.is(key, fingerprint))
}

impl Map {
    /// Creates an empty object, without allocating.
    #[must_use]
    pub const fn new() -> Self {
        Self(None)
    }

    /// Creates an object from fields in any order. The last of several equal keys wins.
    pub(crate) fn from_fields(mut fields: Vec<(Key, Value)>) -> Self {
        if fields.is_empty() {
            return Self::new();
        }

        if !fields.is_sorted_by(|a, b| a.0 < b.0) {
            // The sort is stable and `dedup_by` keeps the first of a run, so reversing makes the last one win.
            fields.reverse();
            fields.sort_by(|a, b| a.0.cmp(&b.0));
            fields.dedup_by(|later, first| later.0 == first.0);
        }

        let is_short = fields.len() <= VECTOR_MAX;
        let fields = if is_short { Fields::Vector(fields) } else { Fields::Tree(fields.into_iter().collect()) };
        Self(Some(Arc::new(Shared::new(fields))))
    }

    #[inline]
    fn fields(&self) -> Option<&Fields> {
        self.0.as_deref().map(|shared| &shared.fields)
    }

    /// Returns a number that was stored with [`Self::set_note`], or 0 if the object may have changed since.
    ///
    /// Notes cache results that depend only on the object's contents. Clones share them, and they are not part of the
    /// value.
    ///
    /// # Panics
    /// If `slot` is not below [`NOTES`].
    #[must_use]
    #[inline]
    pub fn note(&self, slot: usize) -> u16 {
        self.0.as_ref().map_or(0, |shared| shared.notes[slot].load(Ordering::Relaxed))
    }

    /// Stores a note. An empty object may forget it.
    ///
    /// # Panics
    /// If `slot` is not below [`NOTES`].
    #[inline]
    pub fn set_note(&self, slot: usize, note: u16) {
        if let Some(shared) = &self.0 {
            shared.notes[slot].store(note, Ordering::Relaxed);
        }
    }

    /// Returns whether both are the same copy. They are then equal, but equal objects need not be the same copy.
    #[must_use]
    #[inline]
    pub fn is_same(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }

    /// Returns the number of fields.
    #[must_use]
    pub fn len(&self) -> usize {
        match self.fields() {
            None => 0,
            Some(Fields::Vector(fields)) => fields.len(),
            Some(Fields::Tree(fields)) => fields.len(),
        }
    }

    /// Returns whether there are no fields.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a field's value.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Returns a field's name and value.
    #[must_use]
    pub fn get_key_value(&self, key: &str) -> Option<(&String, &Value)> {
        let (key, value) = match self.fields()? {
            Fields::Vector(fields) => position(fields, key).map(|at| (&fields[at].0, &fields[at].1))?,
            Fields::Tree(fields) => fields.get_key_value(key)?,
        };
        Some((key.as_string(), value))
    }

    /// Returns whether the field exists.
    #[must_use]
    pub fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    fn fields_mut(&mut self) -> &mut Fields {
        Shared::fields_mut(self.0.get_or_insert_with(|| Arc::new(Shared::new(Fields::Vector(Vec::new())))))
    }

    /// Returns a field's value for a change. A shared object stays shared if the field is absent.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Value> {
        self.get(key)?;
        match self.fields_mut() {
            Fields::Vector(fields) => position(fields, key).map(|at| &mut fields[at].1),
            Fields::Tree(fields) => fields.get_mut(key),
        }
    }

    /// Sets a field, and returns its previous value.
    pub fn insert(&mut self, key: impl AsRef<str>, value: Value) -> Option<Value> {
        self.set(key.as_ref(), value)
    }

    /// Sets a field and returns its previous value. A vector that is full becomes a tree.
    fn set(&mut self, key: &str, value: Value) -> Option<Value> {
        let storage = self.fields_mut();
        match storage {
            Fields::Tree(fields) => return fields.insert(Key::new(key), value),
            Fields::Vector(fields) => match search(fields, key) {
                Ok(at) => return Some(mem::replace(&mut fields[at].1, value)),
                Err(at) if fields.len() < VECTOR_MAX => fields.insert(at, (Key::new(key), value)),
                Err(_) => {
                    *storage = Fields::Tree(mem::take(fields).into_iter().chain([(Key::new(key), value)]).collect())
                }
            },
        }
        None
    }

    /// Removes a field, and returns its value. A shared object stays shared if the field is absent.
    pub fn remove(&mut self, key: &str) -> Option<Value> {
        self.get(key)?;
        match self.fields_mut() {
            Fields::Vector(fields) => position(fields, key).map(|at| fields.remove(at).1),
            Fields::Tree(fields) => fields.remove(key),
        }
    }

    /// Removes all fields.
    pub fn clear(&mut self) {
        self.0 = None;
    }

    /// Keeps only the fields for which `keep` returns true.
    pub fn retain(&mut self, mut keep: impl FnMut(&String, &mut Value) -> bool) {
        match self.0.as_mut().map(Shared::fields_mut) {
            None => {}
            Some(Fields::Vector(fields)) => fields.retain_mut(|(key, value)| keep(key.as_string(), value)),
            Some(Fields::Tree(fields)) => fields.retain(|key, value| keep(key.as_string(), value)),
        }
    }

    /// Returns a field that may be absent.
    pub fn entry<K: AsRef<str>>(&mut self, key: K) -> Entry<'_, K> {
        Entry { map: self, key }
    }

    /// Iterates over the field names in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &String> + ExactSizeIterator + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the values in the order of their names.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Value> + ExactSizeIterator + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates over the values for a change.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Converts the object into its values.
    pub fn into_values(self) -> impl Iterator<Item = Value> {
        self.into_iter().map(|(_, value)| value)
    }
}

/// A field that may be absent. See [`Map::entry`].
#[derive(Debug)]
pub struct Entry<'a, K> {
    map: &'a mut Map,
    key: K,
}

impl<'a, K: AsRef<str>> Entry<'a, K> {
    /// Returns the field's value, after setting it to `default` if it is absent.
    pub fn or_insert(self, default: Value) -> &'a mut Value {
        self.or_insert_with(|| default)
    }

    /// Returns the field's value, after setting it to the result of `default` if it is absent.
    pub fn or_insert_with(self, default: impl FnOnce() -> Value) -> &'a mut Value {
        let key = self.key.as_ref();
        if !self.map.contains_key(key) {
            self.map.set(key, default());
        }
        &mut self.map[key]
    }
}

impl<K: AsRef<str> + ?Sized> ops::Index<&K> for Map {
    type Output = Value;

    #[track_caller]
    fn index(&self, key: &K) -> &Value {
        self.get(key.as_ref()).expect("the object has no such field")
    }
}

impl<K: AsRef<str> + ?Sized> ops::IndexMut<&K> for Map {
    #[track_caller]
    fn index_mut(&mut self, key: &K) -> &mut Value {
        self.get_mut(key.as_ref()).expect("the object has no such field")
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Self) -> bool {
        match (self.fields(), other.fields()) {
            _ if self.is_same(other) => true,
            (Some(Fields::Vector(ours)), Some(Fields::Vector(theirs))) => ours == theirs,
            _ => self.len() == other.len() && self.iter().eq(other),
        }
    }
}

impl Eq for Map {}

impl Hash for Map {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.len());
        self.iter().for_each(|field| field.hash(state));
    }
}

impl fmt::Debug for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl FromIterator<(String, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(fields: I) -> Self {
        Self::from_fields(fields.into_iter().map(|(key, value)| (Key::new(&key), value)).collect())
    }
}

impl Extend<(String, Value)> for Map {
    fn extend<I: IntoIterator<Item = (String, Value)>>(&mut self, fields: I) {
        for (key, value) in fields {
            self.set(&key, value);
        }
    }
}
