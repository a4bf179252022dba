//! Checks that a CRD schema is structural, which pruning and defaulting require.
//!
//! See
//! <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#specifying-a-structural-schema>.

use std::collections::BTreeSet;

use api_cel::Steps;
use api_json::Value;

use super::schema::Schema;
use super::{prune, validation, values};
use crate::field::{Errors, Path};
use crate::kinds::read::{is_true, text};

/// The position of a schema within its parent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// JSON Schema keywords that OpenAPI or Kubernetes does not support.
const UNSUPPORTED: &[&str] = &[
    "$ref",
    "additionalItems",
    "definitions",
    "dependencies",
    "deprecated",
    "discriminator",
    "id",
    "patternProperties",
    "readOnly",
    "writeOnly",
    "xml",
];

/// Keywords forbidden under `allOf`, `anyOf`, `oneOf` and `not`, with their error messages.
const NOT_NESTED: &[(&str, &str)] = &[
    ("type", "must be empty to be structural"),
    ("additionalProperties", "must be undefined to be structural"),
    ("default", "must be undefined to be structural"),
    ("title", "must be empty to be structural"),
    ("description", "must be empty to be structural"),
    ("nullable", "must be false to be structural"),
    ("x-kubernetes-preserve-unknown-fields", "must be false to be structural"),
    ("x-kubernetes-embedded-resource", "must be false to be structural"),
    ("x-kubernetes-int-or-string", "must be false to be structural"),
    ("x-kubernetes-list-map-keys", "must be empty to be structural"),
    ("x-kubernetes-list-type", "must be undefined to be structural"),
];

/// Checks the schema of a version. Checking its defaults is charged to `steps`.
pub(super) fn check(schema: &Value, at: &Path<'_>, steps: &Steps, errors: &mut Errors) {
    let before = errors.0.len();
    check_structure(schema, Level::Root, at, errors);
    defaults(schema, None, at, steps, errors);
    if errors.0.len() == before {
        // CEL rules can be type-checked only against a valid schema.
        validation::text::check(schema, at, errors);
    }
}

/// Checks that a schema and all schemas below it are structural. `position` says whether it is the root, a field or a
/// list item.
fn check_structure(schema: &Value, position: Level, at: &Path<'_>, errors: &mut Errors) {
    let kind = text(schema, "/type");
    let flag = |name: &str| schema.get(name) == Some(&Value::Bool(true));

    for name in UNSUPPORTED.iter().filter(|name| schema.get(**name).is_some()) {
        errors.forbidden(&at.child(name), format!("{name} is not supported"));
    }
    if flag("uniqueItems") {
        let why = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.forbidden(&at.child("uniqueItems"), why);
    }

    match schema.get("items") {
        None if kind == "array" => errors.required(&at.child("items"), "must be specified"),
        Some(Value::Array(_)) => errors.forbidden(&at.child("items"), "items must be a schema object and not an array"),
        Some(items) => check_structure(items, Level::Item, &at.child("items"), errors),
        None => {}
    }

    let properties = schema.get("properties").and_then(Value::as_object);
    for (name, property) in properties.into_iter().flatten() {
        check_structure(property, Level::Field, &at.child("properties").key(name), errors);
    }

    if let Some(additional) = schema.get("additionalProperties") {
        let path = at.child("additionalProperties");
        if position == Level::Root {
            errors.forbidden(&path, "must not be used at the root");
        }
        if properties.is_some_and(|all| !all.is_empty()) && *additional != Value::Bool(true) {
            errors.forbidden(&path, "additionalProperties and properties are mutual exclusive");
        }
        if additional.is_object() {
            check_structure(additional, Level::Field, &path, errors);
        }
    }

    typed(schema, position, at, errors);
    lists(schema, at, errors);
    nested_all(schema, schema, at, errors);
    pattern(schema, at, errors);
}

fn pattern(schema: &Value, at: &Path<'_>, errors: &mut Errors) {
    if let Some(Err(why)) = schema.get("pattern").and_then(Value::as_str).map(api_cel::regexp::validate) {
        let why = format!("must be a valid regular expression, but isn't: {why}");
        errors.invalid(&at.child("pattern"), text(schema, "/pattern"), why);
    }
}

/// Checks that a schema has a type, and that the root and embedded resources are objects.
fn typed(schema: &Value, position: Level, at: &Path<'_>, errors: &mut Errors) {
    let kind = text(schema, "/type");
    let flag = |name: &str| schema.get(name) == Some(&Value::Bool(true));
    let preserves_unknown = flag("x-kubernetes-preserve-unknown-fields");
    let int_or_string = flag("x-kubernetes-int-or-string");
    let embedded = flag("x-kubernetes-embedded-resource");
    let path = at.child("type");

    if embedded && !preserves_unknown && schema.get("properties").is_none() {
        let why =
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.required(&at.child("properties"), why);
    }

    let property_type = |name: &str| schema.pointer(&format!("/properties/{name}/type")).and_then(Value::as_str);
    match kind {
        "" if embedded => errors.required(&path, "must be object if x-kubernetes-embedded-resource is true"),
        "" if int_or_string || preserves_unknown => {}
        "" => errors.required(
            &path,
            match position {
                Level::Root => "must not be empty at the root",
                Level::Item => "must not be empty for specified array items",
                Level::Field => "must not be empty for specified object fields",
            },
        ),
        other if embedded && other != "object" => {
            errors.invalid(&path, other, "must be object if x-kubernetes-embedded-resource is true");
        }
        other if position == Level::Root && other != "object" => {
            errors.invalid(&path, other, "must be object at the root")
        }
        _ => {}
    }

    if int_or_string && preserves_unknown {
        let path = at.child("x-kubernetes-preserve-unknown-fields");
        errors.invalid(&path, true, "must be false if x-kubernetes-int-or-string is true");
    }

    if position != Level::Root && !embedded {
        return;
    }

    for (name, expected) in [("kind", "string"), ("apiVersion", "string"), ("metadata", "object")] {
        if let Some(found) = property_type(name).filter(|found| *found != expected) {
            let path = at.child("properties");
            errors.invalid(&path.key(name).child("type"), found, format!("must be {expected}"));
        }
    }

    let metadata = schema.pointer("/properties/metadata/properties").and_then(Value::as_object);
    if position == Level::Root
        && metadata.is_some_and(|all| all.keys().any(|name| !["name", "generateName"].contains(&name.as_str())))
    {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.forbidden(&at.child("properties").key("metadata"), why);
    }
}

/// Checks `x-kubernetes-list-type` and `x-kubernetes-list-map-keys`.
fn lists(schema: &Value, at: &Path<'_>, errors: &mut Errors) {
    let list = text(schema, "/x-kubernetes-list-type");
    let keys = schema.get("x-kubernetes-list-map-keys");
    let keys: Vec<&str> = keys.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).collect();

    if !["", "atomic", "map", "set"].contains(&list) {
        errors.not_supported(&at.child("x-kubernetes-list-type"), list, &["atomic", "map", "set"]);
    }
    if !list.is_empty() && text(schema, "/type") != "array" {
        errors.invalid(
            &at.child("type"),
            text(schema, "/type"),
            "must be array if x-kubernetes-list-type is specified",
        );
    }

    if list != "map" {
        if !keys.is_empty() {
            errors.invalid(
                &at.child("x-kubernetes-list-type"),
                list,
                "must be map if x-kubernetes-list-map-keys is non-empty",
            );
        }
        return;
    }

    if keys.is_empty() {
        errors.required(&at.child("x-kubernetes-list-map-keys"), "must not be empty if x-kubernetes-list-type is map");
    }

    let items = at.child("items");
    if text(schema, "/items/type") != "object" {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        errors.invalid(&items.child("type"), text(schema, "/items/type"), why);
    }

    let required = schema.pointer("/items/required").and_then(Value::as_array).into_iter().flatten();
    let required: BTreeSet<&str> = required.filter_map(Value::as_str).collect();
    for key in keys {
        let properties = items.child("properties");
        match schema.pointer("/items/properties").and_then(|all| all.get(key)) {
            None => errors.invalid(
                &at.child("x-kubernetes-list-map-keys"),
                key,
                "entries must all be names of item properties",
            ),
            Some(property) if property.get("default").is_none() && !required.contains(key) => {
                let why = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
                errors.required(&properties.key(key).child("default"), why);
            }
            Some(_) => {}
        }
    }
}

/// Checks the schemas under `allOf`, `anyOf`, `oneOf` and `not`. They may only constrain values, and only mention
/// fields declared outside them.
fn nested_all(schema: &Value, outside: &Value, at: &Path<'_>, errors: &mut Errors) {
    for junctor in ["allOf", "anyOf", "oneOf"] {
        let all = schema.get(junctor).and_then(Value::as_array).into_iter().flatten();
        for (index, branch) in all.enumerate() {
            let is_either = junctor == "anyOf" && is_int_or_string(schema, outside);
            if !is_either {
                nested(branch, outside, &at.child(junctor).index(index), errors);
            }
        }
    }
    if let Some(not) = schema.get("not").filter(|not| not.is_object()) {
        nested(not, outside, &at.child("not"), errors);
    }
}

/// Recognizes the one allowed spelling of int-or-string: `anyOf: [{type: integer}, {type: string}]`.
fn is_int_or_string(schema: &Value, outside: &Value) -> bool {
    let types = [api_json::json!({ "type": "integer" }), api_json::json!({ "type": "string" })];
    is_true(outside, "/x-kubernetes-int-or-string") && schema["anyOf"] == Value::from(types.to_vec())
}

/// Checks one schema under `allOf`, `anyOf`, `oneOf` or `not`. `outside` is the ordinary schema of the same value.
fn nested(schema: &Value, outside: &Value, at: &Path<'_>, errors: &mut Errors) {
    let is_set = |value: &Value| !matches!(value, Value::Null | Value::Bool(false)) && value != "";
    for (name, why) in NOT_NESTED {
        if schema.get(*name).is_some_and(is_set) {
            errors.forbidden(&at.child(name), *why);
        }
    }

    nested_all(schema, outside, at, errors);
    pattern(schema, at, errors);

    for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        let path = at.child("properties");
        match outside.get("properties").and_then(|all| all.get(name)) {
            _ if name == "metadata" => errors.forbidden(&path.key(name), "must not be specified in a nested context"),
            Some(outside) => nested(property, outside, &path.key(name), errors),
            None if outside.get("additionalProperties").is_some_and(Value::is_object) => {
                nested(property, &outside["additionalProperties"], &path.key(name), errors);
            }
            None => errors.required(&path.key(name), "must be specified outside of value validations, too"),
        }
    }

    if let Some(items) = schema.get("items").filter(|items| items.is_object()) {
        nested(items, outside.get("items").unwrap_or(&Value::Null), &at.child("items"), errors);
    }
}

/// Checks each default against its own schema. `parsed` is that schema, if an enclosing one has been read already.
fn defaults(schema: &Value, parsed: Option<&Schema>, at: &Path<'_>, steps: &Steps, errors: &mut Errors) {
    let default = schema.get("default");
    let own = default.filter(|_| parsed.is_none()).map(|_| Schema::read(schema));
    let parsed = parsed.or(own.as_ref());

    if let Some((default, parsed)) = default.zip(parsed).filter(|_| !steps.is_exhausted()) {
        let mut value = default.clone();
        let added = prune::default(&mut value, parsed);
        steps.spend(added.unwrap_or(prune::DEFAULTS_MAX) as u64);
        match added {
            Ok(_) => values::check(&value, None, parsed, Some(&at.child("default")), steps, errors),
            Err(error) => errors.forbidden(&at.child("default"), error.to_string()),
        }
    }

    for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        defaults(
            property,
            parsed.and_then(|parsed| parsed.property(name)),
            &at.child("properties").key(name),
            steps,
            errors,
        );
    }

    let items = parsed.and_then(|parsed| parsed.items.as_deref());
    let additional = parsed.and_then(|parsed| parsed.additional.as_deref());
    for (field, parsed) in [("items", items), ("additionalProperties", additional)] {
        if let Some(one) = schema.get(field) {
            defaults(one, parsed, &at.child(field), steps, errors);
        }
    }
}
