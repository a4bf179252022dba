//! One view of built-in and custom schemas, for the code that merges objects of either kind.

use api_json::Value;

use super::{Kind, Node};
use crate::custom::CustomNode;
use crate::strict::{self, DecodeError};
use crate::type_info::{Shape, Type};

/// A position in the schema of a built-in or custom kind.
#[derive(Clone, Copy, Debug)]
pub enum Cursor<'a> {
    /// In a built-in type, or in untyped JSON.
    BuiltIn(Node),
    /// In a CRD's schema.
    Custom(CustomNode<'a>),
}

/// How a value is merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Structure {
    /// Owned and replaced as a whole: scalars, and atomic lists and objects.
    Leaf,
    /// An object or a map, whose entries are merged one by one.
    Fields,
    /// A set of unique scalars.
    Set,
    /// A list of objects that are identified by [`Cursor::keys`].
    Keyed,
}

impl From<&'static Type> for Cursor<'_> {
    fn from(ty: &'static Type) -> Self {
        Self::BuiltIn(Node::root(ty))
    }
}

impl<'a> Cursor<'a> {
    pub(crate) fn structure(self) -> Structure {
        match self {
            Self::BuiltIn(node) => match node.kind {
                Kind::Leaf(_) => Structure::Leaf,
                Kind::Object(_) | Kind::Map(_) => Structure::Fields,
                Kind::Set(_) => Structure::Set,
                Kind::Keyed(..) => Structure::Keyed,
            },
            Self::Custom(node) => node.structure(),
        }
    }

    /// Moves to a field or a map entry.
    pub(crate) fn child(self, name: &str) -> Self {
        match self {
            Self::BuiltIn(node) => Self::BuiltIn(node.child(name)),
            Self::Custom(node) => node.child(name),
        }
    }

    /// Moves to a list's items or a map's values.
    pub(crate) fn item(self) -> Self {
        match self {
            Self::BuiltIn(node) => Self::BuiltIn(node.item()),
            Self::Custom(node) => node.item(),
        }
    }

    /// Returns whether `name` is a declared field rather than a map key.
    pub(crate) fn declares(self, name: &str) -> bool {
        match self {
            Self::BuiltIn(node) => matches!(node.kind, Kind::Object(ty) if ty.field(name).is_some()),
            Self::Custom(node) => node.declares(name),
        }
    }

    /// See [`Node::implicit_value`].
    pub(crate) fn implicit_value(self, name: &str) -> Option<&'static Value> {
        match self {
            Self::BuiltIn(node) => node.implicit_value(name),
            Self::Custom(_) => None,
        }
    }

    /// Returns whether this is an object whose content the schema does not describe.
    pub(crate) fn is_untyped(self) -> bool {
        match self {
            Self::BuiltIn(node) => matches!(node.kind, Kind::Map(Shape::Json)),
            Self::Custom(node) => node.is_untyped(),
        }
    }

    /// Returns the fields that identify the items of a [`Structure::Keyed`] list.
    pub(crate) fn keys(self) -> Vec<&'a str> {
        match self {
            Self::BuiltIn(Node { kind: Kind::Keyed(_, names), .. }) => names.to_vec(),
            Self::BuiltIn(_) => Vec::new(),
            Self::Custom(node) => node.keys(),
        }
    }

    /// Returns the value that identifies an item of this list which omits a key.
    pub(crate) fn key_default(self, name: &str) -> Option<Value> {
        match self {
            Self::BuiltIn(node) => node.item().ty()?.field(name)?.default_value(),
            Self::Custom(node) => node.key_default(name),
        }
    }

    /// Returns whether a list's items are identified by fields that Go omits if they are empty. Any other key defaults
    /// to its zero value, which validation reports.
    pub(crate) fn has_optional_keys(self) -> bool {
        let Self::BuiltIn(Node { kind: Kind::Keyed(shape, names), .. }) = self else {
            return self.structure() == Structure::Keyed;
        };

        let mut keys = names.iter().filter_map(|name| shape.object()?.field(name));
        !keys.any(|key| key.zero.is_some() || (key.required && !key.omits_zero))
    }

    /// Normalizes an object of which this is the root, and drops unknown fields.
    pub(crate) fn conform(self, object: &mut Value) -> Result<Vec<String>, DecodeError> {
        match self {
            Self::BuiltIn(node) => strict::conform(object, node.ty()),
            Self::Custom(node) => node.conform(object),
        }
    }
}

impl api_yaml::Schema for Cursor<'_> {
    fn is_string(self) -> bool {
        match self {
            Self::BuiltIn(node) => matches!(node.kind, Kind::Leaf(Some(Shape::String))),
            Self::Custom(node) => node.is_string(),
        }
    }

    fn element(self) -> Self {
        self.item()
    }

    fn child(self, name: &str) -> Self {
        Cursor::child(self, name)
    }
}
