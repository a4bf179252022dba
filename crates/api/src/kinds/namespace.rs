//! Namespace. Spec: <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/namespace-v1/>.

use api_json::{Value, json};

use super::columns::{AGE, NAME};
use super::read::{carry_over, child, items, text};
use super::{
    BuiltIn, Column, Ctx, Hooks, Kind, NameRule, OWNER_INDEXES, SelectableField, Storage, Subresource, writable,
};
use crate::field::{Errors, Path};
use crate::{meta, names};

/// Core v1 Namespace.
pub static NAMESPACE: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: "Namespace",
    list_kind: "NamespaceList",
    plural: "namespaces",
    singular: "namespace",
    short_names: &["ns"],
    categories: &[],
    namespaced: false,
    verbs: &["create", "delete", "get", "list", "patch", "update", "watch"],
    subresources: &[FINALIZE, STATUS],
    type_name: TYPE,
    storage: Some(Storage { prefix: "core/namespaces", other: None }),
    name_rule: NameRule::DnsLabel,
    fields: &[
        SelectableField { label: "status.phase", stored: "status.phase", pointers: &["/status/phase"], default: "" },
        SelectableField { label: "name", stored: "metadata.name", pointers: &["/metadata/name"], default: "" },
    ],
    indexes: OWNER_INDEXES,
    columns: &[NAME, PHASE, AGE],
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update,
        validate,
        validate_subresource: Some(validate_status),
        ..Hooks::NONE
    },
});

const TYPE: &str = "io.k8s.api.core.v1.Namespace";

const FINALIZE: Subresource = Subresource {
    name: "finalize",
    verbs: &["update"],
    ..Subresource::status("Namespace", TYPE, writable::NAMESPACE_FINALIZE)
};

const STATUS: Subresource = Subresource {
    complete: |new, _| {
        child(new, "status").map(|status| status.entry("phase").or_insert_with(|| "Active".into()));
    },
    ..Subresource::status("Namespace", TYPE, writable::STATUS_AND_METADATA)
};

const PHASE: Column =
    Column::text("Status", "The phase of the namespace.", 0, |object, _| text(object, "/status/phase").into());

/// The finalizer that the namespace controller removes.
pub const FINALIZER: &str = "kubernetes";

/// The label that lets selectors match a namespace by name.
pub const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// Finalizers that need no domain.
const STANDARD: &[&str] = &[FINALIZER, "orphan", "foregroundDeletion"];

fn default(object: &mut Value) {
    let name = meta::name(object).to_owned();
    let labels = object.get_mut("metadata").and_then(|metadata| child(metadata, "labels"));
    if let Some(labels) = labels.filter(|_| !name.is_empty()) {
        labels.insert(NAME_LABEL, name.into());
    }
}

fn prepare_create(object: &mut Value, _: &Ctx) {
    object["status"] = json!({ "phase": "Active" });

    let mut finalizers = items(object, "/spec/finalizers").to_vec();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.into());
    }
    if let Some(spec) = child(object, "spec") {
        spec.insert("finalizers", finalizers.into());
    }

    // The name may have been generated after defaulting.
    default(object);
}

fn prepare_update(new: &mut Value, old: &Value) {
    carry_over(new, old, "spec");
    carry_over(new, old, "status");
}

fn validate(object: &Value, errors: &mut Errors) {
    let spec = Path::new("spec");
    let path = spec.child("finalizers");
    for finalizer in items(object, "/spec/finalizers").iter().filter_map(Value::as_str) {
        for message in names::qualified_name(finalizer) {
            errors.invalid(&path, finalizer, message);
        }
        if !finalizer.contains('/') && !STANDARD.contains(&finalizer) {
            errors.invalid(&path, finalizer, "name is neither a standard finalizer name nor is it fully qualified");
        }
    }
}

/// The phase must agree with `deletionTimestamp`. The capitalized path matches upstream.
fn validate_status(subresource: &str, new: &Value, _: &Value, errors: &mut Errors) {
    let (expected, why) = if meta::is_being_deleted(new) {
        ("Terminating", "may only be 'Terminating' if `deletionTimestamp` is not empty")
    } else {
        ("Active", "may only be 'Active' if `deletionTimestamp` is empty")
    };

    let phase = text(new, "/status/phase");
    if subresource == "status" && phase != expected {
        errors.invalid(&Path::new("status").child("Phase"), phase, why);
    }
}
