//! Custom resources: compiles a CustomResourceDefinition into an ordinary [`Kind`].
//!
//! See <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/>.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use api_json::{Value, json};

use crate::field::Errors;
use crate::kinds::read::{self, is_true, items, text};
use crate::kinds::workload::scale;
use crate::kinds::{Column, Hooks, Kind, Subresource, columns};
use crate::schema::Cursor;
use crate::strict::DecodeError;
use crate::{condition, default, meta, strict};

mod cursor;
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

pub use cursor::CustomNode;
pub use prune::DefaultsTooLarge;

use path::JsonPath;
use schema::Schema;

/// The type name of `ObjectMeta`.
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// One version of a custom kind.
#[derive(Debug)]
pub struct Custom {
    pub(crate) names: Names,
    pub(crate) namespaced: bool,
    /// The first segments of its objects' keys.
    pub(crate) prefix: String,
    /// The storage version, unless this is that version.
    pub(crate) stored: Option<Kind>,
    pub(crate) subresources: &'static [Subresource],
    pub(crate) hooks: &'static Hooks,
    pub(crate) fields: Vec<CustomField>,
    printer_columns: Vec<PrinterColumn>,
    /// Numbers the custom kinds that this process has compiled.
    pub(crate) serial: usize,
    /// Everything that this version was compiled from, as JSON.
    source: Box<str>,
    /// Compiled on first use. Most versions of most CRDs are never written to.
    schema: OnceLock<Schema>,
    /// Whether version conversion requires a webhook.
    pub converts: bool,
    /// The field paths of the scale subresource, if it is enabled.
    pub scale: Option<scale::ScalePaths>,
    /// The warning for clients, if this version is deprecated.
    pub deprecation: Option<String>,
    /// Whether the CRD's spec was ever updated. If so, stored objects may lack defaults or contain removed fields.
    pub has_changed: bool,
}

/// The names of a custom kind, which the accessors of [`Kind`] describe.
#[derive(Debug)]
pub(crate) struct Names {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) kind: String,
    pub(crate) list_kind: String,
    pub(crate) plural: String,
    pub(crate) singular: String,
    pub(crate) type_name: String,
    pub(crate) short_names: Vec<String>,
    pub(crate) categories: Vec<String>,
}

/// An entry of `selectableFields`.
#[derive(Debug)]
pub(crate) struct CustomField {
    /// The field's name in selectors.
    pub(crate) label: String,
    pointer: String,
}

/// An entry of `additionalPrinterColumns`.
#[derive(Debug)]
struct PrinterColumn {
    name: String,
    r#type: String,
    format: String,
    description: String,
    priority: i32,
    path: JsonPath,
}

/// Returns the served versions of a CRD as kinds. Empty until the CRD is established.
#[must_use]
pub fn kinds(definition: &Value) -> Vec<Kind> {
    if !condition::holds(definition, "Established") {
        return Vec::new();
    }

    let Some(stored) = stored(definition) else { return Vec::new() };
    let served = items(definition, "/spec/versions").iter().filter(|version| is_true(version, "/served"));
    let kind = |version: &Value| {
        if text(version, "/name") == stored.version() {
            return stored.clone();
        }
        compile(definition, version, Some(&stored))
    };
    served.map(kind).collect()
}

/// Returns the kind of the storage version, even if that version is not served.
#[must_use]
pub fn stored(definition: &Value) -> Option<Kind> {
    let stored = items(definition, "/spec/versions").iter().find(|version| is_true(version, "/storage"))?;
    Some(compile(definition, stored, None))
}

/// Builds the kind for one version of a CRD. `stored` is the storage version, or `None` if this is that version.
fn compile(definition: &Value, version: &Value, stored: Option<&Kind>) -> Kind {
    static COMPILED: AtomicUsize = AtomicUsize::new(0);

    let spec = &definition["spec"];
    let accepted_names = &definition["status"]["acceptedNames"];
    let converts = text(spec, "/conversion/strategy") == "Webhook";
    let has_changed = meta::generation(definition) > 1;
    let deprecation = deprecation::warning(definition, version);

    // `raw_schema` relies on the version being first.
    let source = json!([version, spec["group"], accepted_names, spec["scope"], converts, has_changed, deprecation]);

    let names = Names::read(text(spec, "/group"), text(version, "/name"), accepted_names);
    let has_status = version.pointer("/subresources/status").is_some();
    let scale = version.pointer("/subresources/scale").map(|paths| scale::ScalePaths {
        spec: pointer(text(paths, "/specReplicasPath")),
        status: pointer(text(paths, "/statusReplicasPath")),
        selector: Some(text(paths, "/labelSelectorPath")).filter(|path| !path.is_empty()).map(pointer),
    });

    Kind::of_custom(Custom {
        prefix: format!("{}/{}", names.group, names.plural),
        names,
        namespaced: text(spec, "/scope") == "Namespaced",
        stored: stored.cloned(),
        subresources: hooks::subresources(has_status, scale.is_some()),
        hooks: if has_status { &hooks::WITH_STATUS } else { &hooks::WITHOUT_STATUS },
        fields: items(version, "/selectableFields").iter().map(CustomField::read).collect(),
        printer_columns: items(version, "/additionalPrinterColumns").iter().map(PrinterColumn::read).collect(),
        serial: COMPILED.fetch_add(1, Ordering::Relaxed),
        source: source.to_string().into(),
        schema: OnceLock::new(),
        converts,
        scale,
        deprecation,
        has_changed,
    })
}

impl Names {
    fn read(group: &str, version: &str, accepted: &Value) -> Self {
        let list = |field: &str| items(accepted, field).iter().filter_map(Value::as_str).map(str::to_owned).collect();
        let kind = text(accepted, "/kind");

        Self {
            group: group.to_owned(),
            version: version.to_owned(),
            kind: kind.to_owned(),
            list_kind: text(accepted, "/listKind").to_owned(),
            plural: text(accepted, "/plural").to_owned(),
            singular: text(accepted, "/singular").to_owned(),
            type_name: type_name(group, version, kind),
            short_names: list("/shortNames"),
            categories: list("/categories"),
        }
    }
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

impl CustomField {
    fn read(field: &Value) -> Self {
        let path = text(field, "/jsonPath");
        Self { label: path.trim_start_matches('.').to_owned(), pointer: pointer(path) }
    }

    pub(crate) fn value(&self, object: &Value) -> String {
        read::at(object, &self.pointer).map(read::plain).unwrap_or_default()
    }
}

impl PrinterColumn {
    fn read(column: &Value) -> Self {
        let description = match text(column, "/description") {
            "" => "Custom resource definition column (in JSONPath format)",
            description => description,
        };

        Self {
            name: text(column, "/name").to_owned(),
            r#type: text(column, "/type").to_owned(),
            format: text(column, "/format").to_owned(),
            description: description.to_owned(),
            priority: column["priority"].as_i64().and_then(|rank| rank.try_into().ok()).unwrap_or_default(),
            path: JsonPath::parse(text(column, "/jsonPath")),
        }
    }

    fn heading(&self) -> Column<'_> {
        Column {
            name: &self.name,
            r#type: &self.r#type,
            format: &self.format,
            description: &self.description,
            priority: self.priority,
            cell: |_, _| Value::Null,
        }
    }
}

impl Custom {
    /// Returns the schema as written in the CRD. It is parsed on each call, because OpenAPI documents are built rarely
    /// and cached.
    #[must_use]
    pub fn raw_schema(&self) -> Value {
        let all: Value = serde_json::from_str(&self.source).unwrap_or_default();
        all[0]["schema"]["openAPIV3Schema"].clone()
    }

    fn schema(&self) -> &Schema {
        self.schema.get_or_init(|| Schema::read(&self.raw_schema()))
    }

    pub(crate) fn cursor(&self) -> Cursor<'_> {
        Cursor::Custom(CustomNode::root(self.schema()))
    }

    pub(crate) fn has_same_source(&self, other: &Self) -> bool {
        let has_same_storage = match (&self.stored, &other.stored) {
            (Some(stored), Some(other)) => stored.is(other),
            (stored, other) => stored.is_none() && other.is_none(),
        };
        std::ptr::eq(self, other) || (has_same_storage && self.source == other.source)
    }

    /// Returns the Name column followed by the CRD's printer columns, or by Age if it has none.
    pub(crate) fn columns(&self) -> Vec<Column<'_>> {
        let age = self.printer_columns.is_empty().then_some(columns::AGE);
        std::iter::once(columns::NAME)
            .chain(self.printer_columns.iter().map(PrinterColumn::heading))
            .chain(age)
            .collect()
    }
}

impl Kind {
    /// Normalizes an object to its type and drops unknown fields. See [`strict::conform`].
    ///
    /// # Errors
    /// Fails if a value has the wrong type. Values of custom kinds are validated later.
    pub fn conform(&self, object: &mut Value) -> Result<Vec<String>, DecodeError> {
        match self.custom() {
            Some(custom) => prune::resource(object, custom.schema()),
            None => strict::conform(object, self.ty()),
        }
    }

    /// Prunes unknown fields from a custom resource. Does nothing for built-in kinds.
    pub(crate) fn prune(&self, object: &mut Value) {
        // This cannot fail: stored objects have valid metadata.
        _ = self.custom().map(|custom| prune::resource(object, custom.schema()));
    }

    /// Prunes and defaults a stored custom resource against the current CRD. As upstream, defaults come from the
    /// storage version. An object converted by a webhook is already in this version.
    ///
    /// `stored` is the kind of the storage version, or `None` if this is that version.
    pub(crate) fn normalize_stored(&self, object: &mut Value, stored: Option<&Self>) {
        let is_converted = stored.is_some() && text(object, "/apiVersion") == self.api_version();
        let written = stored.unwrap_or(self);
        if let Some(custom) = written.custom().filter(|custom| custom.has_changed && !is_converted) {
            written.prune(object);
            // A read returns the defaults that fit.
            _ = prune::default(object, custom.schema());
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
        match self.custom() {
            Some(custom) => _ = prune::default(object, custom.schema())?,
            None => _ = self.ty().map(|ty| default::apply(object, ty)),
        }

        // Hooks ask for mutable access, which copies a shared spec even if they change nothing.
        let spec = object.get("spec").filter(|spec| spec.is_object()).cloned();
        (self.hooks().default)(object);
        if let Some(spec) = spec.filter(|spec| object["spec"] == *spec) {
            object["spec"] = spec;
        }
        Ok(())
    }

    /// Validates an object. `old` is the stored object on update. Common metadata is validated elsewhere.
    pub fn validate(&self, object: &Value, old: Option<&Value>, errors: &mut Errors) {
        // If a kind names the parts that it validates, an update that changes none of them needs no validation.
        let is_same = |old: &Value, part: &&str| object.pointer(part) == old.pointer(part);
        let validated = self.hooks().validated_parts;
        if old.is_some_and(|old| !validated.is_empty() && validated.iter().all(|part| is_same(old, part))) {
            return;
        }

        if let Some(custom) = self.custom() {
            values::check(object, old, custom.schema(), None, &values::budget(), errors);
            errors.ratchet(|object, errors| embedded::check(object, custom.schema(), errors), object, old);
            rules::check(object, old, custom.schema(), errors);
            if let Some(paths) = &custom.scale {
                errors.ratchet(|object, errors| scale::validate_paths(object, paths, errors), object, old);
            }
        }

        (self.hooks().validate)(object, errors);
        if let Some(old) = old {
            crate::expression::keep_stored_valid(errors, |stored| (self.hooks().validate)(old, stored));
        }
        errors.ratchet(self.hooks().validate_ratcheted, object, old);
    }

    /// Returns the cells of the object's Table row.
    #[must_use]
    pub fn cells(&self, object: &Value, now: jiff::Timestamp) -> Vec<Value> {
        match self.custom().filter(|custom| !custom.printer_columns.is_empty()) {
            Some(custom) => {
                let printed = custom.printer_columns.iter().map(|column| column.path.cell(object, &column.r#type, now));
                std::iter::once((columns::NAME.cell)(object, now)).chain(printed).collect()
            }
            None => self.columns().iter().map(|column| (column.cell)(object, now)).collect(),
        }
    }
}

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod tests;
