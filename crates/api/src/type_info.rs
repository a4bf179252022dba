//! Schemas of the built-in types: fields, JSON shapes, protobuf numbers, list types, merge keys and defaults.
//!
//! One table drives strict validation, defaulting, strategic merge, apply, OpenAPI and protobuf. `cargo xtask codegen`
//! generates `type_info.txt`, which is parsed on first use (about 1 ms, about 400 KiB that is never freed).
//! For the markers, see
//! [API
//! conventions](https://github.com/kubernetes/community/blob/master/contributors/devel/sig-architecture/api-conventions.md)
//! and
//! [merge strategy](https://kubernetes.io/docs/reference/using-api/server-side-apply/#merge-strategy).
//!
//! The table omits descriptions (see `api-openapi`), list kinds (always `metadata` = 1, `items` = 2) and unstable API
//! versions.

use std::fmt;
use std::num::NonZeroU16;
use std::sync::OnceLock;

use api_json::Value;

mod by_value;
mod omitted;
mod parse;
mod zero_values;

/// The table as text: one line per type, one indented line per field.
const TEXT: &str = include_str!("type_info.txt");

/// A built-in type.
#[derive(Debug)]
pub struct Type {
    /// Full name, as in OpenAPI: `io.k8s.api.core.v1.Pod`.
    pub name: &'static str,
    /// Group, version and kind, if this is a top-level type.
    pub kind: Option<(&'static str, &'static str, &'static str)>,
    /// Whether server-side apply replaces and owns the value as a whole.
    pub atomic: bool,
    /// Sorted by name.
    pub fields: Box<[Field]>,
    /// Indexes into `fields` of the protobuf fields, in wire order. Fields of one embedded message are adjacent.
    numbered: Box<[u16]>,
    /// Identifies a built-in type within this process.
    pub(crate) number: Option<NonZeroU16>,
}

/// A field of a built-in type.
#[derive(Debug)]
pub struct Field {
    /// JSON name.
    pub name: &'static str,
    /// The JSON type of the value.
    pub shape: Shape,
    /// Whether the field is required.
    pub required: bool,
    /// The protobuf field number. `None` for `apiVersion` and `kind`, which are in the envelope.
    pub number: Option<u32>,
    /// Field numbers of the enclosing embedded messages, outermost first. JSON inlines what protobuf nests. Usually
    /// empty.
    pub via: Box<[u32]>,
    /// Whether protobuf wraps each list of this field in a message, as field 1 (`extra`, `verbs`).
    pub wrapped: bool,
    /// How server-side apply merges the list.
    pub list: ListKind,
    /// How strategic merge patch treats the field.
    pub patch: Patch,
    /// Whether the field or its type is marked atomic for server-side apply.
    pub atomic: bool,
    /// The default value, as JSON text.
    pub default: Option<&'static str>,
    /// Whether upstream holds this struct by value rather than by pointer, so that it is always present, at least as
    /// `{}`.
    pub by_value: bool,
    /// The zero value that is written if the field is absent. A manager does not own it by leaving the field out.
    pub zero: Option<&'static Value>,
    /// Whether a zero or empty value equals an absent one.
    pub(crate) omits_zero: bool,
    /// Whether the field is behind a feature gate that is off.
    pub(crate) disabled: bool,
}

/// The JSON type of a field or element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A string.
    String,
    /// A 32-bit integer.
    Int32,
    /// A 64-bit integer.
    Int64,
    /// `true` or `false`.
    Bool,
    /// A floating-point number.
    Double,
    /// A base64 string.
    Bytes,
    /// An RFC 3339 timestamp with second precision.
    Time,
    /// An RFC 3339 timestamp with microsecond precision.
    MicroTime,
    /// A [quantity](https://kubernetes.io/docs/reference/kubernetes-api/common-definitions/quantity/): a string or a number.
    Quantity,
    /// A 32-bit integer or a string.
    IntOrString,
    /// An object with arbitrary content.
    Any,
    /// An opaque embedded resource.
    RawExtension,
    /// A set of fields, `metadata.managedFields[].fieldsV1`.
    FieldsV1,
    /// Any JSON value (CRD schemas).
    Json,
    /// A CRD schema or a list of them.
    SchemaOrArray,
    /// A CRD schema or a bool.
    SchemaOrBool,
    /// A CRD schema or a list of strings.
    SchemaOrStrings,
    /// An object of another type.
    Ref(TypeId),
    /// A list of elements of this shape.
    List(&'static Shape),
    /// A map with arbitrary keys and values of this shape.
    Map(&'static Shape),
}

/// A reference to a [`Type`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TypeId(u16);

/// How server-side apply merges a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ListKind<Key = &'static str> {
    /// Not a list, or a list without a marker, which is treated as atomic.
    #[default]
    Unmarked,
    /// Replaced as a whole.
    Atomic,
    /// A set of unique scalars.
    Set,
    /// Objects identified by these key fields.
    Map(Box<[Key]>),
}

/// How strategic merge patch treats a field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Patch {
    /// The OpenAPI patch strategy: `merge`, `replace`, `retainKeys` or `merge,retainKeys`. With `None`, maps are merged
    /// and lists are replaced.
    pub strategy: Option<&'static str>,
    /// The field that identifies elements of a merged list. `None` for a merged list of scalars.
    pub merge_key: Option<&'static str>,
}

struct Table {
    /// Sorted by name.
    types: Vec<Type>,
    /// The top-level types, sorted by group, version and kind.
    kinds: Vec<((&'static str, &'static str, &'static str), TypeId)>,
}

fn table() -> &'static Table {
    static TABLE: OnceLock<Table> = OnceLock::new();
    TABLE.get_or_init(|| parse::table(TEXT))
}

/// Looks up a type by its full name.
#[must_use]
pub fn ty(name: &str) -> Option<&'static Type> {
    let types = &table().types;
    types.binary_search_by(|one| one.name.cmp(name)).ok().map(|index| &types[index])
}

/// Returns the version whose types describe `version`. They differ only for a version that upstream has removed.
#[must_use]
pub fn described_by<'a>(group: &str, version: &'a str) -> &'a str {
    if (group, version) == ("autoscaling", "v2beta2") { "v2" } else { version }
}

/// Looks up the type of a kind. The core group is the empty string.
#[must_use]
pub fn of_kind(group: &str, version: &str, kind: &str) -> Option<&'static Type> {
    let kinds = &table().kinds;
    let version = described_by(group, version);
    let found = kinds.binary_search_by(|(known, _)| known.cmp(&(group, version, kind))).ok()?;
    Some(kinds[found].1.get())
}

/// Returns all types, sorted by name.
#[must_use]
pub fn types() -> &'static [Type] {
    &table().types
}

impl Type {
    /// Looks up a field by its JSON name.
    #[must_use]
    pub fn field(&self, json: &str) -> Option<&Field> {
        // A type has few fields, and their lengths rule out most of them without a string comparison.
        self.fields.iter().find(|field| field.name == json)
    }

    /// Returns the protobuf fields in the order in which they are encoded.
    pub fn in_wire_order(&self) -> impl Iterator<Item = &Field> {
        self.numbered.iter().map(|index| &self.fields[usize::from(*index)])
    }
}

impl Field {
    /// Returns whether Go would leave this value of the field out of JSON.
    #[must_use]
    pub fn omits(&self, value: &Value) -> bool {
        match value {
            Value::Null => true,
            _ if !self.omits_zero => false,
            Value::Bool(is_set) => !is_set,
            Value::Number(number) => number.as_i64() == Some(0),
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(map) => map.is_empty(),
        }
    }

    /// Returns the declared default value.
    #[must_use]
    pub fn default_value(&self) -> Option<Value> {
        self.default.map(|text| serde_json::from_str(text).expect("a default is JSON text"))
    }

    /// Returns the value to fill in when the field is absent: its default, its zero value, or `{}` for a struct held by value.
    #[must_use]
    pub fn value_when_absent(&self) -> Option<Value> {
        // These defaults are zero values of non-pointer fields, which Go omits when encoding.
        let default = self.default_value().filter(|_| !["minReadySeconds", "name"].contains(&self.name));
        default.or_else(|| self.zero.cloned()).or_else(|| self.by_value.then(|| Value::Object(api_json::Map::new())))
    }
}

impl Shape {
    /// Returns the referenced type if this shape is an object. Does not look inside lists or maps.
    #[must_use]
    pub fn object(self) -> Option<&'static Type> {
        match self {
            Self::Ref(id) => Some(id.get()),
            _ => None,
        }
    }

    /// Returns the element shape of a list or map.
    #[must_use]
    pub fn element(self) -> Option<Self> {
        match self {
            Self::List(inner) | Self::Map(inner) => Some(*inner),
            _ => None,
        }
    }

    /// Returns the object type inside any nesting of lists and maps.
    #[must_use]
    pub fn innermost(self) -> Option<&'static Type> {
        self.element().map_or_else(|| self.object(), Self::innermost)
    }
}

impl TypeId {
    /// Resolves the reference.
    #[must_use]
    pub fn get(self) -> &'static Type {
        &table().types[usize::from(self.0)]
    }
}

impl fmt::Debug for TypeId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "TypeId({})", self.get().name)
    }
}

impl Patch {
    /// Whether lists merge by key (or as sets of scalars) rather than being replaced.
    #[must_use]
    pub fn merges(self) -> bool {
        self.has("merge")
    }

    /// Whether keys that a patch does not name under `$retainKeys` are dropped.
    #[must_use]
    pub fn retains_keys(self) -> bool {
        self.has("retainKeys")
    }

    fn has(self, word: &str) -> bool {
        self.strategy.is_some_and(|strategy| strategy.split(',').any(|one| one == word))
    }
}

#[cfg(test)]
mod tests;
