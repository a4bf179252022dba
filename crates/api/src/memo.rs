//! Remembers which steps of a write an object has already passed, so that a write costs only as much as it changes.
//!
//! The results are stored in the object's [notes](Map::note), which any change clears. A step may be recorded only if
//! its result depends on nothing but that object. See ADR 101.

use api_json::{Map, Value};

use crate::type_info::Type;

const FACTS: usize = 2;
const SIZE: usize = 3;

/// A step that depends on the object's type. The discriminant is its slot.
#[derive(Clone, Copy)]
pub(crate) enum Pass {
    /// [`crate::strict::conform`] would change nothing.
    Conformed = 0,
    /// [`crate::default::apply`] would change nothing.
    Defaulted = 1,
}

impl Pass {
    pub(crate) fn is_done(self, map: &Map, ty: &Type) -> bool {
        ty.number.is_some_and(|number| map.note(self as usize) == number.get())
    }

    pub(crate) fn record(self, map: &Map, ty: &Type) {
        if let Some(number) = ty.number {
            map.set_note(self as usize, number.get());
        }
    }
}

/// A property of an object. The discriminant is its bit.
#[derive(Clone, Copy)]
pub(crate) enum Fact {
    /// It has the defaults of any PodSpec.
    SpecDefaults,
    /// It has the defaults of a pod's spec that a template lacks.
    PodDefaults,
    /// It is FieldsV1 in canonical form.
    FieldSet,
    /// It has no disabled field, at any depth.
    NothingDisabled,
}

impl Fact {
    pub(crate) fn holds(self, map: &Map) -> bool {
        map.note(FACTS) & (1 << self as u16) != 0
    }

    /// Two threads may overwrite each other's facts, which only costs a repeated step.
    pub(crate) fn record(self, map: &Map) {
        map.set_note(FACTS, map.note(FACTS) | (1 << self as u16));
    }

    /// Runs an idempotent step that establishes the fact, unless it holds.
    pub(crate) fn ensure(self, map: &mut Map, step: impl FnOnce(&mut Map)) {
        if !self.holds(map) {
            edit(map, step);
            self.record(map);
        }
    }
}

/// Runs a step that usually changes nothing. In that case the object stays shared, and keeps its notes.
pub(crate) fn edit(map: &mut Map, step: impl FnOnce(&mut Map)) {
    let mut changed = map.clone();
    step(&mut changed);
    if changed != *map {
        *map = changed;
    }
}

/// The measures of a value that [`crate::bounds`] limits.
#[derive(Clone, Copy, Default)]
pub(crate) struct Size {
    /// Levels of nested objects and lists; 0 for a scalar.
    pub(crate) depth: usize,
    /// List items that are objects.
    pub(crate) list_objects: usize,
}

impl Size {
    /// The note holds the depth in this many bits, and the count above them.
    const DEPTH_BITS: u32 = 5;

    pub(crate) fn of(value: &Value) -> Self {
        crate::bounds::count_read();
        match value {
            Value::Array(items) => {
                let size = Self::around(items.iter());
                Self { list_objects: size.list_objects + items.iter().filter(|item| item.is_object()).count(), ..size }
            }
            Value::Object(map) => Self::of_object(map),
            _ => Self::default(),
        }
    }

    /// Measures an object. The result is cached in a 16-bit note on the map if it fits, with the depth in the low bits.
    fn of_object(map: &Map) -> Self {
        let note = usize::from(map.note(SIZE));
        let depths = 1 << Self::DEPTH_BITS;
        // An object's depth is at least 1, so 0 means that nothing is recorded.
        if note != 0 {
            return Self { depth: note % depths, list_objects: note / depths };
        }

        let size = Self::around(map.values());
        if size.depth < depths
            && let Ok(note) = u16::try_from(size.list_objects * depths + size.depth)
        {
            map.set_note(SIZE, note);
        }

        size
    }

    /// The size of a list or object with these children.
    fn around<'a>(children: impl Iterator<Item = &'a Value>) -> Self {
        children.map(Self::of).fold(Self { depth: 1, list_objects: 0 }, |sum, child| Self {
            depth: sum.depth.max(child.depth + 1),
            list_objects: sum.list_objects + child.list_objects,
        })
    }
}

/// Maps a list's items with a function that returns `None` for no change. Returns `None` if no item changes.
pub(crate) fn changed_items<E>(
    items: &[Value],
    mut change: impl FnMut(usize, &Value) -> Result<Option<Value>, E>,
) -> Result<Option<Value>, E> {
    let mut changed: Option<Vec<Value>> = None;
    for (index, item) in items.iter().enumerate() {
        if let Some(item) = change(index, item)? {
            changed.get_or_insert_with(|| items.to_vec())[index] = item;
        }
    }
    Ok(changed.map(Value::Array))
}

#[cfg(test)]
mod tests;
