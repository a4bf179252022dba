//! Conversions and comparisons between values and other types.

use std::borrow::Cow;

use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};

use crate::{Map, Number, Value};

/// Converts any serializable type.
///
/// # Errors
/// If the type has no JSON form, such as a map whose keys are not strings.
pub fn to_value(value: impl Serialize) -> serde_json::Result<Value> {
    serde_json::to_value(value).map(Value::from)
}

/// Converts a value to any deserializable type.
///
/// # Errors
/// If the value does not fit the type.
pub fn from_value<T: DeserializeOwned>(value: Value) -> serde_json::Result<T> {
    T::deserialize(&value)
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Bool(value) => serializer.serialize_bool(*value),
            Self::Number(number) => number.serialize(serializer),
            Self::String(text) => serializer.serialize_str(text),
            Self::Array(items) => serializer.collect_seq(items),
            Self::Object(fields) => fields.serialize(serializer),
        }
    }
}

impl Serialize for Map {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl From<serde_json::Value> for Value {
    fn from(value: serde_json::Value) -> Self {
        use serde_json::Value as Plain;
        match value {
            Plain::Null => Self::Null,
            Plain::Bool(value) => Self::Bool(value),
            Plain::Number(number) => Self::Number(number),
            Plain::String(text) => Self::String(text),
            Plain::Array(items) => items.into(),
            Plain::Object(fields) => fields.into_iter().collect(),
        }
    }
}

/// Implements `From` for each type with an expression.
macro_rules! from {
    ($($type:ty),+ => |$name:ident| $value:expr) => {$(
        impl From<$type> for Value {
            fn from($name: $type) -> Self {
                $value
            }
        }
    )+};
}

from!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize => |number| Self::Number(number.into()));
from!(Number => |number| Self::Number(number));
from!(f64 => |number| Number::from_f64(number).map_or(Self::Null, Self::Number));
from!(bool => |value| Self::Bool(value));
from!(String => |text| Self::String(text));
from!(&str, Cow<'_, str> => |text| Self::String(text.into()));
from!(Map => |fields| Self::Object(fields));

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl<T: Into<Self>> From<Vec<T>> for Value {
    fn from(items: Vec<T>) -> Self {
        items.into_iter().collect()
    }
}

impl<T: Into<Self>, const N: usize> From<[T; N]> for Value {
    fn from(items: [T; N]) -> Self {
        items.into_iter().collect()
    }
}

impl<T: Into<Self> + Clone> From<&[T]> for Value {
    fn from(items: &[T]) -> Self {
        items.iter().cloned().collect()
    }
}

impl<T: Into<Self>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }
}

impl<K: Into<String>, V: Into<Self>> FromIterator<(K, V)> for Value {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(fields: I) -> Self {
        Self::Object(fields.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}

/// Implements `PartialEq` in both directions for each type.
macro_rules! equals {
    ($($type:ty),+ => |$value:ident, $other:ident| $test:expr) => {$(
        impl PartialEq<$type> for Value {
            fn eq(&self, $other: &$type) -> bool {
                let $value = self;
                $test
            }
        }

        impl PartialEq<Value> for $type {
            fn eq(&self, value: &Value) -> bool {
                value == self
            }
        }
    )+};
}

/// Like `equals`, and also for a reference to a value.
macro_rules! equals_scalar {
    ($($type:ty),+ => |$value:ident, $other:ident| $test:expr) => {$(
        equals!($type => |$value, $other| $test);

        impl PartialEq<$type> for &Value {
            fn eq(&self, other: &$type) -> bool {
                **self == *other
            }
        }
    )+};
}

equals!(str, &str, String => |value, text| value.as_str() == Some(AsRef::<str>::as_ref(text)));
equals_scalar!(i32, i64, u8, u16, u32, u64, usize => |value, number| value.as_number() == Some(&Number::from(*number)));
equals_scalar!(f64 => |value, number| value.as_f64() == Some(*number));
equals_scalar!(bool => |value, other| value.as_bool() == Some(*other));
