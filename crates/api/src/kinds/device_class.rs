//! DeviceClass: a category of devices that ResourceClaims can request.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.

use api_json::Value;

use super::device::{LIST_MAX, configs, selectors};
use super::read::items;
use super::workload::prepare_update;
use super::{BuiltIn, Ctx, Hooks, Kind, Storage};
use crate::field::{Errors, Path};
use crate::{meta, names};

/// DeviceClass of resource.k8s.io/v1.
pub static DEVICE_CLASS: Kind = Kind::built_in(&BuiltIn {
    group: "resource.k8s.io",
    kind: "DeviceClass",
    list_kind: "DeviceClassList",
    plural: "deviceclasses",
    singular: "deviceclass",
    type_name: "io.k8s.api.resource.v1.DeviceClass",
    storage: Some(Storage { prefix: "resource.k8s.io/deviceclasses", other: None }),
    hooks: Hooks { prepare_create, prepare_update, validate, ..Hooks::NONE },
    ..BuiltIn::STORED
});

fn prepare_create(class: &mut Value, _: &Ctx) {
    meta::set_generation(class, 1);
}

fn validate(class: &Value, errors: &mut Errors) {
    let spec = Path::new("spec");
    selectors(items(class, "/spec/selectors"), &spec.child("selectors"), errors);
    configs(items(class, "/spec/config"), LIST_MAX, &spec.child("config"), errors);
    if let Some(name) = class.pointer("/spec/extendedResourceName").and_then(Value::as_str)
        && !is_extended(name)
    {
        errors.invalid(&spec.child("extendedResourceName"), name, "must be a valid extended resource name");
    }
}

/// Returns whether this is a valid extended resource name.
fn is_extended(name: &str) -> bool {
    let is_native = !name.contains('/') || name.contains("kubernetes.io/") || name.starts_with("requests.");
    !is_native && names::qualified_name(&format!("requests.{name}")).is_empty()
}
