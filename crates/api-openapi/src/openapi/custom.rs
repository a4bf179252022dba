//! Renders the OpenAPI schema of a custom kind.

use std::sync::LazyLock;

use api_json::{Map, Value, json};

use super::{Dialect, Resource, enrich, group_version_kind};
use crate::schemas;

/// The type name of `ObjectMeta`.
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The marker that allows fields which the schema does not declare.
const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

/// The fields that every object has, with the same descriptions as in built-in kinds, for `kubectl explain`.
static COMMON: LazyLock<Vec<(&str, Value)>> = LazyLock::new(|| {
    let any = schemas::definitions(schemas::find("", "v1", "ConfigMap").into_iter(), "#/");
    let about = |field: &str| any["io.k8s.api.core.v1.ConfigMap"]["properties"][field]["description"].clone();
    vec![
        ("apiVersion", json!({ "type": "string", "description": about("apiVersion") })),
        ("kind", json!({ "type": "string", "description": about("kind") })),
        ("metadata", json!({ "description": about("metadata") })),
    ]
});

/// Keywords that are dropped for OpenAPI v2.
const NOT_IN_V2: &[&str] = &["anyOf", "oneOf", "not", "default", "nullable"];

/// Returns the type name and schema of a custom kind.
pub(super) fn definition(resource: &Resource, dialect: Dialect) -> Option<(String, Value)> {
    let (name, custom) = resource.custom?;
    let mut schema = custom.raw_schema();
    if dialect == Dialect::V2 && schema.get(PRESERVE) == Some(&Value::Bool(true)) {
        // OpenAPI v2 clients reject unknown fields if a schema declares any properties.
        schema = json!({ "type": "object" });
    } else {
        if dialect == Dialect::V2 {
            simplify(&mut schema);
        }

        for (field, about) in &*COMMON {
            let mut property = about.clone();
            if *field == "metadata" {
                property["$ref"] = dialect.reference(OBJECT_META)["$ref"].take();
                enrich::references(&mut property, dialect);
            }
            schema["properties"][field] = property;
        }
    }

    let own = group_version_kind(resource.group, resource.version, resource.kind);
    schema["x-kubernetes-group-version-kind"] = json!([own]);
    Some((name.to_owned(), schema))
}

/// Simplifies a schema for OpenAPI v2. Int-or-string, nullable and free-form values become untyped.
fn simplify(schema: &mut Value) {
    let Some(fields) = schema.as_object_mut() else { return };

    let is_set = |name: &str| fields.get(name) == Some(&Value::Bool(true));
    let is_int_or_string = is_set("x-kubernetes-int-or-string");
    let preserves_unknown = is_set(PRESERVE);
    let is_nullable = is_set("nullable");
    if is_int_or_string || preserves_unknown || is_nullable {
        fields.retain(|name, _| name.starts_with("x-") || name == "description");
    }

    fields.retain(|name, _| !NOT_IN_V2.contains(&name.as_str()));

    let below = |fields: &mut Map, name: &str| fields.get_mut(name).map(simplify);
    below(fields, "items");
    below(fields, "additionalProperties");
    if let Some(properties) = fields.get_mut("properties").and_then(Value::as_object_mut) {
        properties.values_mut().for_each(simplify);
    }
}
