//! A position in a built-in type, giving the shape and merge behavior at one position of an object.
//!
//! Strategic merge walks a [`Node`] alongside a value. Managed fields and apply walk a [`Cursor`], which also covers
//! custom kinds. [`crate::strict`] checks the values themselves. See
//! <https://kubernetes.io/docs/reference/using-api/server-side-apply/#merge-strategy>.

mod cursor;

use std::sync::LazyLock;

use api_json::{Map, Value};

pub use self::cursor::Cursor;
pub(crate) use self::cursor::Structure;
use crate::type_info::{Field, ListKind, Patch, Shape, Type};

/// The schema at one position in an object.
#[derive(Clone, Copy, Debug)]
pub struct Node {
    /// The structure of the value.
    pub kind: Kind,
    /// How strategic merge patch treats the value.
    pub patch: Patch,
}

/// The structure of a value, for merging.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// Owned and replaced as a whole: scalars, and atomic lists and objects.
    Leaf(Option<Shape>),
    /// An object with declared fields.
    Object(&'static Type),
    /// A map with arbitrary keys. Untyped JSON is a map of untyped JSON, and a leaf where the value is not an object.
    Map(Shape),
    /// A set of unique scalars.
    Set(Shape),
    /// A list of objects identified by these key fields.
    Keyed(Shape, &'static [&'static str]),
}

impl Node {
    /// Returns the root node of a type.
    #[must_use]
    pub fn root(ty: &'static Type) -> Self {
        Self { kind: Kind::Object(ty), patch: Patch::default() }
    }

    /// A position without a schema.
    pub const UNKNOWN: Self = Self::unpatched(Kind::Leaf(None));

    pub(crate) const STRING: Self = Self::unpatched(Kind::Leaf(Some(Shape::String)));
    pub(crate) const UNTYPED: Self = Self::unpatched(Kind::Map(Shape::Json));

    const fn unpatched(kind: Kind) -> Self {
        Self { kind, patch: Patch { strategy: None, merge_key: None } }
    }

    /// Returns the node of a field or map entry.
    #[must_use]
    pub fn child(self, name: &str) -> Self {
        match self.kind {
            Kind::Object(ty) => ty.field(name).map_or_else(|| Self::element(Shape::Json), Self::of_field),
            Kind::Map(element) => Self::element(element),
            Kind::Leaf(Some(shape)) => Self::inside(shape, name),
            _ => Self::UNKNOWN,
        }
    }

    /// Returns the node of a list's items or a map's values.
    #[must_use]
    pub fn item(self) -> Self {
        match self.kind {
            Kind::Set(element) | Kind::Keyed(element, _) | Kind::Map(element) => Self::element(element),
            Kind::Leaf(Some(shape)) => shape.element().map_or(Self::UNKNOWN, Self::element),
            _ => Self::UNKNOWN,
        }
    }

    /// Returns the object type at this position, if any.
    #[must_use]
    pub fn ty(self) -> Option<&'static Type> {
        match self.kind {
            Kind::Object(ty) => Some(ty),
            Kind::Leaf(shape) => shape.and_then(Shape::object),
            _ => None,
        }
    }

    /// Returns the implicit value that upstream's Go type has in an unset field. Setting such a field does not count as
    /// adding it.
    #[must_use]
    pub fn implicit_value(self, name: &str) -> Option<&'static Value> {
        static EMPTY: LazyLock<Value> = LazyLock::new(|| Value::Object(Map::new()));
        let field = if let Kind::Object(ty) = self.kind { ty.field(name)? } else { return None };
        match field.shape {
            _ if field.by_value => Some(&EMPTY),
            Shape::List(_) if field.required && !field.omits_zero => Some(&Value::Null),
            _ => field.zero,
        }
    }

    fn of_field(field: &'static Field) -> Self {
        let kind = match (field.shape, &field.list) {
            (shape, _) if field.atomic => Kind::Leaf(Some(shape)),
            (Shape::List(element), ListKind::Set) => Kind::Set(*element),
            (Shape::List(element), ListKind::Map(keys)) => Kind::Keyed(*element, keys),
            (shape, _) => Self::plain(shape),
        };
        Self { kind, patch: field.patch }
    }

    fn element(shape: Shape) -> Self {
        let atomic = shape.object().is_some_and(|ty| ty.atomic);
        let kind = if atomic { Kind::Leaf(Some(shape)) } else { Self::plain(shape) };
        Self { kind, patch: Patch::default() }
    }

    fn inside(shape: Shape, name: &str) -> Self {
        match (shape.object(), shape) {
            (Some(ty), _) => ty.field(name).map_or(Self::UNKNOWN, Self::of_field),
            (None, Shape::Map(element)) => Self::element(*element),
            _ => Self::UNKNOWN,
        }
    }

    fn plain(shape: Shape) -> Kind {
        match shape {
            Shape::Ref(id) => Kind::Object(id.get()),
            Shape::Map(element) => Kind::Map(*element),
            Shape::Json => Kind::Map(Shape::Json),
            other => Kind::Leaf(Some(other)),
        }
    }
}
