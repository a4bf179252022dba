//! Iterators over an object's fields, in the order of their names.

use std::collections::btree_map;
use std::sync::Arc;
use std::{slice, vec};

use super::{Fields, Map, Shared};
use crate::Value;
use crate::key::Key;

/// An iterator over either layout of an object.
#[derive(Clone)]
enum Either<V, T> {
    Vector(V),
    Tree(T),
}

/// Borrows the fields.
#[derive(Clone)]
pub struct Iter<'a>(Either<slice::Iter<'a, (Key, Value)>, btree_map::Iter<'a, Key, Value>>);

/// Borrows the fields for a change.
pub struct IterMut<'a>(Either<slice::IterMut<'a, (Key, Value)>, btree_map::IterMut<'a, Key, Value>>);

/// Owns the fields.
pub struct IntoIter(Either<vec::IntoIter<(Key, Value)>, btree_map::IntoIter<Key, Value>>);

impl Map {
    /// Iterates over the fields.
    #[must_use]
    #[inline]
    pub fn iter(&self) -> Iter<'_> {
        Iter(match self.fields() {
            None => Either::Vector([].iter()),
            Some(Fields::Vector(fields)) => Either::Vector(fields.iter()),
            Some(Fields::Tree(fields)) => Either::Tree(fields.iter()),
        })
    }

    /// Iterates over the fields for a change.
    pub fn iter_mut(&mut self) -> IterMut<'_> {
        IterMut(match self.0.as_mut().map(Shared::fields_mut) {
            None => Either::Vector([].iter_mut()),
            Some(Fields::Vector(fields)) => Either::Vector(fields.iter_mut()),
            Some(Fields::Tree(fields)) => Either::Tree(fields.iter_mut()),
        })
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a String, &'a Value);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Either::Vector(fields) => fields.next().map(|(key, value)| (key.as_string(), value)),
            Either::Tree(fields) => fields.next().map(|(key, value)| (key.as_string(), value)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.0 {
            Either::Vector(fields) => fields.size_hint(),
            Either::Tree(fields) => fields.size_hint(),
        }
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Either::Vector(fields) => fields.next_back().map(|(key, value)| (key.as_string(), value)),
            Either::Tree(fields) => fields.next_back().map(|(key, value)| (key.as_string(), value)),
        }
    }
}

impl ExactSizeIterator for Iter<'_> {}

impl<'a> Iterator for IterMut<'a> {
    type Item = (&'a String, &'a mut Value);

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Either::Vector(fields) => fields.next().map(|(key, value)| (Key::as_string(key), value)),
            Either::Tree(fields) => fields.next().map(|(key, value)| (key.as_string(), value)),
        }
    }
}

impl Iterator for IntoIter {
    type Item = (String, Value);

    fn next(&mut self) -> Option<Self::Item> {
        let (key, value) = match &mut self.0 {
            Either::Vector(fields) => fields.next()?,
            Either::Tree(fields) => fields.next()?,
        };
        Some((key.into_string(), value))
    }
}

impl<'a> IntoIterator for &'a Map {
    type Item = (&'a String, &'a Value);
    type IntoIter = Iter<'a>;

    #[inline]
    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a mut Map {
    type Item = (&'a String, &'a mut Value);
    type IntoIter = IterMut<'a>;

    fn into_iter(self) -> IterMut<'a> {
        self.iter_mut()
    }
}

impl IntoIterator for Map {
    type Item = (String, Value);
    type IntoIter = IntoIter;

    fn into_iter(self) -> IntoIter {
        IntoIter(match self.0.map(|shared| Arc::unwrap_or_clone(shared).fields) {
            None => Either::Vector(Vec::new().into_iter()),
            Some(Fields::Vector(fields)) => Either::Vector(fields.into_iter()),
            Some(Fields::Tree(fields)) => Either::Tree(fields.into_iter()),
        })
    }
}
