//! The compiled form of a CRD's structural schema, used for pruning, defaulting and validation.
//!
//! Compiling never fails, because [`super::structural`] validates a schema when its CRD is written. See
//! <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#specifying-a-structural-schema>.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use api_json::Value;

use super::validation::{self, Validations};
use crate::bounds;
use crate::kinds::read::{is_true, items, text};
use crate::type_info::ListKind;

/// The schema keywords that [`Constraints`] holds.
const CONSTRAINT_KEYWORDS: &[&str] = &[
    "required",
    "enum",
    "minimum",
    "maximum",
    "multipleOf",
    "minLength",
    "minItems",
    "minProperties",
    "maxLength",
    "maxItems",
    "maxProperties",
    "pattern",
    "format",
    "allOf",
    "anyOf",
    "oneOf",
    "not",
];

/// A list's type. It owns its keys, because validating a CRD reads schemas that are dropped afterwards.
pub(super) type ListKeys = ListKind<Box<str>>;

/// The schema of one value.
#[derive(Debug, Default)]
pub(super) struct Schema {
    pub(super) json_type: JsonType,
    pub(super) nullable: bool,
    /// `x-kubernetes-preserve-unknown-fields`.
    pub(super) preserve: bool,
    /// `x-kubernetes-embedded-resource`: the value is a resource with its own metadata.
    pub(super) embedded: bool,
    /// Sorted by name.
    pub(super) properties: Box<[(Box<str>, Schema)]>,
    /// `additionalProperties`.
    pub(super) additional: Option<Box<Schema>>,
    pub(super) items: Option<Box<Schema>>,
    pub(super) default: Option<Box<Value>>,
    /// For each property that has a default: its index, and the bytes that the default adds to an object.
    pub(super) defaulted: Box<[(usize, usize)]>,
    pub(super) list: ListKeys,
    pub(super) atomic: bool,
    pub(super) validations: Option<Box<Validations>>,
    /// Whether this schema or a nested one has CEL rules.
    pub(super) has_rules: bool,
    /// Whether this schema or a nested one is an embedded resource.
    pub(super) has_embedded: bool,
    /// Boxed because most fields have none.
    rules: Option<Box<Constraints>>,
}

/// The JSON type that a schema requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum JsonType {
    #[default]
    Anything,
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
    IntOrString,
}

/// Constraints on a value beyond its type.
#[derive(Debug, Default)]
pub(super) struct Constraints {
    pub(super) required: Vec<String>,
    pub(super) allowed: Vec<Value>,
    /// The bound and whether it is exclusive.
    pub(super) minimum: Option<(f64, bool)>,
    pub(super) maximum: Option<(f64, bool)>,
    pub(super) multiple_of: Option<f64>,
    /// In characters, items or properties.
    pub(super) min_size: Option<usize>,
    pub(super) max_size: Option<usize>,
    /// Compiled on use, through a bounded cache: a definition can have thousands.
    pub(super) pattern: Option<String>,
    pub(super) format: String,
    pub(super) all_of: Vec<Schema>,
    pub(super) any_of: Vec<Schema>,
    pub(super) one_of: Vec<Schema>,
    pub(super) not: Option<Box<Schema>>,
    /// Cost units for checking one value against `required` and `allowed`.
    pub(super) cost: u64,
}

impl Schema {
    /// Returns the schema of a property, falling back to `additionalProperties`.
    pub(super) fn of(&self, name: &str) -> Option<&Self> {
        self.property(name).or(self.additional.as_deref())
    }

    /// Returns the schema of a declared property.
    pub(super) fn property(&self, name: &str) -> Option<&Self> {
        let found = self.properties.binary_search_by(|(known, _)| (**known).cmp(name));
        found.ok().map(|at| &self.properties[at].1)
    }

    pub(super) fn rules(&self) -> &Constraints {
        static NONE: LazyLock<Constraints> = LazyLock::new(Constraints::default);
        self.rules.as_deref().unwrap_or(&NONE)
    }

    /// Parses an OpenAPI schema, and precomputes which properties have defaults and whether any part has CEL rules.
    pub(super) fn read(raw: &Value) -> Self {
        let boxed = |field: &str| raw.get(field).filter(|one| one.is_object()).map(|one| Box::new(Self::read(one)));
        let properties = raw.get("properties").and_then(Value::as_object).into_iter().flatten();
        let allows_any = raw.get("additionalProperties") == Some(&Value::Bool(true));

        let mut schema = Self {
            json_type: JsonType::read(raw),
            nullable: is_true(raw, "/nullable"),
            preserve: is_true(raw, "/x-kubernetes-preserve-unknown-fields"),
            embedded: is_true(raw, "/x-kubernetes-embedded-resource"),
            // Sorted, because JSON maps iterate in key order.
            properties: properties.map(|(name, one)| (name.as_str().into(), Self::read(one))).collect(),
            additional: boxed("additionalProperties")
                .or_else(|| allows_any.then(|| Box::new(Self { preserve: true, ..Self::default() }))),
            items: boxed("items"),
            default: raw.get("default").cloned().map(Box::new),
            list: list(raw),
            atomic: text(raw, "/x-kubernetes-map-type") == "atomic",
            rules: CONSTRAINT_KEYWORDS
                .iter()
                .any(|word| raw.get(*word).is_some())
                .then(|| Box::new(Constraints::read(raw))),
            validations: validation::read(raw).map(Box::new),
            has_rules: false,
            has_embedded: false,
            defaulted: Box::default(),
        };

        let added = |(at, (name, property)): (usize, &(Box<str>, Self))| {
            // The two quotes and the colon take three bytes.
            Some((at, name.len() + property.default.as_ref()?.to_string().len() + 3))
        };
        schema.defaulted = schema.properties.iter().enumerate().filter_map(added).collect();

        let below = schema.properties.iter().map(|(_, one)| one).chain(schema.additional.as_deref());
        let mut below = below.chain(schema.items.as_deref());
        let has_rules = schema.validations.is_some() || below.clone().any(|one| one.has_rules);
        let has_embedded = schema.embedded || below.any(|one| one.has_embedded);
        schema.has_rules = has_rules;
        schema.has_embedded = has_embedded;
        schema
    }
}

impl JsonType {
    fn read(raw: &Value) -> Self {
        if is_true(raw, "/x-kubernetes-int-or-string") {
            return Self::IntOrString;
        }
        match text(raw, "/type") {
            "object" => Self::Object,
            "array" => Self::Array,
            "string" => Self::String,
            "integer" => Self::Integer,
            "number" => Self::Number,
            "boolean" => Self::Boolean,
            _ => Self::Anything,
        }
    }

    /// Returns the type name used in error messages.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Anything => "any",
            Self::Object => "object",
            Self::Array => "array",
            Self::String => "string",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::IntOrString => "integer,string",
        }
    }
}

fn list(raw: &Value) -> ListKeys {
    match text(raw, "/x-kubernetes-list-type") {
        "set" => ListKind::Set,
        "atomic" => ListKind::Atomic,
        "map" => {
            let keys = items(raw, "/x-kubernetes-list-map-keys").iter().filter_map(Value::as_str);
            let mut seen = BTreeSet::new();
            ListKind::Map(keys.filter(|key| seen.insert(*key)).map(Box::from).collect())
        }
        _ => ListKind::Unmarked,
    }
}

impl Constraints {
    fn read(raw: &Value) -> Self {
        let number = |field: &str| raw.get(field).and_then(Value::as_f64);
        let size = |fields: [&str; 3]| fields.iter().find_map(|field| raw.get(*field)?.as_u64()?.try_into().ok());
        let all = |field: &str| raw.get(field).and_then(Value::as_array).into_iter().flatten().map(Schema::read);
        let bound = |field: &str, exclusive: &str| Some((number(field)?, raw.get(exclusive) == Some(&true.into())));
        let required = raw.get("required").and_then(Value::as_array).into_iter().flatten();

        Self {
            cost: (bounds::steps(&raw["required"]) + bounds::steps(&raw["enum"]) / 4) as u64,
            required: required.filter_map(Value::as_str).map(str::to_owned).collect(),
            allowed: raw.get("enum").and_then(Value::as_array).cloned().unwrap_or_default(),
            minimum: bound("minimum", "exclusiveMinimum"),
            maximum: bound("maximum", "exclusiveMaximum"),
            multiple_of: number("multipleOf"),
            min_size: size(["minLength", "minItems", "minProperties"]),
            max_size: size(["maxLength", "maxItems", "maxProperties"]),
            pattern: raw.get("pattern").and_then(Value::as_str).map(str::to_owned),
            format: text(raw, "/format").to_owned(),
            all_of: all("allOf").collect(),
            any_of: all("anyOf").collect(),
            one_of: all("oneOf").collect(),
            not: raw.get("not").filter(|one| one.is_object()).map(|one| Box::new(Schema::read(one))),
        }
    }
}
