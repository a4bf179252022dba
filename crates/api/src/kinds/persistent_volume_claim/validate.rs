//! Validation of PersistentVolumeClaims and claim templates, with upstream's field paths and messages.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/persistent-volume-claim-v1/>.

use api_json::{Value, json};

use super::super::persistent_volume::modes;
use super::super::read::{items, text};
use crate::field::{Errors, Path};
use crate::quantity::Quantity;
use crate::{names, object_meta, selector};

/// Metadata fields forbidden in a claim template, with their spelling in upstream's errors.
const NOT_IN_TEMPLATES: &[(&str, &str)] = &[
    ("name", "name"),
    ("generateName", "generateName"),
    ("namespace", "namespace"),
    ("selfLink", "selfLink"),
    ("uid", "uID"),
    ("resourceVersion", "resourceVersion"),
    ("generation", "generation"),
    ("creationTimestamp", "creationTimestamp"),
    ("deletionTimestamp", "deletionTimestamp"),
    ("deletionGracePeriodSeconds", "deletionGracePeriodSeconds"),
    ("ownerReferences", "ownerReferences"),
    ("finalizers", "finalizers"),
    ("managedFields", "managedFields"),
];

/// Validates a claim.
pub(super) fn whole(claim: &Value, errors: &mut Errors) {
    let empty = json!({});
    spec(claim.get("spec").unwrap_or(&empty), &Path::new("spec"), errors);
}

/// Validates the claim template of an ephemeral volume. Its metadata may have only labels and annotations.
pub(in crate::kinds) fn template(template: &Value, path: &Path<'_>, errors: &mut Errors) {
    let empty = json!({});
    let at = path.child("metadata");
    let metadata = template.get("metadata").unwrap_or(&empty);
    let map = |name: &str| metadata.get(name).and_then(Value::as_object);

    object_meta::check_annotations(map("annotations"), &at.child("annotations"), errors);
    object_meta::check_labels(map("labels"), &at.child("labels"), errors);

    let is_set = |value: &Value| ![json!(null), json!(""), json!(0), json!([])].contains(value);
    for (_, path_name) in NOT_IN_TEMPLATES.iter().filter(|(field, _)| metadata.get(*field).is_some_and(is_set)) {
        errors.forbidden(&at.child(path_name), "cannot be set");
    }

    spec(template.get("spec").unwrap_or(&empty), &path.child("spec"), errors);
}

/// Validates the spec of a claim or claim template.
pub(in crate::kinds) fn spec(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    if items(spec, "/accessModes").is_empty() {
        errors.required(&path.child("accessModes"), "at least 1 access mode is required");
    }
    if let Some(label_selector) = spec.get("selector").filter(|label_selector| label_selector.is_object()) {
        selector::validate(label_selector, &path.child("selector"), errors);
    }

    modes::check(spec, path, errors);
    size(spec, &path.child("resources").key("storage"), errors);
    modes::check_class(spec, "storageClassName", path, errors);
    modes::check_volume_mode(spec, path, errors);
    sources(spec, path, errors);
    modes::check_class(spec, "volumeAttributesClassName", path, errors);
}

fn size(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let Some(amount) = spec.pointer("/resources/requests/storage") else { return errors.required(path, "") };
    let Ok(amount) = Quantity::from_json(amount) else { return };
    if amount.nanos() <= 0 {
        errors.invalid(path, amount.to_string(), "must be greater than zero");
    }
}

/// Validates `dataSource` and `dataSourceRef`.
fn sources(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let given = |field: &str| spec.get(field).filter(|source| source.is_object());
    let data_source = given("dataSource");
    let reference = given("dataSourceRef");
    for (field, source) in [("dataSource", data_source), ("dataSourceRef", reference)] {
        if let Some(source) = source {
            self::source(source, &path.child(field), errors);
        }
    }

    let (Some(data_source), Some(reference)) = (data_source, reference) else { return };
    let part = |source: &Value, field: &str| source.get(field).filter(|value| !value.is_null()).cloned();
    let why = if !text(reference, "/namespace").is_empty() {
        "may not be specified when dataSourceRef.namespace is specified"
    } else if ["apiGroup", "kind", "name"].iter().any(|field| part(data_source, field) != part(reference, field)) {
        "must match dataSourceRef"
    } else {
        return;
    };

    // Upstream passes a field path as the value, and that prints as an empty object.
    errors.invalid(path, json!({}), why);
}

fn source(source: &Value, path: &Path<'_>, errors: &mut Errors) {
    let kind = text(source, "/kind");
    let group = text(source, "/apiGroup");
    let namespace = text(source, "/namespace");

    for field in ["name", "kind"] {
        if text(source, &format!("/{field}")).is_empty() {
            errors.required(&path.child(field), "");
        }
    }
    if group.is_empty() && kind != "PersistentVolumeClaim" {
        errors.invalid(path, kind, "must be 'PersistentVolumeClaim' when referencing the default apiGroup");
    }

    let problems_of =
        |value: &str, check: fn(&str) -> Vec<String>| if value.is_empty() { Vec::new() } else { check(value) };
    let at = path.child("apiGroup");
    for why in problems_of(group, names::dns1123_subdomain) {
        errors.invalid(&at, group, why);
    }
    let at = path.child("namespace");
    for why in problems_of(namespace, names::dns1123_label) {
        errors.invalid(&at, namespace, why);
    }
}
