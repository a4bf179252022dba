//! VolumeAttributesClass: driver parameters that can be changed on an existing volume.
//!
//! See <https://kubernetes.io/docs/concepts/storage/volume-attributes-classes/>.

use api_json::Value;

use super::columns::{AGE, NAME};
use super::read::{entries, text};
use super::storage_class::validate::{parameters, provisioner};
use super::{BuiltIn, Column, Hooks, Kind, Storage};
use crate::field::{Errors, Path};

/// VolumeAttributesClass of storage.k8s.io/v1.
pub static VOLUME_ATTRIBUTES_CLASS: Kind = Kind::built_in(&BuiltIn {
    group: "storage.k8s.io",
    kind: "VolumeAttributesClass",
    list_kind: "VolumeAttributesClassList",
    plural: "volumeattributesclasses",
    singular: "volumeattributesclass",
    short_names: &["vac"],
    type_name: "io.k8s.api.storage.v1.VolumeAttributesClass",
    storage: Some(Storage { prefix: "storage.k8s.io/volumeattributesclasses", other: None }),
    columns: &[
        NAME,
        Column::text("DriverName", "The CSI driver that the class applies to.", 0, |one, _| {
            text(one, "/driverName").into()
        }),
        AGE,
    ],
    hooks: Hooks { validate, validate_update, ..Hooks::NONE },
    ..BuiltIn::STORED
});

/// The finalizer that blocks deletion while volumes or claims use the class.
pub const PROTECTION: &str = "kubernetes.io/vac-protection";

/// The index of claims, and that of volumes, by [`referenced_classes`].
pub const BY_ATTRIBUTES: &str = "attributesClass";

/// Returns the requested, current and target attribute classes of a claim or volume.
#[must_use]
pub fn referenced_classes(object: &Value) -> Vec<String> {
    const FIELDS: [&str; 3] = [
        "/spec/volumeAttributesClassName",
        "/status/currentVolumeAttributesClassName",
        "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
    ];
    let mut names: Vec<String> = FIELDS.iter().map(|field| text(object, field).to_owned()).collect();
    names.retain(|name| !name.is_empty());
    names.sort_unstable();
    names.dedup();
    names
}

fn validate(class: &Value, errors: &mut Errors) {
    provisioner(text(class, "/driverName"), &Path::new("driverName"), errors);
    let path = Path::new("parameters");
    parameters(class, &path, errors);
    if entries(class, "/parameters").next().is_none() {
        errors.required(&path, "must contain at least one key/value pair");
    }
}

fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    for field in ["driverName", "parameters"] {
        if new.get(field) != old.get(field) {
            errors.forbidden(&Path::new(field), format!("updates to {field} are forbidden."));
        }
    }
}
