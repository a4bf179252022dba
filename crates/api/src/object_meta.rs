//! Validation of `metadata` on create and update, common to all kinds.
//!
//! [`crate::strict`] rejects wrong JSON types; here such values read as absent. See
//! <https://kubernetes.io/docs/reference/kubernetes-api/common-definitions/object-meta/>.

use std::collections::BTreeSet;

use api_json::{Map, Value};

use crate::field::{Errors, Path};
use crate::{gotext, meta, names, strict, type_info};

/// Maximum total size of annotation keys and values, in bytes.
pub const ANNOTATIONS_MAX: usize = 256 * 1024;

/// Maximum length of a field manager's name.
pub const FIELD_MANAGER_MAX: usize = 128;

/// Maximum length of `subresource` in a managed fields entry.
const SUBRESOURCE_MAX: usize = 256;

/// The root of all error paths.
const METADATA: Path<'static> = Path::new("metadata");

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// A kind's name rule. Takes the name and whether it is only a prefix, and returns error messages.
pub type NameCheck = fn(&str, bool) -> Vec<String>;

/// Validates `metadata` on create, after the name has been generated.
pub fn validate(object: &Value, namespaced: bool, name_check: NameCheck, errors: &mut Errors) {
    check_generate_name(object, name_check, errors);

    let name = meta::name(object);
    let path = METADATA.child("name");
    if name.is_empty() {
        errors.required(&path, "name or generateName is required");
    } else {
        for message in name_check(name, false) {
            errors.invalid(&path, name, message);
        }
    }

    check_namespace(meta::namespace(object), namespaced, errors);

    let generation = meta::generation(object);
    if generation < 0 {
        errors.invalid(&METADATA.child("generation"), generation, "must be greater than or equal to 0");
    }

    check_maps(object, errors);
    check_owners(object, errors);
    check_finalizers(object, errors);
    check_managed_fields(object, errors);
}

/// Validates `metadata.generateName`, which is optional.
pub fn check_generate_name(object: &Value, name_check: NameCheck, errors: &mut Errors) {
    let generate_name = meta::generate_name(object);
    if !generate_name.is_empty() {
        for message in name_check(generate_name, true) {
            errors.invalid(&METADATA.child("generateName"), generate_name, message);
        }
    }
}

/// Validates `metadata` on update, against the stored object.
pub fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    if meta::is_being_deleted(old) {
        check_no_new_finalizers(new, old, errors);
    }

    if meta::resource_version(new).is_empty() {
        errors.invalid(&METADATA.child("resourceVersion"), "", "must be specified for an update");
    }

    let generation = meta::generation(new);
    if generation < meta::generation(old) {
        errors.invalid(&METADATA.child("generation"), generation, "must not be decremented");
    }

    for field in ["name", "namespace", "uid"] {
        immutable(field, meta::text(new, field).into(), meta::text(old, field).into(), errors);
    }
    for field in ["creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        immutable(field, raw(new, field), raw(old, field), errors);
    }

    check_maps(new, errors);
    check_owners(new, errors);
    errors.ratchet(check_finalizers, new, Some(old));
    check_managed_fields(new, errors);
}

/// Removes repeated, identical owner references. Returns a warning if there were any.
pub fn deduplicate_owners(object: &mut Value) -> Option<String> {
    const WARNING: &str = ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in \
                           1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate \
                           UID(s) observed";
    let mut repeated = Vec::new();
    if meta::owner_references(object).len() > 1
        && let Some(Value::Array(owners)) = object.pointer_mut("/metadata/ownerReferences")
    {
        let mut seen = BTreeSet::new();
        repeated.extend(owners.extract_if(.., |owner| !seen.insert(owner.to_string())));
    }

    let uids = repeated.iter().filter_map(|owner| owner["uid"].as_str()).collect::<Vec<_>>().join(", ");
    (!repeated.is_empty()).then(|| format!("{WARNING}: {}", crate::bounds::abbreviate(&uids)))
}

/// Validates a field manager's name, from a request parameter or a managed fields entry.
pub fn check_field_manager(manager: &str, path: &Path<'_>, errors: &mut Errors) {
    if manager.len() > FIELD_MANAGER_MAX {
        errors.too_long(path, FIELD_MANAGER_MAX);
    }

    for (at, c) in manager.char_indices().filter(|(_, c)| !gotext::is_print(*c)) {
        let code = u32::from(c);
        errors.invalid(path, manager, format!("invalid character U+{code:04X} (at position {at})"));
    }
}

/// Validates a label map, as in metadata, pod templates and `matchLabels`.
pub fn check_labels(labels: Option<&Map>, path: &Path<'_>, errors: &mut Errors) {
    for (key, value) in labels.into_iter().flatten() {
        for message in names::qualified_name(key) {
            errors.invalid(path, key.as_str(), message);
        }
        let value = value.as_str().unwrap_or_default();
        for message in names::label_value(value) {
            errors.invalid(path, value, message);
        }
    }
}

/// Validates an annotation map.
pub fn check_annotations(annotations: Option<&Map>, path: &Path<'_>, errors: &mut Errors) {
    let mut bytes = 0;
    for (key, value) in annotations.into_iter().flatten() {
        bytes += key.len() + value.as_str().map_or(0, str::len);
        // Unlike in a label key, the prefix may contain upper case.
        let messages = names::qualified_name(&key.to_lowercase());
        for message in messages {
            errors.invalid(path, key.as_str(), message);
        }
    }

    if bytes > ANNOTATIONS_MAX {
        errors.too_long(path, ANNOTATIONS_MAX);
    }
}

/// Decodes an annotation that holds a JSON list of the named type. If it is malformed, reports that at `path`, which is
/// the path of the annotations, and returns an empty list.
pub(crate) fn list_in_annotation(
    object: &Value,
    key: &str,
    type_name: &str,
    path: &Path<'_>,
    errors: &mut Errors,
) -> Vec<Value> {
    let Some(json) = meta::annotation(object, key).filter(|json| !json.is_empty()) else { return Vec::new() };
    let mut list = match serde_json::from_str::<Option<Vec<Value>>>(json) {
        Ok(list) => list.unwrap_or_default(),
        Err(error) => {
            errors.invalid(path, key, error.to_string());
            return Vec::new();
        }
    };

    if let Some(error) = list.iter_mut().find_map(|item| strict::conform(item, type_info::ty(type_name)).err()) {
        errors.invalid(path, key, error.to_string());
        return Vec::new();
    }
    list
}

fn check_namespace(namespace: &str, namespaced: bool, errors: &mut Errors) {
    let path = METADATA.child("namespace");
    match (namespaced, namespace.is_empty()) {
        (true, true) => errors.required(&path, ""),
        (true, false) => {
            let messages = names::dns1123_label(namespace);
            for message in messages {
                errors.invalid(&path, namespace, message);
            }
        }
        (false, true) => {}
        (false, false) => errors.forbidden(&path, "not allowed on this type"),
    }
}

fn check_maps(object: &Value, errors: &mut Errors) {
    let map = |field: &str| meta::get(object).and_then(|metadata| metadata.get(field)).and_then(Value::as_object);
    check_labels(map("labels"), &METADATA.child("labels"), errors);
    check_annotations(map("annotations"), &METADATA.child("annotations"), errors);
}

fn check_owners(object: &Value, errors: &mut Errors) {
    let owners = meta::owner_references(object);
    let path = METADATA.child("ownerReferences");
    let mut controller: Option<String> = None;
    for owner in owners {
        if errors.is_full() {
            return;
        }

        let field = |name: &str| owner.get(name).and_then(Value::as_str).unwrap_or_default();
        let api_version = field("apiVersion");
        let kind = field("kind");
        if api_version.is_empty() || api_version.ends_with('/') || api_version.matches('/').count() > 1 {
            errors.invalid(&path.child("apiVersion"), api_version, "version must not be empty");
        }
        for required in ["kind", "name", "uid"].into_iter().filter(|name| field(name).is_empty()) {
            errors.invalid(&path.child(required), "", "must not be empty");
        }
        if api_version == "v1" && kind == "Event" {
            errors.invalid(&path, owner.clone(), "/v1, Kind=Event is disallowed from being an owner");
        }

        if owner.get("controller") == Some(&Value::Bool(true)) {
            let current = format!("{kind}/{}", field("name"));
            match &controller {
                Some(first) => errors.invalid(&path, owners.to_vec(), two_controllers(first, &current)),
                None => controller = Some(current),
            }
        }
    }
}

fn two_controllers(first: &str, second: &str) -> String {
    let rule = "Only one reference can have Controller set to true";
    format!("{rule}. Found \"true\" in references for {first} and {second}")
}

fn check_finalizers(object: &Value, errors: &mut Errors) {
    let path = METADATA.child("finalizers");
    let finalizers: Vec<&str> = meta::finalizers(object).collect();
    for name in &finalizers {
        for message in names::qualified_name(name) {
            errors.invalid(&path, *name, message);
        }
    }

    if finalizers.contains(&ORPHAN) && finalizers.contains(&FOREGROUND) {
        let detail = format!("finalizer {ORPHAN} and {FOREGROUND} cannot be both set");
        errors.invalid(&path, finalizers, detail);
    }
}

/// Checks that the finalizers of a built-in kind are standard or domain-qualified. Those already on `old` are exempt.
pub fn check_finalizer_names(object: &Value, old: Option<&Value>, errors: &mut Errors) {
    const WHY: &str = "name is neither a standard finalizer name nor is it fully qualified";
    let path = METADATA.child("finalizers");
    let known: BTreeSet<&str> = old.into_iter().flat_map(meta::finalizers).collect();
    for (index, name) in meta::finalizers(object).enumerate().filter(|(_, name)| !known.contains(name)) {
        if !name.contains('/') && ![ORPHAN, FOREGROUND, "kubernetes"].contains(&name) {
            errors.invalid(&path.index(index), name, WHY);
        }
    }
}

fn check_no_new_finalizers(new: &Value, old: &Value, errors: &mut Errors) {
    let known: BTreeSet<&str> = meta::finalizers(old).collect();
    let added: BTreeSet<&str> = meta::finalizers(new).filter(|name| !known.contains(name)).collect();
    if !added.is_empty() {
        let names: Vec<String> = added.into_iter().map(gotext::quote).collect();
        let rule = "no new finalizers can be added if the object is being deleted";
        let detail = format!("{rule}, found new finalizers []string{{{}}}", names.join(", "));
        errors.forbidden(&METADATA.child("finalizers"), detail);
    }
}

fn check_managed_fields(object: &Value, errors: &mut Errors) {
    let path = METADATA.child("managedFields");
    for (index, entry) in meta::managed_fields(object).iter().enumerate() {
        let path = path.index(index);
        let field = |name: &str| entry.get(name).and_then(Value::as_str).unwrap_or_default();

        if !matches!(field("operation"), "Apply" | "Update") {
            errors.invalid(&path.child("operation"), field("operation"), "must be `Apply` or `Update`");
        }
        if !matches!(field("fieldsType"), "" | "FieldsV1") {
            errors.invalid(&path.child("fieldsType"), field("fieldsType"), "must be `FieldsV1`");
        }

        check_field_manager(field("manager"), &path.child("manager"), errors);
        if field("subresource").len() > SUBRESOURCE_MAX {
            errors.too_long(&path.child("subresource"), SUBRESOURCE_MAX);
        }
    }
}

fn raw(object: &Value, field: &str) -> Value {
    meta::get(object).and_then(|metadata| metadata.get(field)).cloned().unwrap_or_default()
}

fn immutable(field: &str, new: Value, old: Value, errors: &mut Errors) {
    // Two spellings of the same instant, such as with different offsets, are equal.
    let same_time = || Some(meta::parse_time(new.as_str()?)? == meta::parse_time(old.as_str()?)?);
    if new != old && same_time() != Some(true) {
        errors.invalid(&METADATA.child(field), new, "field is immutable");
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn dns_label(name: &str, prefix: bool) -> Vec<String> {
        if prefix { names::dns1123_label(&names::mask_trailing_dash(name)) } else { names::dns1123_label(name) }
    }

    fn check(metadata: Value, expect: &[&str]) {
        let mut errors = Errors::new();
        validate(&json!({ "metadata": metadata }), true, dns_label, &mut errors);
        assert_eq!(errors.0.iter().map(ToString::to_string).collect::<Vec<_>>(), expect);
    }

    #[test]
    fn checks_metadata_on_create() {
        check(json!({"name": "a", "namespace": "b"}), &[]);
        check(json!({"generateName": "a-", "name": "a-xyz", "namespace": "b"}), &[]);
        check(
            json!({}),
            &["metadata.name: Required value: name or generateName is required", "metadata.namespace: Required value"],
        );

        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u", "controller": true});
        check(json!({"name": "a", "namespace": "b", "ownerReferences": [owner]}), &[]);
        check(
            json!({"name": "a", "namespace": "b", "ownerReferences": [{"apiVersion": "v1", "kind": "X", "name": ""}]}),
            &[
                "metadata.ownerReferences.name: Invalid value: \"\": must not be empty",
                "metadata.ownerReferences.uid: Invalid value: \"\": must not be empty",
            ],
        );
        check(
            json!({"name": "a", "namespace": "b", "finalizers": ["orphan", "foregroundDeletion"]}),
            &[
                r#"metadata.finalizers: Invalid value: ["orphan","foregroundDeletion"]: finalizer orphan and foregroundDeletion cannot be both set"#,
            ],
        );
        check(
            json!({"name": "a", "namespace": "b", "annotations": {"UPPER.io/x": "y".repeat(ANNOTATIONS_MAX)}}),
            &["metadata.annotations: Too long: may not be more than 262144 bytes"],
        );
        check(
            json!({"name": "a", "namespace": "b", "managedFields": [{"manager": "m", "operation": "Put"}]}),
            &["metadata.managedFields[0].operation: Invalid value: \"Put\": must be `Apply` or `Update`"],
        );
    }

    fn check_change(new: Value, old: Value, expect: &[&str]) {
        let mut errors = Errors::new();
        validate_update(&json!({ "metadata": new }), &json!({ "metadata": old }), &mut errors);
        assert_eq!(errors.0.iter().map(ToString::to_string).collect::<Vec<_>>(), expect);
    }

    #[test]
    fn checks_metadata_on_update() {
        let old = json!({"name": "a", "uid": "u", "resourceVersion": "1", "generation": 2});
        check_change(old.clone(), old.clone(), &[]);
        check_change(
            json!({"name": "b", "uid": "u", "generation": 1}),
            old,
            &[
                "metadata.resourceVersion: Invalid value: \"\": must be specified for an update",
                "metadata.generation: Invalid value: 1: must not be decremented",
                "metadata.name: Invalid value: \"b\": field is immutable",
            ],
        );
        check_change(
            json!({"resourceVersion": "1", "finalizers": ["b", "a"], "deletionTimestamp": "2026-01-01T00:00:00Z"}),
            json!({"resourceVersion": "1", "finalizers": ["a"], "deletionTimestamp": "2026-01-01T00:00:00Z"}),
            &[
                r#"metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers []string{"b"}"#,
            ],
        );
    }
}
