//! Limits on the shape of an object and on the work that one write may cause.

use std::borrow::Cow;

use api_json::Value;

use crate::field::{Errors, Path};
use crate::memo::Size;

/// Deepest nesting of a request body or a stored object. `serde_json` stops at 128 levels, which leaves room for the
/// envelopes of lists, Tables, watch events and reviews.
pub const DEPTH_MAX: usize = 100;

/// Depth at which [`parse_stored`] cuts off JSON that cannot be parsed whole.
const CUT_DEPTH: usize = 120;

/// Most list items that are objects, in one API object. An item of two bytes (`{}`) takes kilobytes once it has defaults
/// and managed fields, so the size limit of a request alone does not bound memory.
pub const LIST_OBJECTS_MAX: usize = 50_000;

/// Steps that one patch may take beyond a single pass over its input. A step visits one value or `STEP_BYTES` of text.
pub const PATCH_STEPS_MAX: usize = 4_000_000;

/// Bytes of text that cost one step.
const STEP_BYTES: usize = 64;

/// Bytes of a name that messages show when they repeat it for each of many fields.
const SHOWN_BYTES: usize = 256;

/// The steps that a patch has left.
#[derive(Debug)]
pub(crate) struct Budget(usize);

/// A patch needs more than [`PATCH_STEPS_MAX`] steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the patch needs more than {PATCH_STEPS_MAX} steps; split it into smaller patches")]
pub struct OverBudget;

impl Budget {
    pub(crate) const fn new() -> Self {
        Self(PATCH_STEPS_MAX)
    }

    /// Charges `steps` to the budget before the work is done.
    pub(crate) fn charge(&mut self, steps: usize) -> Result<(), OverBudget> {
        self.0 = self.0.checked_sub(steps).ok_or(OverBudget)?;
        Ok(())
    }
}

/// Returns the number of steps in one pass over a value.
pub(crate) fn steps(value: &Value) -> usize {
    count_read();
    1 + match value {
        Value::String(text) => text.len() / STEP_BYTES,
        Value::Array(items) => items.iter().map(steps).sum(),
        Value::Object(fields) => fields.iter().map(|(name, value)| name.len() / STEP_BYTES + steps(value)).sum(),
        _ => 0,
    }
}

/// Levels of nested objects and lists; 0 for a scalar.
#[must_use]
pub fn depth(value: &Value) -> usize {
    Size::of(value).depth
}

/// Checks [`LIST_OBJECTS_MAX`]. A stored object that is over the limit can still be updated if it does not grow.
pub fn check_lists(new: &Value, old: Option<&Value>, errors: &mut Errors) {
    let count = Size::of(new).list_objects;
    if count > LIST_OBJECTS_MAX && old.is_none_or(|old| count > Size::of(old).list_objects) {
        let why = format!("lists may hold at most {LIST_OBJECTS_MAX} objects in total, found {count}");
        errors.forbidden(&Path::new(""), why);
    }
}

/// Checks [`DEPTH_MAX`] on an object that is about to be stored.
///
/// A stored object that is over the limit can still be updated if it gets no deeper. If [`parse_stored`] may have cut
/// it, an update would lose the deepest levels, so it is allowed only during deletion, to remove finalizers.
pub fn check_depth(new: &Value, old: Option<&Value>, errors: &mut Errors) {
    let new_depth = depth(new);
    let is_no_worse = |old: &Value| {
        let old_depth = depth(old);
        new_depth <= old_depth && (old_depth < CUT_DEPTH || crate::meta::is_being_deleted(old))
    };

    if new_depth > DEPTH_MAX && !old.is_some_and(is_no_worse) {
        let why = format!("may be nested at most {DEPTH_MAX} levels deep, including managedFields; found {new_depth}");
        errors.forbidden(&Path::new(""), why);
    }
}

/// Parses JSON that the API server stored. Earlier releases could store objects that are too deep for the parser; their
/// deepest levels are read as `null`, so that they can be listed and deleted.
///
/// # Errors
/// If the bytes are not JSON.
pub fn parse_stored(json: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_slice(json).or_else(|_| serde_json::from_slice(&cut(json)))
}

/// Replaces each object or list below [`CUT_DEPTH`] with `null`, without recursion.
fn cut(json: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(json.len());
    let mut level = 0_usize;
    let mut in_string = false;
    let mut escaped = false;
    for &byte in json {
        let before = level;
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' if !in_string => level += 1,
            b'}' | b']' if !in_string => level = level.saturating_sub(1),
            _ => {}
        }

        // `before` and `level` are the depths on either side of this byte. The bracket that first goes too deep becomes
        // `null`, and everything up to its closing bracket is dropped.
        if before.max(level) <= CUT_DEPTH {
            output.push(byte);
        } else if before == CUT_DEPTH {
            output.extend_from_slice(b"null");
        }
    }

    output
}

/// Shortens a name for a message that may be repeated many times.
pub(crate) fn abbreviate(name: &str) -> Cow<'_, str> {
    if name.len() > SHOWN_BYTES {
        format!("{}...", &name[..name.floor_char_boundary(SHOWN_BYTES)]).into()
    } else {
        name.into()
    }
}

/// Counts one read of a value, for the tests that check that work is linear. Does nothing outside tests.
#[inline]
pub(crate) fn count_read() {
    #[cfg(test)]
    tests::READS.set(tests::READS.get() + 1);
}

#[cfg(test)]
mod tests;
