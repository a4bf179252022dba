//! The CEL type of an OpenAPI schema, and the sizes that its values can have.
//!
//! See <https://kubernetes.io/docs/reference/using-api/cel/#type-system-integration>.

use std::collections::{BTreeMap, BTreeSet};

use api_json::{Value, json};

use crate::names;
use crate::types::{Fields, Type};

/// Maximum size of a request, in bytes. It limits the size of a value whose schema has no limit.
const REQUEST_BYTES: u64 = 3 << 20;

/// Bytes of an empty string, list or object in JSON: two quotes or brackets.
const EMPTY_BYTES: u64 = 2;

/// Bytes that a field adds to its name and value: two quotes, a colon and a comma.
const FIELD_PUNCTUATION_BYTES: u64 = 4;

/// Bytes that upstream counts for a map entry besides its value: a quoted key, a colon and a comma.
const ENTRY_OVERHEAD_BYTES: u64 = 6;

/// Bytes between the quotes or brackets of a value that fills a request.
const CONTENT_BYTES: u64 = REQUEST_BYTES - EMPTY_BYTES;

/// Maximum length of an object's name.
const NAME_LENGTH: u64 = 253;

/// A schema as CEL sees it.
#[derive(Debug)]
pub struct SchemaType {
    shape: Shape,
    /// The largest number of bytes, items or entries. Upstream counts objects, numbers and booleans as empty.
    max_size: u64,
    /// Bytes of the shortest value in JSON.
    min_bytes: u64,
}

#[derive(Debug)]
enum Shape {
    Scalar(Type<'static>),
    List(Box<SchemaType>),
    Map(Box<SchemaType>),
    /// By escaped name.
    Object(BTreeMap<String, SchemaType>),
}

impl SchemaType {
    /// Reads a schema. A resource also has `apiVersion`, `kind` and `metadata`. Returns `None` if the schema, or that of its
    /// items, declares no type: rules cannot access such a value.
    #[must_use]
    pub fn of(schema: &Value, is_resource: bool) -> Option<Self> {
        let scalar = |ty, max_size, min_bytes| Self { shape: Shape::Scalar(ty), max_size, min_bytes };
        let limit = |name: &str, each: u64| schema[name].as_u64().unwrap_or(CONTENT_BYTES / each);
        // `maxLength` counts code points, which take up to four bytes.
        let max_bytes = schema["maxLength"].as_u64().map(|length| length.saturating_mul(4));
        if schema["x-kubernetes-int-or-string"] == true {
            return Some(scalar(Type::Any, max_bytes.unwrap_or(CONTENT_BYTES), 1));
        }

        // The smallest sizes are those of `true`, `0`, `"2006-01-02T15:04:05"`, `"2006-01-02"` and `"0"`. The largest
        // sizes of times and durations are upstream's.
        Some(match (schema["type"].as_str()?, schema["format"].as_str().unwrap_or_default()) {
            ("boolean", _) => scalar(Type::Bool, 0, 4),
            ("integer", _) => scalar(Type::Int, 0, 1),
            ("number", _) => scalar(Type::Double, 0, 1),
            ("string", "date-time") => scalar(Type::Time, 32, 21),
            ("string", "date") => scalar(Type::Time, 12, 12),
            ("string", "duration") => scalar(Type::Duration, 32, 3),
            ("string", "byte") => scalar(Type::Bytes, limit("maxLength", 1), EMPTY_BYTES),
            ("string", _) => {
                let allowed = schema["enum"].as_array().into_iter().flatten();
                let longest = allowed.map(|value| value.as_str().map_or(0, str::len) as u64).max();
                scalar(Type::Text, max_bytes.or(longest).unwrap_or(CONTENT_BYTES), EMPTY_BYTES)
            }
            ("array", _) => {
                // Each item is followed by a comma.
                let item = Self::of(&schema["items"], false)?;
                Self {
                    max_size: limit("maxItems", item.min_bytes + 1),
                    min_bytes: EMPTY_BYTES,
                    shape: Shape::List(item.into()),
                }
            }
            ("object", _) if schema["additionalProperties"].is_object() => {
                let value = Self::of(&schema["additionalProperties"], false)?;
                let max_size = limit("maxProperties", value.min_bytes + ENTRY_OVERHEAD_BYTES);
                Self { max_size, min_bytes: EMPTY_BYTES, shape: Shape::Map(value.into()) }
            }
            ("object", _) => Self::object(schema, is_resource || schema["x-kubernetes-embedded-resource"] == true),
            _ => return None,
        })
    }

    /// Reads an object with named properties. Properties without a type are left out.
    fn object(schema: &Value, is_resource: bool) -> Self {
        let required: BTreeSet<&str> =
            schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        let declared = schema["properties"].as_object().into_iter().flatten();
        let mut properties: BTreeMap<&str, &Value> =
            declared.map(|(name, property)| (name.as_str(), property)).collect();

        // Every resource has these standard fields. Unless the schema declares all of them, plain definitions
        // replace those that it does declare, and only the lengths of names are limited.
        let is_declared = |path: &&str| schema.pointer(&format!("/properties/{path}/type")).is_some();
        let standard = ["apiVersion", "kind", "metadata/properties/name", "metadata/properties/generateName"];
        let implied = (is_resource && !standard.iter().all(is_declared)).then(|| {
            let text = json!({ "type": "string" });
            let name = |field: &str, limit: u64| {
                let declared = schema["properties"]["metadata"]["properties"][field]["maxLength"].as_u64();
                json!({ "type": "string", "maxLength": declared.map_or(limit, |length| length.min(limit)) })
            };

            // A generated name has a suffix of at least one character.
            let names =
                json!({ "name": name("name", NAME_LENGTH), "generateName": name("generateName", NAME_LENGTH - 1) });
            let metadata = json!({ "type": "object", "properties": names });
            [("apiVersion", text.clone()), ("kind", text), ("metadata", metadata)]
        });
        properties.extend(implied.iter().flatten().map(|(name, property)| (*name, property)));

        let mut fields = BTreeMap::new();
        // The shortest object has only the required fields that have no default.
        let mut min_bytes = EMPTY_BYTES;
        for (name, property) in properties {
            let Some(field) = Self::of(property, false) else { continue };
            if required.contains(name) && property["default"].is_null() {
                min_bytes += name.len() as u64 + field.min_bytes + FIELD_PUNCTUATION_BYTES;
            }
            fields.insert(names::escaped(name), field);
        }

        Self { shape: Shape::Object(fields), max_size: 0, min_bytes }
    }

    /// The type of the schema's values.
    #[must_use]
    pub fn ty(&self) -> Type<'_> {
        match &self.shape {
            Shape::Scalar(ty) => ty.clone(),
            Shape::List(item) => Type::list(item.ty()),
            Shape::Map(value) => Type::map(Type::Text, value.ty()),
            Shape::Object(_) => Type::Object(self),
        }
    }

    /// How many values of this schema fit in one request.
    #[must_use]
    pub fn max_per_request(&self) -> u64 {
        REQUEST_BYTES / (self.min_bytes + 1)
    }

    /// The largest size of the value at a path, for [`crate::Checked::cost`]. As upstream, any first step means the root.
    #[must_use]
    pub fn max_size(&self, path: &[&str]) -> Option<u64> {
        let mut current = self;
        for (index, step) in path.iter().enumerate().skip(1) {
            current = match (&current.shape, *step) {
                (Shape::List(inner) | Shape::Map(inner), "@items" | "@values") => inner,
                // A schema cannot limit the length of a key, and upstream counts it as zero.
                (Shape::Map(_), "@keys") if index + 1 == path.len() => return Some(0),
                (Shape::Object(fields), name) => fields.get(name)?,
                _ => return None,
            };
        }

        Some(current.max_size)
    }
}

impl Fields for SchemaType {
    fn name(&self) -> &'static str {
        "object"
    }

    fn field(&self, name: &str) -> Option<Type<'_>> {
        let Shape::Object(fields) = &self.shape else { return None };
        if names::is_reserved(name) { fields.get(&names::escaped(name)) } else { fields.get(name) }.map(Self::ty)
    }
}
