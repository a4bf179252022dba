//! Custom resources: compiles a CustomResourceDefinition into an ordinary [`Kind`].
//!
//! Compiled versions are interned by content and never freed, so a kind is a `&'static` reference everywhere (ADR 047).
//! See <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/>.

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex, PoisonError};

use serde_json::{Value, json};

use crate::facts::{Field, ListKind, Shape, Type};
use crate::field::Errors;
use crate::kinds::read::{is_true, items, text};
use crate::kinds::workload::scale;
use crate::kinds::{
    ALL_VERBS, Column, Kind, NameRule, OWNER_INDEXES, OtherVersion, SelectableField, Storage, Subresource,
};
use crate::strict::DecodeError;
use crate::{condition, default, facts, meta, strict};

pub mod definition;
mod deprecation;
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

use path::JsonPath;
use schema::{Is, Schema};

/// The type name of `ObjectMeta`.
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The CRD-specific parts of one version of a custom kind.
#[derive(Debug)]
pub struct Custom {
    /// The compiled OpenAPI schema.
    schema: Schema,
    /// The schema in the form used for merging.
    ty: &'static Type,
    /// The JSON that this version was compiled from; also its interning key.
    made_of: &'static str,
    /// The JSONPath and type of each additional printer column.
    columns: Vec<(JsonPath, &'static str)>,
    /// Whether version conversion requires a webhook.
    pub converts: bool,
    /// The field paths of the scale subresource, if it is enabled.
    pub scale: Option<scale::Places>,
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
    let kind = |version: &Value| match text(version, "/name") == stored.version {
        true => stored,
        false => interned(definition, version, Some(stored)),
    };
    served.map(kind).collect()
}

/// Returns the kind of the storage version, even if that version is not served.
#[must_use]
pub fn stored(definition: &Value) -> Option<&'static Kind> {
    let stored = items(definition, "/spec/versions").iter().find(|version| is_true(version, "/storage"))?;
    Some(interned(definition, stored, None))
}

fn interned(definition: &Value, version: &Value, stored: Option<&'static Kind>) -> &'static Kind {
    static KNOWN: LazyLock<Mutex<HashMap<&'static str, &'static Kind>>> = LazyLock::new(Mutex::default);
    let (spec, names) = (&definition["spec"], &definition["status"]["acceptedNames"]);
    let stored_version = stored.map(|kind| kind.version);
    let converts = text(definition, "/spec/conversion/strategy") == "Webhook";
    let has_changed = meta::generation(definition) > 1;
    let deprecation = deprecation::warning(definition, version);
    let made_of =
        json!([version, spec["group"], names, spec["scope"], stored_version, converts, has_changed, deprecation]);
    let made_of = made_of.to_string();
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(kind) = known.get(made_of.as_str()) {
        return kind;
    }
    let made_of = keep(&made_of);
    let kind = compile(definition, version, stored, made_of);
    known.insert(made_of, kind);
    kind
}

/// Leaks a string. Compiled kinds live as long as the process.
fn keep(text: &str) -> &'static str {
    Box::leak(text.to_owned().into_boxed_str())
}

fn keep_all<T>(all: Vec<T>) -> &'static [T] {
    Box::leak(all.into_boxed_slice())
}

fn compile(definition: &Value, version: &Value, stored: Option<&'static Kind>, made_of: &'static str) -> &'static Kind {
    let (spec, names) = (&definition["spec"], &definition["status"]["acceptedNames"]);
    let words = |field: &str| keep_all(items(names, field).iter().filter_map(Value::as_str).map(keep).collect());
    let (group, plural) = (text(spec, "/group"), text(names, "/plural"));
    let (kind, name) = (keep(text(names, "/kind")), keep(text(version, "/name")));
    let type_name = keep(&type_name(group, name, kind));
    let schema = Schema::read(&version["schema"]["openAPIV3Schema"]);
    let printed = items(version, "/additionalPrinterColumns");
    let has_status = version.pointer("/subresources/status").is_some();
    let custom = Custom {
        ty: root_type(type_name, &schema),
        schema,
        columns: printed.iter().map(|one| (JsonPath::read(text(one, "/jsonPath")), keep(text(one, "/type")))).collect(),
        converts: text(spec, "/conversion/strategy") == "Webhook",
        scale: version.pointer("/subresources/scale").map(|places| scale::Places {
            spec: pointer(text(places, "/specReplicasPath")),
            status: pointer(text(places, "/statusReplicasPath")),
            selector: Some(text(places, "/labelSelectorPath")).filter(|path| !path.is_empty()).map(pointer),
        }),
        deprecation: deprecation::warning(definition, version).as_deref().map(keep),
        has_changed: meta::generation(definition) > 1,
        made_of,
    };
    let mut subresources = Vec::new();
    if has_status {
        subresources.push(hooks::status(kind, type_name));
    }
    if custom.scale.is_some() {
        subresources.push(Subresource { ..scale::part(hooks::changed) });
    }
    let other = stored.map(|kind| OtherVersion { kind, to_storage: |_| {}, from_storage: |_| {} });
    Box::leak(Box::new(Kind {
        group: keep(group),
        version: name,
        kind,
        list_kind: keep(text(names, "/listKind")),
        plural: keep(plural),
        singular: keep(text(names, "/singular")),
        short_names: words("/shortNames"),
        categories: words("/categories"),
        namespaced: text(spec, "/scope") == "Namespaced",
        verbs: ALL_VERBS,
        subresources: keep_all(subresources),
        type_name,
        storage: Some(Storage { prefix: keep(&format!("{group}/{plural}")), other }),
        name_rule: NameRule::DnsSubdomain,
        fields: keep_all(items(version, "/selectableFields").iter().map(selectable).collect()),
        indexes: OWNER_INDEXES,
        columns: keep_all(columns(printed)),
        hooks: hooks::of(Box::leak(Box::new(custom)), has_status),
    }))
}

/// Builds the type name as upstream does: `com.example.stable.v1.CronTab`.
fn type_name(group: &str, version: &str, kind: &str) -> String {
    let mut words: Vec<&str> = group.split('.').rev().collect();
    words.extend([version, kind]);
    words.join(".")
}

/// Converts a path such as `.spec.size` to a JSON pointer.
fn pointer(path: &str) -> String {
    path.replace('.', "/")
}

fn selectable(field: &Value) -> SelectableField {
    let path = text(field, "/jsonPath");
    let label = keep(path.trim_start_matches('.'));
    SelectableField { label, stored: label, pointers: keep_all(vec![keep(&pointer(path))]), default: "" }
}

/// Returns the Name column followed by the CRD's printer columns, or by Age if it has none.
fn columns(printed: &[Value]) -> Vec<Column> {
    use crate::kinds::columns::{AGE, NAME};
    let column = |one: &Value| Column {
        name: keep(text(one, "/name")),
        r#type: keep(text(one, "/type")),
        format: keep(text(one, "/format")),
        description: keep(match text(one, "/description") {
            "" => "Custom resource definition column (in JSONPath format)",
            said => said,
        }),
        priority: one.get("priority").and_then(Value::as_i64).and_then(|rank| rank.try_into().ok()).unwrap_or_default(),
        cell: |_, _| Value::Null,
    };
    let own = printed.iter().map(column);
    std::iter::once(NAME).chain(own).chain(printed.is_empty().then_some(AGE)).collect()
}

/// Builds the root type from the schema's properties plus `apiVersion`, `kind` and `metadata`.
fn root_type(name: &'static str, schema: &Schema) -> &'static Type {
    let implied = ["apiVersion", "kind", "metadata"];
    let own = schema.properties.iter().filter(|(name, _)| !implied.contains(name));
    let mut fields: Vec<Field> = own.map(|(field, schema)| field_of(name, field, schema)).collect();
    let meta = facts::ty(OBJECT_META).expect("ObjectMeta is a built-in type");
    fields.push(Field::own("apiVersion", Shape::String, ListKind::Unmarked, false));
    fields.push(Field::own("kind", Shape::String, ListKind::Unmarked, false));
    fields.push(Field::own("metadata", Shape::own(meta), ListKind::Unmarked, false));
    Type::own(name, fields)
}

fn field_of(owner: &str, name: &'static str, schema: &Schema) -> Field {
    let path = format!("{owner}.{name}");
    Field::own(name, shape(&path, schema), schema.list.clone(), schema.atomic)
}

fn shape(path: &str, schema: &Schema) -> Shape {
    let kept = |shape: Shape| -> &'static Shape { Box::leak(Box::new(shape)) };
    match schema.is {
        Is::String => Shape::String,
        Is::Integer => Shape::Int64,
        Is::Number => Shape::Double,
        Is::Boolean => Shape::Bool,
        Is::IntOrString => Shape::IntOrString,
        Is::Anything => Shape::Json,
        Is::Array => Shape::List(kept(schema.items.as_deref().map_or(Shape::Json, |items| shape(path, items)))),
        Is::Object => match &schema.additional {
            Some(values) => Shape::Map(kept(shape(path, values))),
            None if schema.properties.is_empty() => Shape::Map(kept(Shape::Json)),
            None => {
                let fields = schema.properties.iter().map(|(name, schema)| field_of(path, name, schema));
                Shape::own(Type::own(keep(path), fields.collect()))
            }
        },
    }
}

impl Custom {
    /// Returns the schema as written in the CRD. It is parsed on each call, because OpenAPI documents are built rarely
    /// and cached.
    #[must_use]
    pub fn written(&self) -> Value {
        let all: Value = serde_json::from_str(self.made_of).unwrap_or_default();
        all[0]["schema"]["openAPIV3Schema"].clone()
    }
}

impl Kind {
    /// Returns the type that describes how objects of this kind are merged.
    #[must_use]
    pub fn ty(&self) -> Option<&'static Type> {
        self.hooks.custom.map_or_else(|| facts::ty(self.type_name), |custom| Some(custom.ty))
    }

    /// Normalizes an object to its type and drops unknown fields. See [`strict::conform`].
    ///
    /// # Errors
    /// Fails if a value has the wrong type. Values of custom kinds are validated later.
    pub fn conform(&self, object: &mut Value) -> Result<Vec<String>, DecodeError> {
        match self.hooks.custom {
            Some(custom) => prune::whole(object, &custom.schema),
            None => strict::conform(object, facts::ty(self.type_name)),
        }
    }

    /// Prunes unknown fields from a custom resource. Does nothing for built-in kinds.
    pub(crate) fn prune(&self, object: &mut Value) {
        // This cannot fail: stored objects have valid metadata.
        _ = self.hooks.custom.map(|custom| prune::whole(object, &custom.schema));
    }

    /// Prunes and defaults a stored custom resource against the current CRD. As upstream, defaults come from the
    /// storage version. An object converted by a webhook is already in this version.
    pub(crate) fn bring_up_to_date(&self, object: &mut Value, stored: Option<&Self>) {
        let is_converted = stored.is_some() && text(object, "/apiVersion") == self.api_version();
        let written = stored.unwrap_or(self);
        if let Some(custom) = written.hooks.custom.filter(|custom| custom.has_changed && !is_converted) {
            written.prune(object);
            prune::default(object, &custom.schema);
        }
        object["apiVersion"] = self.api_version().into();
        if stored.is_some() {
            self.prune(object);
        }
    }

    /// Applies schema defaults, then the defaults that depend on other fields.
    pub fn default(&self, object: &mut Value) {
        match self.hooks.custom {
            Some(custom) => _ = prune::default(object, &custom.schema),
            None => _ = facts::ty(self.type_name).map(|ty| default::apply(object, ty)),
        }
        (self.hooks.default)(object);
    }

    /// Validates an object. `old` is the stored object on update. Common metadata is validated elsewhere.
    pub fn validate(&self, object: &Value, old: Option<&Value>, errors: &mut Errors) {
        if let Some(custom) = self.hooks.custom {
            values::check(object, old, &custom.schema, None, &values::budget(), errors);
            rules::check(object, old, &custom.schema, errors);
        }
        (self.hooks.validate)(object, errors);
        if let Some(old) = old {
            crate::expression::keep_stored_valid(errors, |stored| (self.hooks.validate)(old, stored));
        }
    }

    /// Returns the cells of the object's Table row.
    #[must_use]
    pub fn cells(&self, object: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let Some(custom) = self.hooks.custom else {
            return self.columns.iter().map(|column| (column.cell)(object, now)).collect();
        };
        let (first, rest) = self.columns.split_at(1);
        let name = first.iter().map(|column| (column.cell)(object, now));
        match custom.columns.is_empty() {
            true => name.chain(rest.iter().map(|column| (column.cell)(object, now))).collect(),
            false => name.chain(custom.columns.iter().map(|(path, shown)| path.cell(object, shown, now))).collect(),
        }
    }
}

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod tests;
