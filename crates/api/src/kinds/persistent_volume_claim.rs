//! PersistentVolumeClaim: a request for storage.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/persistent-volume-claim-v1/>.

use api_json::{Map, Value, json};

use super::columns::{AGE, NAME};
use super::persistent_volume::fit::{self, CLASS_ANNOTATION};
use super::persistent_volume::modes::{self, FILESYSTEM};
use super::persistent_volume::{amount, phase, text_or_unset, warnings};
use super::read::{carry_over, child, text};
use super::{ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, Storage, Subresource, writable};
use crate::field::Path;
use crate::quantity::Quantity;

pub mod index;

mod update;
mod validate;

pub(super) use validate::{spec as validate_spec, template as validate_template};

const TYPE: &str = "io.k8s.api.core.v1.PersistentVolumeClaim";

/// PersistentVolumeClaim of core v1.
pub static PERSISTENT_VOLUME_CLAIM: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: "PersistentVolumeClaim",
    list_kind: "PersistentVolumeClaimList",
    plural: "persistentvolumeclaims",
    singular: "persistentvolumeclaim",
    short_names: &["pvc"],
    categories: &[],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: &[Subresource::status("PersistentVolumeClaim", TYPE, writable::STATUS_AND_METADATA)],
    type_name: TYPE,
    storage: Some(Storage { prefix: "core/persistentvolumeclaims", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: index::ALL,
    columns: COLUMNS,
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update,
        validate: validate::whole,
        validate_update: update::whole,
        validate_subresource: Some(update::status),
        warnings,
        warns_on_update: |_, _| true,
        ..Hooks::NONE
    },
});

/// The annotation set once both the claim and the volume record the binding.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";

/// The annotation that marks a binding made by the controller rather than by a user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";

/// The annotation that holds the node that the scheduler chose for the claim's first pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The annotation that names the provisioner of the claim's volume.
pub const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";

/// The legacy name of [`STORAGE_PROVISIONER`].
pub const STORAGE_PROVISIONER_BETA: &str = "volume.beta.kubernetes.io/storage-provisioner";

/// The finalizer that protects a claim in use from deletion.
pub const PROTECTION: &str = "kubernetes.io/pvc-protection";

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Status", "The phase of the claim.", 0, |claim, _| phase(claim).into()),
    Column::text("Volume", "The bound or requested volume.", 0, |claim, _| text(claim, "/spec/volumeName").into()),
    Column::text("Capacity", "The capacity of the bound volume.", 0, |claim, _| {
        of_volume(claim, || amount(claim, "/status/capacity/storage")).into()
    }),
    Column::text("Access Modes", "The access modes of the bound volume.", 0, |claim, _| {
        of_volume(claim, || modes::abbreviations(claim, "/status/accessModes")).into()
    }),
    Column::text("StorageClass", "The storage class.", 0, |claim, _| fit::class(claim).unwrap_or_default().into()),
    Column::text("VolumeAttributesClass", "The volume attributes class.", 0, |claim, _| {
        text_or_unset(claim, "/spec/volumeAttributesClassName").into()
    }),
    AGE,
    Column::text("VolumeMode", "Filesystem or Block.", 1, |claim, _| text_or_unset(claim, "/spec/volumeMode").into()),
];

/// Returns the cell if the claim has a volume, otherwise an empty string.
fn of_volume(claim: &Value, cell: impl Fn() -> String) -> String {
    if text(claim, "/spec/volumeName").is_empty() { String::new() } else { cell() }
}

fn default(claim: &mut Value) {
    default_spec(claim);
    if let Some(status) = child(claim, "status") {
        status.entry("phase").or_insert_with(|| "Pending".into());
    }
}

/// Applies defaults to the spec of a claim or claim template.
pub(super) fn default_spec(owner: &mut Value) {
    if let Some(spec) = child(owner, "spec") {
        spec.entry("volumeMode").or_insert_with(|| FILESYSTEM.into());
    }
}

fn prepare_create(claim: &mut Value, _: &Ctx) {
    claim["status"] = json!({ "phase": "Pending" });
    if let Some(spec) = child(claim, "spec") {
        drop_sources(spec, None);
        pair_sources(spec);
    }
}

fn prepare_update(new: &mut Value, old: &Value) {
    carry_over(new, old, "status");
    if let Some(spec) = child(new, "spec") {
        drop_sources(spec, old.get("spec"));
    }
}

/// Drops data sources that clients may not set: a `dataSourceRef` in another namespace, and a `dataSource` of an
/// unsupported kind.
fn drop_sources(spec: &mut Map, old: Option<&Value>) {
    let had = |field: &str| old.is_some_and(|old| old.get(field).is_some_and(Value::is_object));
    let is_cross_namespace = spec.get("dataSourceRef").is_some_and(|source| !text(source, "/namespace").is_empty());
    if is_cross_namespace && !had("dataSourceRef") {
        spec.remove("dataSourceRef");
    }

    let has_reference = spec.get("dataSourceRef").is_some_and(Value::is_object);
    if has_reference || had("dataSource") || had("dataSourceRef") {
        return;
    }

    let is_supported = |source: &Value| {
        let named = (text(source, "/apiGroup"), text(source, "/kind"));
        [("", "PersistentVolumeClaim"), ("snapshot.storage.k8s.io", "VolumeSnapshot")].contains(&named)
    };
    if !spec.get("dataSource").is_some_and(is_supported) {
        spec.remove("dataSource");
    }
}

/// Copies `dataSource` to `dataSourceRef` or the reverse, if only one is set.
fn pair_sources(spec: &mut Map) {
    let given = |field: &str| spec.get(field).filter(|source| source.is_object()).cloned();
    match (given("dataSource"), given("dataSourceRef")) {
        (Some(source), None) => _ = spec.insert("dataSourceRef", source),
        (None, Some(mut source)) if text(&source, "/namespace").is_empty() => {
            source.as_object_mut().map(|source| source.remove("namespace"));
            spec.insert("dataSource", source);
        }
        _ => {}
    }
}

fn warnings(claim: &Value) -> Vec<String> {
    let mut messages = warnings::annotations(claim, &[(CLASS_ANNOTATION, "v1.8", "storageClassName")]);
    let spec = Path::new("spec");
    let empty = json!({});
    spec_warnings(claim.get("spec").unwrap_or(&empty), &spec, &mut messages);
    messages
}

/// Adds the warnings for the spec of a claim or claim template.
pub(super) fn spec_warnings(spec: &Value, path: &Path<'_>, messages: &mut Vec<String>) {
    let path = path.child("resources");
    for part in ["requests", "limits"] {
        let amount = spec.pointer(&format!("/resources/{part}/storage"));
        let amount = amount.and_then(|amount| Quantity::from_json(amount).ok());
        if let Some(amount) = amount.filter(|amount| amount.milli_value() % 1000 != 0) {
            let path = path.child(part);
            let amount = amount.to_string();
            messages.push(format!(
                "{}: fractional byte value {amount:?} is invalid, must be an integer",
                path.key("storage")
            ));
        }
    }
}

#[cfg(test)]
mod tests;
