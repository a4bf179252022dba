//! Parses JSON and detects duplicate fields in one pass. As in Go, the last duplicate wins.

use std::{cell::RefCell, collections::BTreeSet, fmt};

use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

use super::{COMPLAINTS_MAX, DecodeError};
use crate::{
    bounds::{DEPTH_MAX, shown},
    gotext::quote,
};

/// Maximum bytes of field paths that one pass builds for warnings. Many fields can share one long path.
const PATH_BYTES_MAX: usize = 8 << 20;

/// Parses JSON. Also returns a `duplicate field "x"` warning for each repeated field.
///
/// # Errors
/// Fails on invalid JSON, trailing data or excessive nesting.
pub fn parse(bytes: &[u8]) -> Result<(Value, Vec<String>), DecodeError> {
    read(bytes, Notes::default()).map(|(value, notes)| (value, notes.complaints))
}

fn read(bytes: &[u8], notes: Notes) -> Result<(Value, Notes), DecodeError> {
    let notes = RefCell::new(notes);
    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let value = Seed { notes: &notes }.deserialize(&mut reader).map_err(|error| syntax(&error))?;
    reader.end().map_err(|error| syntax(&error))?;
    Ok((value, notes.into_inner()))
}

/// Merges the warnings of [`parse`] and [`super::conform`] into input order. This takes a second pass only if there are
/// several. Nothing inside an unknown field is reported.
#[must_use]
pub fn in_order(bytes: &[u8], duplicate: Vec<String>, unknown: Vec<String>) -> Vec<String> {
    let all = duplicate.len() + unknown.len();
    if all > 1 {
        let notes = Notes { unknown: unknown.iter().cloned().collect(), ..Notes::default() };
        if let Ok((_, notes)) = read(bytes, notes)
            && notes.path_bytes <= PATH_BYTES_MAX
        {
            return notes.complaints;
        }
    }
    duplicate.into_iter().chain(unknown).collect()
}

fn syntax(error: &serde_json::Error) -> DecodeError {
    let text = error.to_string();
    let deep = text.contains("recursion limit") || text.contains(TOO_DEEP);
    DecodeError::Syntax(if deep { TOO_DEEP.to_owned() } else { format!("error decoding JSON: {text}") })
}

const TOO_DEEP: &str = "exceeded max depth";

/// Formats a warning such as `unknown field "spec.containers[0].foo"`.
pub(crate) fn unknown(path: &[String]) -> String {
    format!("unknown field {}", quote(&spell(path)))
}

fn spell(path: &[String]) -> String {
    let mut spelt = String::new();
    for step in path {
        if !spelt.is_empty() && !step.starts_with('[') {
            spelt.push('.');
        }
        spelt.push_str(&shown(step));
    }
    spelt
}

#[derive(Default)]
struct Notes {
    path: Vec<String>,
    complaints: Vec<String>,
    /// The unknown-field warnings whose positions are to be found.
    unknown: BTreeSet<String>,
    /// The depth of the enclosing unknown field, if any.
    within: Option<usize>,
    /// Counts towards [`PATH_BYTES_MAX`].
    path_bytes: usize,
}

impl Notes {
    /// Records the field at the current path. `again` means that it is a duplicate.
    fn field(&mut self, again: bool) {
        if self.within.is_some() || (!again && self.unknown.is_empty()) || self.path_bytes > PATH_BYTES_MAX {
            return;
        }
        let complaint = unknown(&self.path);
        self.path_bytes += complaint.len();
        let unknown = Some(complaint).filter(|complaint| self.unknown.contains(complaint));
        if unknown.is_some() {
            self.within = Some(self.path.len());
        }
        let duplicate = || again.then(|| format!("duplicate field {}", quote(&spell(&self.path))));
        let complaint = unknown.or_else(duplicate).filter(|complaint| !self.complaints.contains(complaint));
        if self.complaints.len() < COMPLAINTS_MAX {
            self.complaints.extend(complaint);
        }
    }
}

#[derive(Clone, Copy)]
struct Seed<'n> {
    notes: &'n RefCell<Notes>,
}

impl Seed<'_> {
    fn enter(self, step: String) -> bool {
        let path = &mut self.notes.borrow_mut().path;
        path.push(step);
        path.len() <= DEPTH_MAX
    }

    fn leave(self) {
        let notes = &mut *self.notes.borrow_mut();
        notes.within = notes.within.filter(|steps| *steps != notes.path.len());
        notes.path.pop();
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Number::from_f64(value).map_or(Value::Null, Value::Number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        loop {
            if !self.enter(format!("[{}]", list.len())) {
                return Err(A::Error::custom(TOO_DEEP));
            }
            let item = items.next_element_seed(self)?;
            self.leave();
            match item {
                Some(item) => list.push(item),
                None => return Ok(Value::Array(list)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            if !self.enter(key.clone()) {
                return Err(A::Error::custom(TOO_DEEP));
            }
            self.notes.borrow_mut().field(map.contains_key(&key));
            map.insert(key, entries.next_value_seed(self)?);
            self.leave();
        }
        Ok(Value::Object(map))
    }
}
