//! The JSON value and its accessors.

use std::borrow::Cow;
use std::{fmt, mem, ops};

use crate::{Map, Number};

/// Any JSON value. Only objects are shared, so cloning a string or an array copies it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Value {
    /// `null`, which is also what an absent field reads as.
    #[default]
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// An integer or a finite floating-point number.
    Number(Number),
    /// A string.
    String(String),
    /// An array.
    Array(Vec<Value>),
    /// An object.
    Object(Map),
}

impl Value {
    /// Returns whether this is `null`.
    #[must_use]
    #[inline]
    pub const fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Returns whether this is a boolean.
    #[must_use]
    #[inline]
    pub const fn is_boolean(&self) -> bool {
        matches!(self, Self::Bool(_))
    }

    /// Returns whether this is a number.
    #[must_use]
    #[inline]
    pub const fn is_number(&self) -> bool {
        matches!(self, Self::Number(_))
    }

    /// Returns whether this is an integer that fits an `i64`.
    #[must_use]
    pub fn is_i64(&self) -> bool {
        self.as_i64().is_some()
    }

    /// Returns whether this is an integer that is not negative.
    #[must_use]
    pub fn is_u64(&self) -> bool {
        self.as_u64().is_some()
    }

    /// Returns whether this is a string.
    #[must_use]
    #[inline]
    pub const fn is_string(&self) -> bool {
        matches!(self, Self::String(_))
    }

    /// Returns whether this is an array.
    #[must_use]
    #[inline]
    pub const fn is_array(&self) -> bool {
        matches!(self, Self::Array(_))
    }

    /// Returns whether this is an object.
    #[must_use]
    #[inline]
    pub const fn is_object(&self) -> bool {
        matches!(self, Self::Object(_))
    }

    /// Returns the boolean, if this is one.
    #[must_use]
    #[inline]
    pub const fn as_bool(&self) -> Option<bool> {
        if let Self::Bool(inner) = self { Some(*inner) } else { None }
    }

    /// Returns the number, if this is one.
    #[must_use]
    #[inline]
    pub const fn as_number(&self) -> Option<&Number> {
        if let Self::Number(inner) = self { Some(inner) } else { None }
    }

    /// Returns the number, if it is an integer that fits.
    #[must_use]
    #[inline]
    pub fn as_i64(&self) -> Option<i64> {
        self.as_number()?.as_i64()
    }

    /// Returns the number, if it is an integer that is not negative.
    #[must_use]
    #[inline]
    pub fn as_u64(&self) -> Option<u64> {
        self.as_number()?.as_u64()
    }

    /// Returns the number, rounded if necessary.
    #[must_use]
    #[inline]
    pub fn as_f64(&self) -> Option<f64> {
        self.as_number()?.as_f64()
    }

    /// Returns the string, if this is one.
    #[must_use]
    #[inline]
    pub fn as_str(&self) -> Option<&str> {
        if let Self::String(inner) = self { Some(inner) } else { None }
    }

    /// Returns the array, if this is one.
    #[must_use]
    #[inline]
    pub const fn as_array(&self) -> Option<&Vec<Self>> {
        if let Self::Array(inner) = self { Some(inner) } else { None }
    }

    /// Returns the array for a change, if this is one.
    #[inline]
    pub const fn as_array_mut(&mut self) -> Option<&mut Vec<Self>> {
        if let Self::Array(inner) = self { Some(inner) } else { None }
    }

    /// Returns the object, if this is one.
    #[must_use]
    #[inline]
    pub const fn as_object(&self) -> Option<&Map> {
        if let Self::Object(inner) = self { Some(inner) } else { None }
    }

    /// Returns the object for a change, if this is one.
    #[inline]
    pub const fn as_object_mut(&mut self) -> Option<&mut Map> {
        if let Self::Object(inner) = self { Some(inner) } else { None }
    }

    /// Returns a field of an object or an item of an array.
    pub fn get(&self, index: impl Index) -> Option<&Self> {
        index.find_in(self)
    }

    /// Like [`Self::get`], for a change.
    pub fn get_mut(&mut self, index: impl Index) -> Option<&mut Self> {
        index.find_mut(self)
    }

    /// Returns the value at a JSON pointer (RFC 6901).
    #[must_use]
    pub fn pointer(&self, pointer: &str) -> Option<&Self> {
        tokens(pointer)?.try_fold(self, |value, token| match value {
            Self::Array(items) => items.get(array_index(&token)?),
            other => other.get(&*token),
        })
    }

    /// Like [`Self::pointer`], for a change. Shared objects stay shared if the value is absent.
    pub fn pointer_mut(&mut self, pointer: &str) -> Option<&mut Self> {
        self.pointer(pointer)?;
        tokens(pointer)?.try_fold(self, |value, token| match value {
            Self::Array(items) => items.get_mut(array_index(&token)?),
            other => other.get_mut(&*token),
        })
    }

    /// Returns the value, and leaves `null` in its place.
    pub fn take(&mut self) -> Self {
        mem::take(self)
    }
}

/// Splits and unescapes a pointer. Returns `None` if it is not empty and does not start with a slash.
fn tokens(pointer: &str) -> Option<impl Iterator<Item = Cow<'_, str>>> {
    let mut tokens = pointer.split('/');
    tokens.next().filter(|first| first.is_empty())?;
    Some(tokens.map(|token| {
        if token.contains('~') { token.replace("~1", "/").replace("~0", "~").into() } else { token.into() }
    }))
}

/// Parses an array index, which has neither a sign nor leading zeros.
fn array_index(token: &str) -> Option<usize> {
    let is_canonical = token == "0" || !token.starts_with(['0', '+']);
    token.parse().ok().filter(|_| is_canonical)
}

/// A field name or an array index.
pub trait Index {
    /// Returns the field or item.
    fn find_in<'v>(&self, value: &'v Value) -> Option<&'v Value>;

    /// Returns the field or item for a change.
    fn find_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value>;

    /// Returns the field or item for a change. An absent field is added as `null`, and `null` becomes an object.
    ///
    /// # Panics
    /// If the value has another type, or the array is too short.
    fn find_or_insert<'v>(&self, value: &'v mut Value) -> &'v mut Value;
}

impl Index for str {
    fn find_in<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_object()?.get(self)
    }

    fn find_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_object_mut()?.get_mut(self)
    }

    #[track_caller]
    fn find_or_insert<'v>(&self, value: &'v mut Value) -> &'v mut Value {
        if value.is_null() {
            *value = Value::Object(Map::new());
        }

        let Value::Object(map) = value else {
            panic!("cannot set the field {self:?} of a value that is not an object")
        };
        map.entry(self).or_insert(Value::Null)
    }
}

impl Index for usize {
    fn find_in<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_array()?.get(*self)
    }

    fn find_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_array_mut()?.get_mut(*self)
    }

    #[track_caller]
    fn find_or_insert<'v>(&self, value: &'v mut Value) -> &'v mut Value {
        let Some(item) = self.find_mut(value) else { panic!("the value has no item {self}") };
        item
    }
}

/// Implements [`Index`] for a type that dereferences to one.
macro_rules! forward_index {
    ($($header:tt)*) => {
        $($header)* {
            fn find_in<'v>(&self, value: &'v Value) -> Option<&'v Value> {
                (**self).find_in(value)
            }

            fn find_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
                (**self).find_mut(value)
            }

            #[track_caller]
            fn find_or_insert<'v>(&self, value: &'v mut Value) -> &'v mut Value {
                (**self).find_or_insert(value)
            }
        }
    };
}

forward_index!(impl Index for String);
forward_index!(impl<T: Index + ?Sized> Index for &T);

/// An absent field or item reads as `null`.
impl<I: Index> ops::Index<I> for Value {
    type Output = Self;

    fn index(&self, index: I) -> &Self {
        static NULL: Value = Value::Null;
        index.find_in(self).unwrap_or(&NULL)
    }
}

impl<I: Index> ops::IndexMut<I> for Value {
    #[track_caller]
    fn index_mut(&mut self, index: I) -> &mut Self {
        index.find_or_insert(self)
    }
}

/// Prints compact JSON, or indented JSON with `{:#}`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = if f.alternate() { serde_json::to_string_pretty(self) } else { serde_json::to_string(self) };
        f.write_str(&text.map_err(|_| fmt::Error)?)
    }
}
