//! Adds what k8s-openapi's schemas omit but clients rely on: patch strategies (for kubectl), list types (for
//! server-side apply), group-version-kind markers, defaults, and upstream's schemas of special scalars.

use api::type_info::{self, Field, ListKind, Shape, Type};
use api_json::{Map, Value, json};

use super::{Dialect, group_version_kind};

/// Builds a replacement schema. `FORMS` lists the types that need one: name, v2 schema and v3 schema.
type Form = fn() -> Value;
const FORMS: &[(&str, Form, Form)] = &[
    (
        "io.k8s.apimachinery.pkg.api.resource.Quantity",
        || json!({ "type": "string" }),
        || json!({ "oneOf": [{ "type": "string" }, { "type": "number" }] }),
    ),
    (
        "io.k8s.apimachinery.pkg.util.intstr.IntOrString",
        || json!({ "type": "string", "format": "int-or-string" }),
        || json!({ "format": "int-or-string", "oneOf": [{ "type": "integer" }, { "type": "string" }] }),
    ),
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON", || json!({}), || json!({})),
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrArray", || json!({}), || json!({})),
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrBool", || json!({}), || json!({})),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOrStringArray",
        || json!({}),
        || json!({}),
    ),
];

/// Kinds that exist in every group and that k8s-openapi does not mark as kinds.
const COMMON_KINDS: &[(&str, &str)] = &[
    ("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions", "DeleteOptions"),
    ("io.k8s.apimachinery.pkg.apis.meta.v1.Status", "Status"),
];

/// Rewrites the schema of the type `name`.
pub(super) fn definition(name: &str, schema: &mut Value, dialect: Dialect) {
    if let Some((_, v2, v3)) = FORMS.iter().find(|(known, ..)| *known == name) {
        let mut form = if dialect == Dialect::V2 { v2() } else { v3() };
        form["description"] = schema["description"].take();
        *schema = form;
    }

    let Some(schema) = schema.as_object_mut() else { return };
    if let Some(ty) = type_info::ty(name) {
        fields(ty, schema, dialect);
    }
    if let Some(kind) = COMMON_KINDS.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind) {
        schema.insert("x-kubernetes-group-version-kind", json!([group_version_kind("", "v1", kind)]));
    }
}

/// Adds what the type table knows to a type's schema: required fields, defaults and the `x-kubernetes-*` extensions.
fn fields(ty: &Type, schema: &mut Map, dialect: Dialect) {
    let required: Vec<&str> = ty.fields.iter().filter(|field| field.required).map(|field| field.name).collect();
    if required.is_empty() {
        schema.remove("required");
    } else {
        schema.insert("required", json!(required));
    }

    if let Some((group, version, kind)) = ty.kind {
        schema.insert("x-kubernetes-group-version-kind", json!([group_version_kind(group, version, kind)]));
    }
    if ty.atomic {
        schema.insert("x-kubernetes-map-type", json!("atomic"));
    }

    let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) else { return };
    for field in &ty.fields {
        if let Some(property) = properties.get_mut(field.name) {
            add_extensions(field, property);
            references(property, dialect);
        }
    }
}

/// Adds a field's default and its list, map and patch extensions to its schema.
fn add_extensions(field: &Field, property: &mut Value) {
    // An atomic type is marked in its own schema, so a field of that type needs no mark.
    let own_atomic = field.atomic && field.shape.object().is_none_or(|ty| !ty.atomic);
    let (list_type, keys): (Option<&str>, &[&str]) = match &field.list {
        ListKind::Unmarked => (None, &[]),
        ListKind::Atomic => (Some("atomic"), &[]),
        ListKind::Set => (Some("set"), &[]),
        ListKind::Map(keys) => (Some("map"), keys),
    };

    let rows = [
        ("default", field.default_value()),
        ("x-kubernetes-list-map-keys", (!keys.is_empty()).then(|| json!(keys))),
        ("x-kubernetes-list-type", list_type.map(Value::from)),
        ("x-kubernetes-map-type", (own_atomic && !is_list(field.shape)).then(|| json!("atomic"))),
        ("x-kubernetes-patch-merge-key", field.patch.merge_key.map(Value::from)),
        ("x-kubernetes-patch-strategy", field.patch.strategy.map(Value::from)),
    ];
    for (key, value) in rows.into_iter().filter_map(|(key, value)| Some((key, value?))) {
        property[key] = value;
    }
}

fn is_list(shape: Shape) -> bool {
    matches!(shape, Shape::List(_))
}

/// OpenAPI 3.0 ignores the siblings of a `$ref`, so such a reference is wrapped in `allOf`.
pub(super) fn references(schema: &mut Value, dialect: Dialect) {
    let Some(object) = schema.as_object_mut().filter(|_| dialect == Dialect::V3) else { return };
    if object.len() > 1
        && let Some(reference) = object.remove("$ref")
    {
        object.insert("allOf", json!([{ "$ref": reference }]));
    }

    for inner in ["items", "additionalProperties"] {
        if let Some(inner) = object.get_mut(inner) {
            references(inner, dialect);
        }
    }
}
