//! Static types.
//!
//! See <https://kubernetes.io/docs/reference/using-api/cel/#type-system-integration>.

use std::fmt;
use std::sync::Arc;

/// The type of an expression or a variable.
#[derive(Clone, Debug, PartialEq)]
pub enum Type<'a> {
    /// `dyn`.
    Any,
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
    Text,
    /// `bytes`.
    Bytes,
    /// A duration.
    Duration,
    /// A timestamp.
    Time,
    /// A list with items of one type.
    List(Arc<Self>),
    /// A map with keys of one type and values of another.
    Map(Arc<Self>, Arc<Self>),
    /// A value that may be missing.
    Optional(Arc<Self>),
    /// The type of a type, such as the result of `type(x)`.
    Meta(Arc<Self>),
    /// A type of a library, such as `kubernetes.Quantity`, or one that a mutating policy can construct.
    Named(Arc<str>),
    /// An object with known fields.
    Object(&'a dyn Fields),
    /// A type that the checker has not inferred yet. It does not occur in results.
    Variable(usize),
    /// The type of an expression that has an error. It matches every type, so that one mistake is reported once.
    Error,
}

/// The fields of an object type.
pub trait Fields: fmt::Debug + Send + Sync {
    /// The name of the type in error messages.
    fn name(&self) -> &str;

    /// The type of a field, if there is one.
    fn field(&self, name: &str) -> Option<Type<'_>>;
}

/// Two object types are different even if they have the same fields.
impl PartialEq for dyn Fields + '_ {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self, other) && self.name() == other.name()
    }
}

/// The type of the `authorizer` variable.
pub const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";

/// The type of a quantity.
pub const QUANTITY: &str = "kubernetes.Quantity";

impl Type<'_> {
    /// `list(item)`.
    #[must_use]
    pub fn list(item: Self) -> Self {
        Self::List(item.into())
    }

    /// `map(key, value)`.
    #[must_use]
    pub fn map(key: Self, value: Self) -> Self {
        Self::Map(key.into(), value.into())
    }

    /// `optional_type(value)`.
    #[must_use]
    pub fn optional(value: Self) -> Self {
        Self::Optional(value.into())
    }

    /// The type with this name.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self::Named(name.into())
    }

    /// The name that upstream prints for a result type. It differs from the one in type errors.
    #[must_use]
    pub fn full_name(&self) -> String {
        match self {
            Self::Null => "null_type".to_owned(),
            Self::Duration => "google.protobuf.Duration".to_owned(),
            Self::Time => "google.protobuf.Timestamp".to_owned(),
            other => other.to_string(),
        }
    }

    /// The types in the parentheses of `list(T)`, `map(K, V)`, `optional_type(T)` or `type(T)`.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = &Self> {
        let (first, second) = match self {
            Self::List(inner) | Self::Optional(inner) | Self::Meta(inner) => (Some(&**inner), None),
            Self::Map(key, value) => (Some(&**key), Some(&**value)),
            _ => (None, None),
        };
        first.into_iter().chain(second)
    }

    /// The same kind of type with each parameter replaced.
    pub(crate) fn map_parameters(&self, mut replace: impl FnMut(&Self) -> Self) -> Self {
        match self {
            Self::List(item) => Self::list(replace(item)),
            Self::Map(key, value) => Self::map(replace(key), replace(value)),
            Self::Optional(value) => Self::optional(replace(value)),
            Self::Meta(inner) => Self::Meta(replace(inner).into()),
            other => other.clone(),
        }
    }

    pub(crate) fn is_same_kind(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Any | Self::Variable(_) => "dyn",
            Self::Null => "null",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Double => "double",
            Self::Text => "string",
            Self::Bytes => "bytes",
            Self::Duration => "duration",
            Self::Time => "timestamp",
            Self::Named(name) => &name[..name.floor_char_boundary(200)],
            Self::Object(fields) => fields.name(),
            Self::Error => "!error!",
            Self::List(item) => return write!(f, "list({item})"),
            Self::Map(key, value) => return write!(f, "map({key}, {value})"),
            Self::Optional(value) => return write!(f, "optional_type({value})"),
            Self::Meta(inner) => return write!(f, "type({inner})"),
        })
    }
}
