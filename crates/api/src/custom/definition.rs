//! Validation of CustomResourceDefinitions.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/extend-resources/custom-resource-definition-v1/>.

use std::collections::BTreeSet;

use api_json::Value;

use crate::field::{Errors, Path};
use crate::kinds::read::{is_true, items, text};
use crate::kinds::webhook_configuration::parts;
use crate::{condition, meta, names};

pub(crate) mod ratcheted;
mod version;
pub(crate) mod warnings;

/// The finalizer that blocks deletion of a CRD until its custom resources are deleted.
pub const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// The approval annotation that CRDs in Kubernetes' own groups require.
const APPROVAL: &str = "api-approved.kubernetes.io";

const SPEC: Path<'static> = Path::new("spec");

const NAMES: [&str; 4] = ["plural", "singular", "kind", "listKind"];

/// Validates a CRD.
pub(crate) fn check(definition: &Value, errors: &mut Errors) {
    let group = text(definition, "/spec/group");
    let plural = text(definition, "/spec/names/plural");
    if meta::name(definition) != format!("{plural}.{group}") {
        let why = "must be spec.names.plural+\".\"+spec.group";
        errors.invalid(&Path::new("metadata").child("name"), meta::name(definition), why);
    }

    check_group(definition, group, errors);

    match text(definition, "/spec/scope") {
        "" => errors.required(&SPEC.child("scope"), ""),
        "Cluster" | "Namespaced" => {}
        other => errors.not_supported(&SPEC.child("scope"), other, &["Cluster", "Namespaced"]),
    }

    let path = SPEC.child("names");
    for field in NAMES.into_iter().filter(|field| text(&definition["spec"]["names"][field], "").is_empty()) {
        errors.required(&path.child(field), "");
    }
    check_names(&definition["spec"]["names"], &path, errors);

    if is_true(definition, "/spec/preserveUnknownFields") {
        let why =
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.invalid(&SPEC.child("preserveUnknownFields"), true, why);
    }

    check_versions(definition, errors);
    if let Some(conversion) = definition.pointer("/spec/conversion").filter(|conversion| conversion.is_object()) {
        check_conversion(conversion, errors);
    }
}

fn check_group(definition: &Value, group: &str, errors: &mut Errors) {
    let path = SPEC.child("group");
    let problems = names::dns1123_subdomain(group);
    if group.is_empty() {
        errors.required(&path, "");
    } else if !problems.is_empty() {
        errors.invalid(&path, group, problems.join(","));
    } else if !group.contains('.') {
        errors.invalid(&path, group, "should be a domain with at least one dot");
    }

    if is_protected(group) && meta::annotation(definition, APPROVAL).is_none_or(str::is_empty) {
        let why = format!(
            "protected groups must have approval annotation {APPROVAL:?}, see https://github.com/kubernetes/enhancements/pull/1111"
        );
        errors.required(&Path::new("metadata").child("annotations").key(APPROVAL), why);
    }
}

/// Returns whether a group belongs to Kubernetes itself.
fn is_protected(group: &str) -> bool {
    ["k8s.io", "kubernetes.io"].iter().any(|own| group == *own || group.ends_with(&format!(".{own}")))
}

/// Validates the syntax of the names that are set.
fn check_names(names_spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    for field in NAMES {
        let name = text(&names_spec[field], "");
        let is_kind = matches!(field, "kind" | "listKind");
        let problems = names::dns1035_label(&if is_kind { name.to_lowercase() } else { name.to_owned() });
        if !name.is_empty() && !problems.is_empty() {
            let mixed = if is_kind { "may have mixed case, but should otherwise match: " } else { "" };
            errors.invalid(&path.child(field), name, format!("{mixed}{}", problems.join(",")));
        }
    }

    for field in ["shortNames", "categories"] {
        for (index, name) in items(&names_spec[field], "").iter().enumerate() {
            let name = name.as_str().unwrap_or_default();
            let problems = names::dns1035_label(name);
            if !problems.is_empty() {
                errors.invalid(&path.child(field).index(index), name, problems.join(","));
            }
        }
    }

    let kind = text(names_spec, "/kind");
    if !kind.is_empty() && kind == text(names_spec, "/listKind") {
        errors.invalid(&path.child("listKind"), kind, "kind and listKind may not be the same");
    }
}

fn check_versions(definition: &Value, errors: &mut Errors) {
    let versions = items(definition, "/spec/versions");
    let path = SPEC.child("versions");
    if versions.iter().filter(|version| is_true(version, "/storage")).count() != 1 {
        errors.invalid(&path, Value::from(versions), "must have exactly one version marked as storage version");
    }

    let known: BTreeSet<&str> = versions.iter().map(|version| text(version, "/name")).collect();
    if known.len() != versions.len() {
        errors.invalid(&path, Value::from(versions), "must contain unique version names");
    }

    version::check_all(versions, errors);
}

/// Checks that every version in which objects may be stored is still defined.
fn check_stored_versions(definition: &Value, errors: &mut Errors) {
    let known: BTreeSet<&str> = items(definition, "/spec/versions").iter().map(|one| text(one, "/name")).collect();
    for (index, stored) in items(definition, "/status/storedVersions").iter().enumerate() {
        if !known.contains(stored.as_str().unwrap_or_default()) {
            let path = Path::new("status");
            let name = stored.as_str().unwrap_or_default();
            let why = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions \
                 until a storage migration ensures no data remains persisted in {name} and removes {name} from \
                 status.storedVersions"
            );
            errors.invalid(&path.child("storedVersions").index(index), name, why);
        }
    }
}

/// Validates `spec.conversion`.
fn check_conversion(conversion: &Value, errors: &mut Errors) {
    let path = SPEC.child("conversion");
    let strategy = text(conversion, "/strategy");
    let allowed = ["None", "Webhook"];
    let client = conversion.pointer("/webhook/clientConfig").filter(|client| client.is_object());
    // Upstream validates its internal type, whose field names differ from those of v1.
    let at = path.child("webhookClientConfig");
    let reviews = path.child("conversionReviewVersions");
    let review_versions = items(conversion, "/webhook/conversionReviewVersions");

    match (strategy, client) {
        ("Webhook", None) => errors.required(&at, "required when strategy is set to Webhook"),
        ("Webhook", Some(client)) => parts::client(client, &at, errors),
        ("None", _) => {
            const WHY: &str = "should not be set when strategy is not set to Webhook";
            if client.is_some() {
                errors.forbidden(&at, WHY);
            }
            if !review_versions.is_empty() {
                errors.forbidden(&reviews, WHY);
            }
        }
        ("", _) => errors.required(&path.child("strategy"), ""),
        _ => errors.not_supported(&path.child("strategy"), strategy, &allowed),
    }

    if strategy == "Webhook" && review_versions.is_empty() {
        errors.required(&reviews, "");
    } else if strategy == "Webhook" && !review_versions.iter().any(|one| one == "v1" || one == "v1beta1") {
        errors.invalid(&reviews, Value::from(review_versions), "must include at least one of v1, v1beta1");
    }
}

/// Rejects changes to immutable fields. Scope and kind become immutable once the CRD is established.
pub(crate) fn check_update(new: &Value, old: &Value, errors: &mut Errors) {
    const WHY: &str = "field is immutable";
    let established = condition::holds(old, "Established");
    let fixed = [
        ("/spec/group", true),
        ("/spec/names/plural", true),
        ("/spec/scope", established),
        ("/spec/names/kind", established),
    ];
    for (pointer, _) in fixed.iter().filter(|(pointer, fixed)| *fixed && new.pointer(pointer) != old.pointer(pointer)) {
        let names = SPEC.child("names");
        let path = pointer.rsplit('/').next().unwrap_or_default();
        let parent = if pointer.contains("/names/") { &names } else { &SPEC };
        errors.invalid(&parent.child(path), text(new, pointer), WHY);
    }

    // Charts create the CRD with a placeholder, which a controller replaces later.
    let bundle_of = |crd: &Value| text(crd, "/spec/conversion/webhook/clientConfig/caBundle").to_owned();
    let bundle = bundle_of(new);
    let conversion = SPEC.child("conversion");
    if established && parts::is_bundle(&bundle_of(old)) && !parts::is_bundle(&bundle) {
        let why = "unable to load root certificates: unable to parse bytes as PEM block";
        errors.invalid(&conversion.child("webhookClientConfig").child("caBundle"), bundle, why);
    }

    check_stored_versions(new, errors);
}
