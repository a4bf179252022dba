//! Static types, with the largest size that a value can have.
//!
//! See <https://kubernetes.io/docs/reference/using-api/cel/#type-system-integration>.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde_json::Value;

use crate::names;

/// Maximum size of a request, in bytes. It limits the size of a value whose schema has no limit.
pub const REQUEST_BYTES: u64 = 3 << 20;

/// Levels of an inferred type. Deeper ones become `dyn`, so that operations on types take constant time and stack.
const DEPTH_MAX: usize = 16;

/// A type. Sizes are the largest possible number of bytes, items or entries.
#[derive(Clone, Debug)]
pub enum Type<'a> {
    /// `dyn`.
    Any,
    /// `dyn` of a known size, such as `x-kubernetes-int-or-string`. [`crate::CheckResult`] reports it as [`Self::Any`].
    Sized(u64),
    /// `null`.
    Null,
    /// `bool`.
    Bool,
    /// `int`.
    Int,
    /// `uint`.
    Uint,
    /// `double`.
    Double,
    /// `string`.
    Text(u64),
    /// `bytes`.
    Bytes(u64),
    /// A duration.
    Duration,
    /// A timestamp.
    Time,
    /// A list with items of one type.
    List(Arc<Self>, u64),
    /// A map with values of one type.
    Map(Arc<Self>, u64),
    /// An object with known fields.
    Object(Object<'a>),
    /// A value that may be missing.
    Optional(Arc<Self>),
}

/// The fields of an object.
#[derive(Clone, Debug)]
pub enum Object<'a> {
    /// From a schema, by their escaped names.
    Schema(Arc<BTreeMap<String, Type<'a>>>),
    /// Provided by the caller.
    Other(&'a dyn Fields),
}

/// An object type that is not described by an OpenAPI schema.
pub trait Fields: fmt::Debug + Send + Sync {
    /// The name of the type in error messages.
    fn name(&self) -> &str;

    /// The type of a field, if there is one.
    fn field(&self, name: &str) -> Option<Type<'_>>;
}

impl<'a> Type<'a> {
    /// A string of any length.
    pub const TEXT: Self = Self::Text(REQUEST_BYTES - 2);

    /// The type of the values of an OpenAPI schema.
    #[must_use]
    pub fn of(schema: &Value) -> Self {
        describe(schema, false).0
    }

    /// As [`Self::of`] for the root of a resource, which also has `apiVersion`, `kind` and `metadata`.
    #[must_use]
    pub fn of_resource(schema: &Value) -> Self {
        describe(schema, true).0
    }

    pub(crate) fn list(item: Self, size: u64) -> Self {
        Self::List(item.nested(), size)
    }

    pub(crate) fn map(value: Self, size: u64) -> Self {
        Self::Map(value.nested(), size)
    }

    pub(crate) fn optional(value: Self) -> Self {
        Self::Optional(value.nested())
    }

    fn nested(self) -> Arc<Self> {
        let is_deep = std::iter::successors(Some(&self), |outer| outer.inner()).nth(DEPTH_MAX).is_some();
        Arc::new(if is_deep { Self::Sized(self.size()) } else { self })
    }

    /// The type of the items, the values, or the optional value.
    pub(crate) fn inner(&self) -> Option<&Self> {
        if let Self::List(inner, _) | Self::Map(inner, _) | Self::Optional(inner) = self { Some(inner) } else { None }
    }

    pub(crate) fn is_dyn(&self) -> bool {
        matches!(self, Self::Any | Self::Sized(_))
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(self, Self::Int | Self::Uint | Self::Double)
    }

    /// Whether values of both types can be equal.
    pub(crate) fn agrees(&self, other: &Self) -> bool {
        match (self, other) {
            _ if self.is_dyn() || other.is_dyn() => true,
            (Self::Null, other) | (other, Self::Null) => {
                !matches!(other, Self::Bool | Self::Int | Self::Uint | Self::Double | Self::Text(_) | Self::Bytes(_))
            }
            (Self::List(one, _), Self::List(other, _))
            | (Self::Map(one, _), Self::Map(other, _))
            | (Self::Optional(one), Self::Optional(other)) => one.agrees(other),
            (Self::Object(_), Self::Map(..)) | (Self::Map(..), Self::Object(_)) => true,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// The type of a value that has either type.
    pub(crate) fn or(&self, other: &Self) -> Self {
        let size = self.size().max(other.size());
        match (self, other) {
            (Self::Text(_), Self::Text(_)) => Self::Text(size),
            (Self::Bytes(_), Self::Bytes(_)) => Self::Bytes(size),
            // An empty literal says nothing about the items.
            (Self::List(_, 0), full @ Self::List(..))
            | (full @ Self::List(..), Self::List(_, 0))
            | (Self::Map(_, 0), full @ (Self::Map(..) | Self::Object(_)))
            | (full @ (Self::Map(..) | Self::Object(_)), Self::Map(_, 0)) => full.clone(),
            (Self::List(one, _), Self::List(other, _)) => Self::list(one.or(other), size),
            (Self::Map(one, _), Self::Map(other, _)) => Self::map(one.or(other), size),
            (Self::Optional(one), Self::Optional(other)) => Self::optional(one.or(other)),
            (Self::Object(one), Self::Object(other)) if !one.is(other) => Self::Sized(size),
            _ if std::mem::discriminant(self) == std::mem::discriminant(other) && !self.is_dyn() => self.clone(),
            _ => Self::Sized(size),
        }
    }

    /// The largest size of a value. Upstream counts an object as empty.
    pub(crate) fn size(&self) -> u64 {
        match self {
            Self::Any => REQUEST_BYTES - 2,
            Self::Sized(most) | Self::Text(most) | Self::Bytes(most) | Self::List(_, most) | Self::Map(_, most) => {
                *most
            }
            Self::Optional(value) => value.size(),
            Self::Object(_) => 0,
            _ => 1,
        }
    }
}

impl<'a> Object<'a> {
    pub(crate) fn field(&self, name: &str) -> Option<Type<'a>> {
        match self {
            Self::Schema(fields) if names::is_reserved(name) => fields.get(&names::escaped(name)).cloned(),
            Self::Schema(fields) => fields.get(name).cloned(),
            Self::Other(fields) => fields.field(name),
        }
    }

    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Schema(one), Self::Schema(other)) => Arc::ptr_eq(one, other),
            (Self::Other(one), Self::Other(other)) => one.name() == other.name(),
            _ => false,
        }
    }
}

/// Returns the minimum size in a request of a value of this schema, in bytes.
#[must_use]
pub fn min_size(schema: &Value) -> u64 {
    describe(schema, false).1
}

/// Returns the type of a schema's values and their minimum size in JSON. Visits each part of the schema once.
fn describe<'a>(schema: &Value, is_root: bool) -> (Type<'a>, u64) {
    let flag = |name: &str| schema[name] == true;
    let most = |name: &str, each: u64| schema[name].as_u64().unwrap_or((REQUEST_BYTES - 2) / each);
    if flag("x-kubernetes-int-or-string") {
        return (Type::Sized(string_size(schema)), 1);
    }
    if is_root || flag("x-kubernetes-embedded-resource") {
        return object(schema, true);
    }
    match schema["type"].as_str().unwrap_or_default() {
        "boolean" => (Type::Bool, 4),
        "integer" => (Type::Int, 1),
        "number" => (Type::Double, 1),
        "string" => match schema["format"].as_str().unwrap_or_default() {
            "date-time" => (Type::Time, 21),
            "date" => (Type::Time, 12),
            "duration" => (Type::Duration, 3),
            "byte" => (Type::Bytes(most("maxLength", 1)), 2),
            _ => (Type::Text(string_size(schema)), 2),
        },
        "array" => {
            // Each item is followed by a comma.
            let (item, min_size) = describe(&schema["items"], false);
            (Type::List(Arc::new(item), most("maxItems", min_size + 1)), 2)
        }
        "object" if schema["additionalProperties"].is_object() => {
            // Each entry has a quoted key, a colon and a comma.
            let (value, min_size) = describe(&schema["additionalProperties"], false);
            (Type::Map(Arc::new(value), most("maxProperties", min_size + 6)), 2)
        }
        "object" if schema.get("properties").is_none() && flag("x-kubernetes-preserve-unknown-fields") => {
            (Type::Sized(0), 2)
        }
        "object" => object(schema, false),
        _ => (Type::Any, 1),
    }
}

fn string_size(schema: &Value) -> u64 {
    let longest = || schema["enum"].as_array()?.iter().filter_map(Value::as_str).map(|one| one.len() as u64).max();
    // `maxLength` counts code points, which take up to four bytes.
    let by_length = schema["maxLength"].as_u64().map(|length| length.saturating_mul(4));
    by_length.or_else(longest).unwrap_or(REQUEST_BYTES - 2)
}

fn object<'a>(schema: &Value, is_resource: bool) -> (Type<'a>, u64) {
    let required: BTreeSet<&str> =
        schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let (mut fields, mut min_size) = (BTreeMap::new(), 2);
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let (field, bytes) = describe(property, false);
        fields.insert(names::escaped(name), field);
        if required.contains(name.as_str()) && property.get("default").is_none() {
            min_size += name.len() as u64 + bytes + 4;
        }
    }
    if is_resource {
        let mut metadata = match fields.remove("metadata") {
            Some(Type::Object(Object::Schema(declared))) => Arc::unwrap_or_clone(declared),
            _ => BTreeMap::new(),
        };
        for (fields, names) in [(&mut metadata, ["name", "generateName"]), (&mut fields, ["apiVersion", "kind"])] {
            names.into_iter().for_each(|name| _ = fields.entry(name.to_owned()).or_insert(Type::TEXT));
        }
        fields.insert("metadata".to_owned(), Type::Object(Object::Schema(Arc::new(metadata))));
    }
    (Type::Object(Object::Schema(Arc::new(fields))), min_size)
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any | Self::Sized(_) => f.write_str("dyn"),
            Self::Null => f.write_str("null"),
            Self::Bool => f.write_str("bool"),
            Self::Int => f.write_str("int"),
            Self::Uint => f.write_str("uint"),
            Self::Double => f.write_str("double"),
            Self::Text(_) => f.write_str("string"),
            Self::Bytes(_) => f.write_str("bytes"),
            Self::Duration => f.write_str("google.protobuf.Duration"),
            Self::Time => f.write_str("google.protobuf.Timestamp"),
            Self::List(items, _) => write!(f, "list({items})"),
            Self::Map(values, _) => write!(f, "map(string, {values})"),
            Self::Object(Object::Other(fields)) => f.write_str(fields.name()),
            Self::Object(_) => f.write_str("object"),
            Self::Optional(value) => write!(f, "optional_type({value})"),
        }
    }
}
