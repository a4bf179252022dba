//! PersistentVolume.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/persistent-volume-v1/>.

use api_json::{Value, json};
use modes::{FILESYSTEM, UNSET};

use super::columns::{AGE, NAME};
use super::read::{carry_over, child, text};
use super::{ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, Storage, Subresource, writable};
use crate::meta;
use crate::quantity::Quantity;

pub mod fit;
pub mod index;

pub(super) mod modes;
pub(super) mod warnings;

pub(super) mod validate;

const TYPE: &str = "io.k8s.api.core.v1.PersistentVolume";

/// PersistentVolume of core v1.
pub static PERSISTENT_VOLUME: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: "PersistentVolume",
    list_kind: "PersistentVolumeList",
    plural: "persistentvolumes",
    singular: "persistentvolume",
    short_names: &["pv"],
    categories: &[],
    namespaced: false,
    verbs: ALL_VERBS,
    subresources: &[Subresource::status("PersistentVolume", TYPE, writable::STATUS_AND_METADATA)],
    type_name: TYPE,
    storage: Some(Storage { prefix: "core/persistentvolumes", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: index::ALL,
    columns: COLUMNS,
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update: |new, old| carry_over(new, old, "status"),
        stamp,
        validate: validate::whole,
        validate_update: validate::update,
        validate_subresource: Some(|_, _, _, _| {}),
        warnings: warnings::of,
        warns_on_update: |_, _| true,
        ..Hooks::NONE
    },
});

/// The annotation that marks a binding made by the controller rather than by a user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";

/// The annotation that names the provisioner.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// The finalizer that protects a bound volume from deletion.
pub const PROTECTION: &str = "kubernetes.io/pv-protection";

/// The finalizer that keeps a volume until its data is deleted.
pub const REMOVE_DATA: &str = "external-provisioner.volume.kubernetes.io/finalizer";

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Capacity", "The storage capacity.", 0, |volume, _| amount(volume, "/spec/capacity/storage").into()),
    Column::text("Access Modes", "The access modes.", 0, |volume, _| {
        modes::abbreviations(volume, "/spec/accessModes").into()
    }),
    Column::text("Reclaim Policy", "What happens to the volume when its claim is deleted.", 0, |volume, _| {
        text(volume, "/spec/persistentVolumeReclaimPolicy").into()
    }),
    Column::text("Status", "The phase of the volume.", 0, |volume, _| phase(volume).into()),
    Column::text("Claim", "The claim that the volume is bound to or reserved for.", 0, |volume, _| {
        claim(volume).into()
    }),
    Column::text("StorageClass", "The storage class.", 0, |volume, _| fit::class(volume).unwrap_or_default().into()),
    Column::text("VolumeAttributesClass", "The volume attributes class.", 0, |volume, _| {
        text_or_unset(volume, "/spec/volumeAttributesClassName").into()
    }),
    Column::text("Reason", "The reason for the current phase.", 0, |volume, _| text(volume, "/status/reason").into()),
    AGE,
    Column::text("VolumeMode", "Filesystem or Block.", 1, |volume, _| text_or_unset(volume, "/spec/volumeMode").into()),
];

/// Formats a quantity as kubectl does. A missing one is `0`.
pub(super) fn amount(object: &Value, pointer: &str) -> String {
    let read = object.pointer(pointer).and_then(|amount| Quantity::from_json(amount).ok());
    read.map_or_else(|| "0".to_owned(), |amount| amount.to_string())
}

/// Returns the phase, or `Terminating` during deletion.
pub(super) fn phase(object: &Value) -> &str {
    if meta::is_being_deleted(object) { "Terminating" } else { text(object, "/status/phase") }
}

/// Returns the string at a pointer, or [`UNSET`].
pub(super) fn text_or_unset<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or(UNSET)
}

fn claim(volume: &Value) -> String {
    let claim = volume.pointer("/spec/claimRef").filter(|claim| claim.is_object());
    claim.map_or_else(String::new, |claim| format!("{}/{}", text(claim, "/namespace"), text(claim, "/name")))
}

fn default(volume: &mut Value) {
    if let Some(spec) = child(volume, "spec") {
        spec.entry("persistentVolumeReclaimPolicy").or_insert_with(|| "Retain".into());
        spec.entry("volumeMode").or_insert_with(|| FILESYSTEM.into());
        if let Some(path) = spec.get_mut("hostPath").and_then(Value::as_object_mut) {
            path.entry("type").or_insert_with(|| "".into());
        }
    }

    if let Some(status) = child(volume, "status") {
        status.entry("phase").or_insert_with(|| PENDING.into());
    }
}

const PENDING: &str = "Pending";

fn prepare_create(volume: &mut Value, ctx: &Ctx) {
    volume["status"] = json!({ "phase": PENDING, "lastPhaseTransitionTime": meta::time(ctx.now) });
}

/// Sets `lastPhaseTransitionTime` when the phase changes, unless the client supplied a new time.
fn stamp(new: &mut Value, old: &Value, ctx: &Ctx) {
    let transition_time =
        |volume: &Value| volume.pointer("/status/lastPhaseTransitionTime").cloned().unwrap_or_default();
    let same_phase = text(new, "/status/phase") == text(old, "/status/phase");
    if !same_phase && (transition_time(new).is_null() || transition_time(new) == transition_time(old)) {
        new["status"]["lastPhaseTransitionTime"] = meta::time(ctx.now).into();
    } else if transition_time(new).is_null() && !transition_time(old).is_null() {
        new["status"]["lastPhaseTransitionTime"] = transition_time(old);
    }
}

#[cfg(test)]
mod tests;
