//! Derives the merge behavior at each position of a custom resource from its CRD's schema.

use api_json::Value;

use super::schema::{JsonType, Schema};
use super::{OBJECT_META, prune};
use crate::schema::{Cursor, Node, Structure};
use crate::strict::DecodeError;
use crate::type_info::{self, ListKind};

/// A position in a CRD's schema.
#[derive(Clone, Copy, Debug)]
pub struct CustomNode<'a> {
    schema: &'a Schema,
    place: Place,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Root,
    Field,
    /// An item of a list, or a value of a map. Existing `managedFields` rely on such a list being atomic, and on such a
    /// map not being so.
    Element,
}

impl<'a> CustomNode<'a> {
    pub(super) fn root(schema: &'a Schema) -> Self {
        Self { schema, place: Place::Root }
    }

    pub(crate) fn structure(self) -> Structure {
        let Self { schema, place } = self;
        let is_field = place == Place::Field;

        match (schema.json_type, &schema.list) {
            _ if place == Place::Root => Structure::Fields,
            _ if schema.atomic && (is_field || self.has_properties()) => Structure::Leaf,
            (JsonType::Object | JsonType::Anything, _) => Structure::Fields,
            (JsonType::Array, ListKind::Set) if is_field => Structure::Set,
            (JsonType::Array, ListKind::Map(_)) if is_field => Structure::Keyed,
            _ => Structure::Leaf,
        }
    }

    pub(crate) fn child(self, name: &str) -> Cursor<'a> {
        if self.place == Place::Root {
            match name {
                "apiVersion" | "kind" => return Cursor::BuiltIn(Node::STRING),
                "metadata" => return type_info::ty(OBJECT_META).expect("ObjectMeta is a built-in type").into(),
                _ => {}
            }
        }

        if self.has_properties() {
            Self::at(self.schema.property(name), Place::Field)
        } else {
            Self::at(self.values(), Place::Element)
        }
    }

    pub(crate) fn item(self) -> Cursor<'a> {
        let items = self.schema.items.as_deref().filter(|_| self.schema.json_type == JsonType::Array);
        Self::at(items.or(self.values()), Place::Element)
    }

    pub(crate) fn declares(self, name: &str) -> bool {
        let is_implied = self.place == Place::Root && ["apiVersion", "kind", "metadata"].contains(&name);
        let is_property = self.has_properties() && self.schema.property(name).is_some();
        self.structure() == Structure::Fields && (is_implied || is_property)
    }

    pub(crate) fn is_untyped(self) -> bool {
        let has_typed_values = self.values().is_some_and(|values| values.json_type != JsonType::Anything);
        self.structure() == Structure::Fields && !self.has_properties() && !has_typed_values
    }

    pub(crate) fn is_string(self) -> bool {
        self.schema.json_type == JsonType::String
    }

    pub(crate) fn keys(self) -> Vec<&'a str> {
        match &self.schema.list {
            ListKind::Map(keys) => keys.iter().map(AsRef::as_ref).collect(),
            _ => Vec::new(),
        }
    }

    /// Only a scalar can be a key.
    pub(crate) fn key_default(self, name: &str) -> Option<Value> {
        let default = self.schema.items.as_deref()?.property(name)?.default.as_deref()?;
        (!default.is_object() && !default.is_array()).then(|| default.clone())
    }

    pub(crate) fn conform(self, object: &mut Value) -> Result<Vec<String>, DecodeError> {
        prune::resource(object, self.schema)
    }

    fn at(schema: Option<&'a Schema>, place: Place) -> Cursor<'a> {
        schema.map_or(Cursor::BuiltIn(Node::UNTYPED), |schema| Cursor::Custom(Self { schema, place }))
    }

    /// Returns whether this is an object with declared fields, as opposed to a map.
    fn has_properties(self) -> bool {
        let Schema { json_type, additional, properties, .. } = self.schema;
        self.place == Place::Root || (*json_type == JsonType::Object && additional.is_none() && !properties.is_empty())
    }

    /// Returns the schema of a map's values.
    fn values(self) -> Option<&'a Schema> {
        self.schema.additional.as_deref().filter(|_| self.schema.json_type == JsonType::Object)
    }
}
