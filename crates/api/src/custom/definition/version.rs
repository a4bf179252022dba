//! Validation of a CRD's `spec.versions`.
//!
//! As upstream, an error in a field that is identical in all versions is reported once, under its legacy top-level
//! path.

use api_cel::Steps;
use api_json::Value;

use super::super::{structural, values};
use super::SPEC;
use crate::field::{Errors, Path};
use crate::kinds::read::{items, text};
use crate::names;

/// Maximum number of selectable fields per version.
const SELECTABLE_MAX: usize = 8;

/// Validates all versions.
pub(super) fn check_all(versions: &[Value], errors: &mut Errors) {
    let parent = SPEC.child("versions");
    let is_shared = |field: &&str| versions.windows(2).all(|two| two[0].get(*field) == two[1].get(*field));
    let fields = ["subresources", "additionalPrinterColumns", "selectableFields", "schema"];
    let shared: Vec<&str> = fields.into_iter().filter(is_shared).collect();
    let alike = |field: &str| shared.contains(&field);
    let steps = values::budget();

    for (index, version) in versions.iter().enumerate() {
        let own = parent.index(index);
        let problems = names::dns1035_label(text(version, "/name"));
        if !problems.is_empty() {
            errors.invalid(&own.child("name"), text(version, "/name"), problems.join(","));
        }

        // A field that is identical in all versions is checked once, and reported under `spec`.
        let mut check_field = |field: &str, check: fn(&Value, &Path<'_>, &mut Errors)| match alike(field) {
            true if index > 0 => {}
            true => check(version, &SPEC, errors),
            false => check(version, &own, errors),
        };
        check_field("subresources", scale);
        check_field("additionalPrinterColumns", columns);
        check_field("selectableFields", selectable);
        schema(version, &own, alike("schema").then_some(index), &steps, errors);
    }
}

/// Validates a version's schema, whose parent is at `own`. If all versions have the same schema, `shared` is this
/// version's index, and only the first is checked, under `spec.validation`.
fn schema(version: &Value, own: &Path<'_>, shared: Option<usize>, steps: &Steps, errors: &mut Errors) {
    let own = own.child("schema");
    let common = SPEC.child("validation");
    match (version.pointer("/schema/openAPIV3Schema"), shared) {
        (None, _) => errors.required(&own.child("openAPIV3Schema"), "schemas are required"),
        (Some(written), None) => structural::check(written, &own.child("openAPIV3Schema"), steps, errors),
        (Some(written), Some(0)) => structural::check(written, &common.child("openAPIV3Schema"), steps, errors),
        _ => {}
    }
}

/// Validates the JSON paths of a version's scale subresource.
fn scale(version: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(scale) = version.pointer("/subresources/scale") else { return };
    let path = path.child("subresources");
    let path = path.child("scale");
    for (field, parent_field, is_required) in
        [("specReplicasPath", ".spec", true), ("statusReplicasPath", ".status", true), ("labelSelectorPath", "", false)]
    {
        let json_path = text(scale, &format!("/{field}"));
        let path = path.child(field);

        if json_path.is_empty() && is_required {
            errors.required(&path, "");
        } else if !json_path.is_empty() && !json_path.starts_with('.') {
            errors.invalid(&path, json_path, "must be a simple json path starting with .");
        } else if !json_path.starts_with(&format!("{parent_field}.")) && is_required {
            errors.invalid(&path, json_path, format!("should be a json path under {parent_field}"));
        } else if !is_required
            && !json_path.is_empty()
            && !json_path.starts_with(".spec.")
            && !json_path.starts_with(".status.")
        {
            errors.invalid(&path, json_path, "should be a json path under either .spec or .status");
        }
    }
}

fn columns(version: &Value, path: &Path<'_>, errors: &mut Errors) {
    const TYPES: &[&str] = &["boolean", "date", "integer", "number", "string"];
    const FORMATS: &[&str] = &["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
    let parent = path.child("additionalPrinterColumns");
    for (index, column) in items(version, "/additionalPrinterColumns").iter().enumerate() {
        let path = parent.index(index);
        let column_type = text(column, "/type");
        let format = text(column, "/format");

        if text(column, "/name").is_empty() {
            errors.required(&path.child("name"), "");
        }
        if column_type.is_empty() {
            errors.required(&path.child("type"), format!("must be one of {}", TYPES.join(",")));
        } else if !TYPES.contains(&column_type) {
            errors.invalid(&path.child("type"), column_type, format!("must be one of {}", TYPES.join(",")));
        }
        if !format.is_empty() && !FORMATS.contains(&format) {
            errors.invalid(&path.child("format"), format, format!("must be one of {}", FORMATS.join(",")));
        }
        if text(column, "/jsonPath").is_empty() {
            // Upstream reports the name of the Go field.
            errors.required(&path.child("JSONPath"), "");
        }
    }
}

/// Validates a version's `selectableFields`.
fn selectable(version: &Value, path: &Path<'_>, errors: &mut Errors) {
    const KINDS: &[&str] = &["boolean", "integer", "string"];
    let all = items(version, "/selectableFields");
    let parent = path.child("selectableFields");
    if all.len() > SELECTABLE_MAX {
        errors.too_many(&parent, all.len(), SELECTABLE_MAX);
    }

    let mut seen = std::collections::BTreeSet::new();
    for (index, field) in all.iter().enumerate() {
        let json_path = text(field, "/jsonPath");
        let own = parent.index(index);
        let path = own.child("jsonPath");
        if json_path.is_empty() {
            errors.required(&path, "");
            continue;
        }

        let steps = json_path.trim_start_matches('.').split('.');
        let target =
            steps.fold(version.pointer("/schema/openAPIV3Schema"), |schema, step| schema?.get("properties")?.get(step));
        match target {
            None => errors.invalid(&path, json_path, "is an invalid path: does not refer to a valid field"),
            Some(schema) if !KINDS.contains(&text(schema, "/type")) => {
                let why = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
                errors.invalid(&path, json_path, why);
            }
            Some(_) if !seen.insert(json_path) => errors.duplicate(&path, json_path),
            Some(_) => {}
        }
    }
}
