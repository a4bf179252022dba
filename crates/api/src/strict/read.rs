//! Parses JSON and detects duplicate fields in one pass. As in Go, the last duplicate wins.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;

use api_json::{Map, Number, Value};
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};

use super::{DecodeError, FIELD_WARNINGS_MAX};
use crate::bounds::{DEPTH_MAX, abbreviate, depth};
use crate::gotext::quote;

/// Maximum bytes of field paths that one pass builds for warnings. Many fields can share one long path.
const PATH_BYTES_MAX: usize = 8 << 20;

/// Parses JSON. Also returns a `duplicate field "x"` warning for each repeated field.
///
/// # Errors
/// Fails on invalid JSON, trailing data or excessive nesting.
pub fn parse(bytes: &[u8]) -> Result<(Value, Vec<String>), DecodeError> {
    // Most input is clean, and needs no paths for messages.
    if let Some(value) = api_json::parse_unique(bytes).filter(|value| depth(value) < DEPTH_MAX) {
        return Ok((value, Vec::new()));
    }
    read(bytes, ParseState::default()).map(|(value, state)| (value, state.warnings))
}

fn read(bytes: &[u8], state: ParseState) -> Result<(Value, ParseState), DecodeError> {
    let state = RefCell::new(state);
    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let value = Seed { state: &state }.deserialize(&mut reader).map_err(|error| syntax(&error))?;
    reader.end().map_err(|error| syntax(&error))?;
    Ok((value, state.into_inner()))
}

/// Merges the warnings of [`parse`] and [`super::conform`] into input order. This takes a second pass only if there are
/// several. Nothing inside an unknown field is reported.
#[must_use]
pub fn in_order(bytes: &[u8], duplicate: Vec<String>, unknown: Vec<String>) -> Vec<String> {
    let all = duplicate.len() + unknown.len();
    if all > 1 {
        let state = ParseState { unknown: unknown.iter().cloned().collect(), ..ParseState::default() };
        if let Ok((_, state)) = read(bytes, state)
            && state.path_bytes <= PATH_BYTES_MAX
        {
            return state.warnings;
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
    format!("unknown field {}", quote(&format_path(path)))
}

fn format_path(path: &[String]) -> String {
    let mut formatted = String::new();
    for step in path {
        if !formatted.is_empty() && !step.starts_with('[') {
            formatted.push('.');
        }
        formatted.push_str(&abbreviate(step));
    }
    formatted
}

#[derive(Default)]
struct ParseState {
    path: Vec<String>,
    warnings: Vec<String>,
    /// The unknown-field warnings whose positions are to be found.
    unknown: BTreeSet<String>,
    /// The depth of the enclosing unknown field, if any.
    within: Option<usize>,
    /// Counts towards [`PATH_BYTES_MAX`].
    path_bytes: usize,
}

impl ParseState {
    /// Records a warning if the field at the current path is unknown or a duplicate. Nothing inside an unknown field is
    /// reported.
    fn field(&mut self, is_duplicate: bool) {
        if self.within.is_some() || (!is_duplicate && self.unknown.is_empty()) || self.path_bytes > PATH_BYTES_MAX {
            return;
        }

        let warning = unknown(&self.path);
        self.path_bytes += warning.len();

        let unknown = Some(warning).filter(|warning| self.unknown.contains(warning));
        if unknown.is_some() {
            self.within = Some(self.path.len());
        }

        let duplicate = || is_duplicate.then(|| format!("duplicate field {}", quote(&format_path(&self.path))));
        let warning = unknown.or_else(duplicate).filter(|warning| !self.warnings.contains(warning));
        if self.warnings.len() < FIELD_WARNINGS_MAX {
            self.warnings.extend(warning);
        }
    }
}

#[derive(Clone, Copy)]
struct Seed<'n> {
    state: &'n RefCell<ParseState>,
}

impl Seed<'_> {
    fn enter(self, step: String) -> bool {
        let path = &mut self.state.borrow_mut().path;
        path.push(step);
        path.len() <= DEPTH_MAX
    }

    fn leave(self) {
        let state = &mut *self.state.borrow_mut();
        state.within = state.within.filter(|steps| *steps != state.path.len());
        state.path.pop();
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

            self.state.borrow_mut().field(map.contains_key(&key));
            map.insert(key, entries.next_value_seed(self)?);
            self.leave();
        }
        Ok(Value::Object(map))
    }
}
