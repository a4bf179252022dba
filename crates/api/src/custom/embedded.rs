//! Validation of the resources within a custom resource, which its schema marks with `x-kubernetes-embedded-resource`.

use api_json::Value;

use super::schema::Schema;
use crate::field::{Errors, Path};
use crate::{meta, names, object_meta};

/// Checks the type and metadata of each embedded resource.
pub(super) fn check(object: &Value, schema: &Schema, errors: &mut Errors) {
    for (name, value) in object.as_object().into_iter().flatten() {
        if let Some(schema) = schema.of(name) {
            walk(value, schema, &Path::new(name), errors);
        }
    }
}

fn walk(value: &Value, schema: &Schema, path: &Path<'_>, errors: &mut Errors) {
    if !schema.has_embedded || errors.is_full() {
        return;
    }

    if schema.embedded && value.is_object() {
        check_type(value, path, errors);
        check_metadata(value, path, errors);
    }

    for (name, field) in value.as_object().into_iter().flatten() {
        if let Some(schema) = schema.of(name) {
            walk(field, schema, &path.child(name), errors);
        }
    }
    if let (Some(items), Some(schema)) = (value.as_array(), &schema.items) {
        for (index, item) in items.iter().enumerate() {
            walk(item, schema, &path.index(index), errors);
        }
    }
}

fn check_type(resource: &Value, path: &Path<'_>, errors: &mut Errors) {
    for field in ["apiVersion", "kind"] {
        let path = path.child(field);
        let Some(value) = resource.get(field) else {
            errors.required(&path, "");
            continue;
        };

        let problems = match value.as_str() {
            None => vec!["must be a string".to_owned()],
            Some("") => vec!["must not be empty".to_owned()],
            Some(kind) if field == "kind" => names::dns1035_label(&kind.to_lowercase()),
            Some(version) if version.matches('/').count() > 1 => vec!["must be VERSION or GROUP/VERSION".to_owned()],
            Some(_) => Vec::new(),
        };
        for why in problems {
            errors.invalid(&path, value.clone(), why);
        }
    }
}

fn check_metadata(resource: &Value, path: &Path<'_>, errors: &mut Errors) {
    // The name is optional here.
    let mut named = resource.clone();
    if meta::name(resource).is_empty() {
        meta::set_name(&mut named, "unnamed");
    }

    let name_check: object_meta::NameCheck =
        |name, is_prefix| if is_prefix { names::path_segment_prefix(name) } else { names::path_segment(name) };
    let mut own_errors = Errors::new();
    object_meta::validate(&named, !meta::namespace(resource).is_empty(), name_check, &mut own_errors);

    for error in own_errors.0 {
        errors.push(error.kind, &path.child(&error.field), error.value, error.detail);
    }
}
