//! Checks of a CRD that stored CRDs may fail. See [`crate::kinds::Hooks::validate_ratcheted`].

use std::collections::BTreeSet;

use api_json::Value;

use super::{APPROVAL, SPEC, is_protected};
use crate::field::{Errors, Path};
use crate::kinds::read::{entries, is_true, items, text};
use crate::{gotext, meta, names};

/// Validates the versions. As in `version`, a field that is identical in all of them is reported once.
pub(crate) fn check(definition: &Value, errors: &mut Errors) {
    let versions = items(definition, "/spec/versions");
    let parent = SPEC.child("versions");
    let is_shared = |field: &str| versions.windows(2).all(|two| two[0].get(field) == two[1].get(field));
    let shared_columns = is_shared("additionalPrinterColumns");
    let shared_schema = is_shared("schema");

    for (index, version) in versions.iter().enumerate() {
        let own = parent.index(index);
        deprecation_warning(version, &own.child("deprecationWarning"), errors);

        if !shared_columns || index == 0 {
            columns(version, if shared_columns { &SPEC } else { &own }, errors);
        }

        if !shared_schema || index == 0 {
            let at = if shared_schema { SPEC.child("validation") } else { own.child("schema") };
            let root = &version["schema"]["openAPIV3Schema"];
            let at = at.child("openAPIV3Schema");
            if root["nullable"] == true {
                errors.forbidden(&at.child("nullable"), "nullable cannot be true at the root");
            }
            if let Some(default) = root["default"].as_object() {
                let missing = ["apiVersion", "kind"].into_iter().filter(|field| default.get(field).is_none());
                for field in missing {
                    errors.required(&at.child("default").child(field), "");
                }
            }
            schema(root, &at, errors);
        }
    }

    review_versions(definition, errors);
    approval(definition, errors);
    super::check_names(&definition["status"]["acceptedNames"], &Path::new("status").child("acceptedNames"), errors);
}

/// Checks the form of the approval annotation, if the group requires one.
fn approval(definition: &Value, errors: &mut Errors) {
    let value = meta::annotation(definition, APPROVAL).unwrap_or_default();
    let is_url = value.split_once("://").is_some_and(|(scheme, rest)| {
        let host = rest.split(['/', '?']).next().unwrap_or_default();
        [scheme, host].iter().all(|part| !part.is_empty() && !part.contains(' '))
    });

    if is_protected(text(definition, "/spec/group")) && !value.is_empty() && !value.starts_with("unapproved") && !is_url
    {
        let why = r#"must be the URL of the approval, or a reason that starts with "unapproved""#;
        errors.invalid(&Path::new("metadata").child("annotations").key(APPROVAL), value, why);
    }
}

/// Validates a version's `deprecationWarning`.
fn deprecation_warning(version: &Value, at: &Path<'_>, errors: &mut Errors) {
    let Some(warning) = version["deprecationWarning"].as_str() else { return };
    let why = match warning.len() {
        _ if !is_true(version, "/deprecated") => "can only be set for deprecated versions",
        0 => "must not be an empty string",
        257.. => "must be <= 256 characters long",
        _ if !warning.chars().all(gotext::is_print) => "must only contain printable UTF-8 characters",
        _ => return,
    };

    errors.invalid(at, warning, why);
}

fn review_versions(definition: &Value, errors: &mut Errors) {
    let conversion = SPEC.child("conversion");
    let mut seen = BTreeSet::new();
    let list = conversion.child("conversionReviewVersions");
    let versions = items(definition, "/spec/conversion/webhook/conversionReviewVersions");
    for (index, version) in versions.iter().filter_map(Value::as_str).enumerate() {
        let problems =
            if seen.insert(version) { names::dns1035_label(version) } else { vec!["duplicate version".into()] };
        for why in problems {
            errors.invalid(&list.index(index), version, why);
        }
    }
}

fn columns(version: &Value, at: &Path<'_>, errors: &mut Errors) {
    let at = at.child("additionalPrinterColumns");
    for (index, column) in items(version, "/additionalPrinterColumns").iter().enumerate() {
        let path = text(column, "/jsonPath");
        if !path.is_empty() && !path.starts_with('.') {
            errors.invalid(&at.index(index).child("JSONPath"), path, "must be a simple json path starting with .");
        }
    }
}

/// Checks the `x-kubernetes-*` extensions and `$schema` of a schema, and of all schemas below it.
fn schema(value: &Value, at: &Path<'_>, errors: &mut Errors) {
    const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
    const MAP_TYPE: &str = "x-kubernetes-map-type";
    const MAP_TYPES: &[&str] = &["atomic", "granular"];

    if value[PRESERVE] == false {
        errors.invalid(&at.child(PRESERVE), false, "must be true or undefined");
    }
    if let Some(map_type) = value[MAP_TYPE].as_str().filter(|map_type| !MAP_TYPES.contains(map_type)) {
        errors.not_supported(&at.child(MAP_TYPE), map_type, MAP_TYPES);
    }

    if value["x-kubernetes-list-type"] == "" {
        errors.not_supported(&at.child("x-kubernetes-list-type"), "", &["atomic", "set", "map"]);
    }
    if value["x-kubernetes-list-type"].is_string() && !matches!(text(value, "/type"), "array" | "") {
        errors.invalid(
            &at.child("type"),
            value["type"].clone(),
            "must be array if x-kubernetes-list-type is specified",
        );
    }

    if value["$schema"].is_string() {
        errors.invalid(at, "", "OpenAPIV3Schema 'schema' is not supported");
    }

    let properties = at.child("properties");
    for (name, property) in entries(value, "/properties") {
        schema(property, &properties.key(name), errors);
    }
    for field in ["items", "additionalProperties"].into_iter().filter(|field| value[field].is_object()) {
        schema(&value[field], &at.child(field), errors);
    }
}
