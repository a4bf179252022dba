//! Custom resources: compiles a CustomResourceDefinition into an ordinary [`Kind`].
//!
//! Compiled versions are interned by content and never freed, so a kind is a `&'static` reference everywhere (ADR 109).
//! See <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/>.

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex, PoisonError};

use api_json::{Value, json};

use crate::field::Errors;
use crate::kinds::read::{is_true, items, text};
use crate::kinds::workload::scale;
use crate::kinds::writable::{self, Writable};
use crate::kinds::{
    ALL_VERBS, Column, Kind, NameRule, OWNER_INDEXES, OtherVersion, SelectableField, Storage, Subresource,
};
use crate::strict::DecodeError;
use crate::type_info::{Field, ListKind, Shape, Type};
use crate::{condition, default, meta, strict, type_info};

pub mod definition;
mod deprecation;
mod embedded;
mod formats;
#[doc(hidden)]
pub mod fuzz;
mod hooks;
mod path;
mod prune;
mod rules;
mod schema;
mod structural;
mod validation;
mod values;

pub use prune::DefaultsTooLarge;

use path::JsonPath;
use schema::{JsonType, Schema};

/// The type name of `ObjectMeta`.
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The CRD-specific parts of one version of a custom kind.
#[derive(Debug)]
pub struct Custom {
    /// The compiled OpenAPI schema.
    schema: &'static Schema,
    /// The schema in the form used for merging.
    ty: &'static Type,
    /// The JSON that this version was compiled from; also its interning key.
    source: &'static str,
    /// The JSONPath and type of each additional printer column.
    columns: Vec<(JsonPath, &'static str)>,
    /// Whether version conversion requires a webhook.
    pub converts: bool,
    /// The field paths of the scale subresource, if it is enabled.
    pub scale: Option<scale::ScalePaths>,
    /// The warning for clients, if this version is deprecated.
    pub deprecation: Option<&'static str>,
    /// Whether the CRD's spec was ever updated. If so, stored objects may lack defaults or contain removed fields.
    pub has_changed: bool,
}

/// Returns the served versions of a CRD as kinds. Empty until the CRD is established.
#[must_use]
pub fn kinds(definition: &Value) -> Vec<&'static Kind> {
    if !condition::holds(definition, "Established") {
        return Vec::new();
    }

    let versions = items(definition, "/spec/versions");
    let Some(stored) = versions.iter().find(|version| is_true(version, "/storage")) else { return Vec::new() };
    let stored = interned(definition, stored, None);

    let served = versions.iter().filter(|version| is_true(version, "/served"));
    let kind = |version: &Value| {
        if text(version, "/name") == stored.version { stored } else { interned(definition, version, Some(stored)) }
    };
    served.map(kind).collect()
}

/// Returns the kind of the storage version, even if that version is not served.
#[must_use]
pub fn stored(definition: &Value) -> Option<&'static Kind> {
    let stored = items(definition, "/spec/versions").iter().find(|version| is_true(version, "/storage"))?;
    Some(interned(definition, stored, None))
}

/// Returns the kind for one version of a CRD. Kinds are never freed, so each distinct one is compiled only once.
/// `stored` is the kind of the storage version, or `None` if this is that version.
fn interned(definition: &Value, version: &Value, stored: Option<&'static Kind>) -> &'static Kind {
    static INTERNED: LazyLock<Mutex<HashMap<&'static str, &'static Kind>>> = LazyLock::new(Mutex::default);
    let spec = &definition["spec"];
    let names = &definition["status"]["acceptedNames"];
    let stored_version = stored.map(|kind| kind.version);
    let converts = text(definition, "/spec/conversion/strategy") == "Webhook";
    let has_changed = meta::generation(definition) > 1;
    let deprecation = deprecation::warning(definition, version);
    // The key holds every input of `compile`. `raw_schema` relies on the version being first.
    let source =
        json!([version, spec["group"], names, spec["scope"], stored_version, converts, has_changed, deprecation]);
    let source = source.to_string();

    // Held while compiling, so that concurrent callers do not leak two copies.
    let mut known = INTERNED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(kind) = known.get(source.as_str()) {
        return kind;
    }

    let source = leak_str(&source);
    let kind = compile(definition, version, stored, source);
    known.insert(source, kind);
    kind
}

/// Leaks a string. Compiled kinds live as long as the process.
fn leak_str(text: &str) -> &'static str {
    Box::leak(text.to_owned().into_boxed_str())
}

fn leak_slice<T>(all: Vec<T>) -> &'static [T] {
    Box::leak(all.into_boxed_slice())
}

/// Builds and leaks the kind for one version of a CRD. `stored` is as in [`interned`], and `source` is its key there.
fn compile(definition: &Value, version: &Value, stored: Option<&'static Kind>, source: &'static str) -> &'static Kind {
    let spec = &definition["spec"];
    let names = &definition["status"]["acceptedNames"];
    let name_list =
        |field: &str| leak_slice(items(names, field).iter().filter_map(Value::as_str).map(leak_str).collect());
    let group = text(spec, "/group");
    let plural = text(names, "/plural");
    let kind = leak_str(text(names, "/kind"));
    let name = leak_str(text(version, "/name"));
    let type_name = leak_str(&type_name(group, name, kind));
    let schema: &Schema = Box::leak(Box::new(Schema::read(&version["schema"]["openAPIV3Schema"])));
    let printer_columns = items(version, "/additionalPrinterColumns");
    let has_status = version.pointer("/subresources/status").is_some();

    let custom = Custom {
        ty: root_type(type_name, schema),
        schema,
        columns: printer_columns
            .iter()
            .map(|one| (JsonPath::parse(text(one, "/jsonPath")), leak_str(text(one, "/type"))))
            .collect(),
        converts: text(spec, "/conversion/strategy") == "Webhook",
        scale: version.pointer("/subresources/scale").map(|paths| scale::ScalePaths {
            spec: pointer(text(paths, "/specReplicasPath")),
            status: pointer(text(paths, "/statusReplicasPath")),
            selector: Some(text(paths, "/labelSelectorPath")).filter(|path| !path.is_empty()).map(pointer),
        }),
        deprecation: deprecation::warning(definition, version).as_deref().map(leak_str),
        has_changed: meta::generation(definition) > 1,
        source,
    };

    let mut subresources = Vec::new();
    if has_status {
        subresources.push(Subresource::status(kind, type_name, writable::STATUS_ONLY));
    }
    if let Some(paths) = &custom.scale {
        let writable = Writable(leak_slice(vec![leak_str(&paths.spec)]));
        subresources.push(Subresource { writable, ..scale::subresource(hooks::bump_generation) });
    }

    let other = stored.map(|kind| OtherVersion { kind, to_storage: |_| {}, from_storage: |_| {} });
    Box::leak(Box::new(Kind {
        group: leak_str(group),
        version: name,
        kind,
        list_kind: leak_str(text(names, "/listKind")),
        plural: leak_str(plural),
        singular: leak_str(text(names, "/singular")),
        short_names: name_list("/shortNames"),
        categories: name_list("/categories"),
        namespaced: text(spec, "/scope") == "Namespaced",
        verbs: ALL_VERBS,
        subresources: leak_slice(subresources),
        type_name,
        storage: Some(Storage { prefix: leak_str(&format!("{group}/{plural}")), other }),
        name_rule: NameRule::DnsSubdomain,
        fields: leak_slice(items(version, "/selectableFields").iter().map(selectable).collect()),
        indexes: OWNER_INDEXES,
        columns: leak_slice(columns(printer_columns)),
        hooks: hooks::of(Box::leak(Box::new(custom)), has_status),
    }))
}

/// Builds the type name as upstream does: `com.example.stable.v1.CronTab`.
fn type_name(group: &str, version: &str, kind: &str) -> String {
    let mut parts: Vec<&str> = group.split('.').rev().collect();
    parts.extend([version, kind]);
    parts.join(".")
}

/// Converts a path such as `.spec.size` to a JSON pointer.
fn pointer(path: &str) -> String {
    path.replace('.', "/")
}

fn selectable(field: &Value) -> SelectableField {
    let path = text(field, "/jsonPath");
    let label = leak_str(path.trim_start_matches('.'));
    SelectableField { label, stored: label, pointers: leak_slice(vec![leak_str(&pointer(path))]), default: "" }
}

/// Returns the Name column followed by the CRD's printer columns, or by Age if it has none.
fn columns(printer_columns: &[Value]) -> Vec<Column> {
    use crate::kinds::columns::{AGE, NAME};
    let column = |one: &Value| Column {
        name: leak_str(text(one, "/name")),
        r#type: leak_str(text(one, "/type")),
        format: leak_str(text(one, "/format")),
        description: leak_str(match text(one, "/description") {
            "" => "Custom resource definition column (in JSONPath format)",
            description => description,
        }),
        priority: one.get("priority").and_then(Value::as_i64).and_then(|rank| rank.try_into().ok()).unwrap_or_default(),
        cell: |_, _| Value::Null,
    };

    let own = printer_columns.iter().map(column);
    std::iter::once(NAME).chain(own).chain(printer_columns.is_empty().then_some(AGE)).collect()
}

/// Builds the root type from the schema's properties plus `apiVersion`, `kind` and `metadata`.
fn root_type(name: &'static str, schema: &'static Schema) -> &'static Type {
    let implied = ["apiVersion", "kind", "metadata"];
    let own = schema.properties.iter().filter(|(name, _)| !implied.contains(&&**name));
    let mut fields: Vec<Field> = own.map(|(field, schema)| field_of(name, field, schema)).collect();
    let meta = type_info::ty(OBJECT_META).expect("ObjectMeta is a built-in type");

    fields.push(Field::custom("apiVersion", Shape::String, ListKind::Unmarked, false));
    fields.push(Field::custom("kind", Shape::String, ListKind::Unmarked, false));
    fields.push(Field::custom("metadata", Shape::custom(meta), ListKind::Unmarked, false));
    Type::custom(name, fields, false)
}

fn field_of(owner: &str, name: &'static str, schema: &'static Schema) -> Field {
    let path = format!("{owner}.{name}");
    // A default identifies a list item that omits one of its keys. Only a scalar can be a key.
    let default = schema.default.as_deref().filter(|default| !default.is_object() && !default.is_array());
    let default = default.map(|default| leak_str(&default.to_string()));

    let list = match &schema.list {
        ListKind::Unmarked => ListKind::Unmarked,
        ListKind::Atomic => ListKind::Atomic,
        ListKind::Set => ListKind::Set,
        ListKind::Map(keys) => ListKind::Map(keys.iter().map(AsRef::as_ref).collect()),
    };
    Field { default, ..Field::custom(name, shape(&path, schema), list, schema.atomic) }
}

/// Converts a schema to a shape. `path` becomes the name of the type if the schema has properties.
fn shape(path: &str, schema: &'static Schema) -> Shape {
    let leak = |shape: Shape| -> &'static Shape { Box::leak(Box::new(shape)) };
    match schema.json_type {
        JsonType::String => Shape::String,
        JsonType::Integer => Shape::Int64,
        JsonType::Number => Shape::Double,
        JsonType::Boolean => Shape::Bool,
        JsonType::IntOrString => Shape::IntOrString,
        JsonType::Anything => Shape::Json,
        JsonType::Array => Shape::List(leak(schema.items.as_deref().map_or(Shape::Json, |items| shape(path, items)))),
        JsonType::Object => match &schema.additional {
            Some(values) => Shape::Map(leak(shape(path, values))),
            None if schema.properties.is_empty() => Shape::Map(leak(Shape::Json)),
            None => {
                let fields = schema.properties.iter().map(|(name, schema)| field_of(path, name, schema));
                Shape::custom(Type::custom(leak_str(path), fields.collect(), schema.atomic))
            }
        },
    }
}

impl Custom {
    /// Returns the schema as written in the CRD. It is parsed on each call, because OpenAPI documents are built rarely
    /// and cached.
    #[must_use]
    pub fn raw_schema(&self) -> Value {
        let all: Value = serde_json::from_str(self.source).unwrap_or_default();
        all[0]["schema"]["openAPIV3Schema"].clone()
    }
}

impl Kind {
    /// Returns the type that describes how objects of this kind are merged.
    #[must_use]
    pub fn ty(&self) -> Option<&'static Type> {
        self.hooks.custom.map_or_else(|| type_info::ty(self.type_name), |custom| Some(custom.ty))
    }

    /// Normalizes an object to its type and drops unknown fields. See [`strict::conform`].
    ///
    /// # Errors
    /// Fails if a value has the wrong type. Values of custom kinds are validated later.
    pub fn conform(&self, object: &mut Value) -> Result<Vec<String>, DecodeError> {
        match self.hooks.custom {
            Some(custom) => prune::resource(object, custom.schema),
            None => strict::conform(object, type_info::ty(self.type_name)),
        }
    }

    /// Prunes unknown fields from a custom resource. Does nothing for built-in kinds.
    pub(crate) fn prune(&self, object: &mut Value) {
        // This cannot fail: stored objects have valid metadata.
        _ = self.hooks.custom.map(|custom| prune::resource(object, custom.schema));
    }

    /// Prunes and defaults a stored custom resource against the current CRD. As upstream, defaults come from the
    /// storage version. An object converted by a webhook is already in this version.
    ///
    /// `stored` is the kind of the storage version, or `None` if this is that version.
    pub(crate) fn normalize_stored(&self, object: &mut Value, stored: Option<&Self>) {
        let is_converted = stored.is_some() && text(object, "/apiVersion") == self.api_version();
        let written = stored.unwrap_or(self);
        if let Some(custom) = written.hooks.custom.filter(|custom| custom.has_changed && !is_converted) {
            written.prune(object);
            // A read returns the defaults that fit.
            _ = prune::default(object, custom.schema);
        }

        object["apiVersion"] = self.api_version().into();
        if stored.is_some() {
            self.prune(object);
        }
    }

    /// Like [`Self::try_default`], for an object that is not about to be stored. Adds the defaults that fit.
    pub fn default(&self, object: &mut Value) {
        _ = self.try_default(object);
    }

    /// Applies schema defaults, then the defaults that depend on other fields.
    ///
    /// # Errors
    /// If the defaults of a custom resource exceed their limit.
    pub fn try_default(&self, object: &mut Value) -> Result<(), DefaultsTooLarge> {
        match self.hooks.custom {
            Some(custom) => _ = prune::default(object, custom.schema)?,
            None => _ = type_info::ty(self.type_name).map(|ty| default::apply(object, ty)),
        }

        // Hooks ask for mutable access, which copies a shared spec even if they change nothing.
        let spec = object.get("spec").filter(|spec| spec.is_object()).cloned();
        (self.hooks.default)(object);
        if let Some(spec) = spec.filter(|spec| object["spec"] == *spec) {
            object["spec"] = spec;
        }
        Ok(())
    }

    /// Validates an object. `old` is the stored object on update. Common metadata is validated elsewhere.
    pub fn validate(&self, object: &Value, old: Option<&Value>, errors: &mut Errors) {
        // If a kind names the parts that it validates, an update that changes none of them needs no validation.
        let is_same = |old: &Value, part: &&str| object.pointer(part) == old.pointer(part);
        let validated = self.hooks.validated_parts;
        if old.is_some_and(|old| !validated.is_empty() && validated.iter().all(|part| is_same(old, part))) {
            return;
        }

        if let Some(custom) = self.hooks.custom {
            values::check(object, old, custom.schema, None, &values::budget(), errors);
            errors.ratchet(|object, errors| embedded::check(object, custom.schema, errors), object, old);
            rules::check(object, old, custom.schema, errors);
            if let Some(paths) = &custom.scale {
                errors.ratchet(|object, errors| scale::validate_paths(object, paths, errors), object, old);
            }
        }

        (self.hooks.validate)(object, errors);
        if let Some(old) = old {
            crate::expression::keep_stored_valid(errors, |stored| (self.hooks.validate)(old, stored));
        }
        errors.ratchet(self.hooks.validate_ratcheted, object, old);
    }

    /// Returns the cells of the object's Table row.
    #[must_use]
    pub fn cells(&self, object: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let Some(custom) = self.hooks.custom else {
            return self.columns.iter().map(|column| (column.cell)(object, now)).collect();
        };

        let (first, rest) = self.columns.split_at(1);
        let name = first.iter().map(|column| (column.cell)(object, now));
        if custom.columns.is_empty() {
            name.chain(rest.iter().map(|column| (column.cell)(object, now))).collect()
        } else {
            name.chain(custom.columns.iter().map(|(path, shown)| path.cell(object, shown, now))).collect()
        }
    }
}

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod tests;
