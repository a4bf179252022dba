//! Drops the fields of feature gates that are off in Kubernetes 1.36, as upstream does before validation.
//!
//! See <https://kubernetes.io/docs/reference/command-line-tools-reference/feature-gates/>.

use api_json::Value;

use crate::kinds::Kind;
use crate::memo::Fact;
use crate::type_info::{self, Shape, Type};

/// The disabled fields, as type and field.
const DISABLED: &[(&str, &str)] = &[
    ("io.k8s.api.core.v1.Lifecycle", "stopSignal"),
    ("io.k8s.api.core.v1.PodSpec", "schedulingGroup"),
    ("io.k8s.api.core.v1.PodStatus", "nodeAllocatableResourceClaimStatuses"),
    ("io.k8s.api.core.v1.VolumeMountStatus", "volumeStatus"),
    ("io.k8s.api.core.v1.VolumeProjection", "clusterTrustBundle"),
    ("io.k8s.api.core.v1.VolumeProjection", "podCertificate"),
    // Not a gate: this field could only be written through v1beta1.
    ("io.k8s.api.discovery.v1.Endpoint", "deprecatedTopology"),
    ("io.k8s.api.resource.v1.Device", "nodeAllocatableResourceMappings"),
    ("io.k8s.api.resource.v1.DeviceAttribute", "bools"),
    ("io.k8s.api.resource.v1.DeviceAttribute", "ints"),
    ("io.k8s.api.resource.v1.DeviceAttribute", "strings"),
    ("io.k8s.api.resource.v1.DeviceAttribute", "versions"),
    ("io.k8s.api.storage.v1.CSIDriverSpec", "preventPodSchedulingIfMissing"),
];

/// Removes the disabled fields from an object. A field that `old` already uses is kept, so that objects stored by
/// earlier releases can still be updated.
pub fn drop_disabled(kind: &Kind, object: &mut Value, old: Option<&Value>) {
    let Some(ty) = type_info::ty(kind.type_name).filter(|_| kind.hooks.custom.is_none()) else { return };

    // Searching by name is much cheaper than walking the schema, and almost never finds anything.
    if !has_disabled_name(object) {
        return;
    }

    let mut old = old.cloned().unwrap_or_default();
    for (owner, field) in DISABLED {
        // Removing the field from a copy of the old object shows whether that uses it.
        if !remove(&mut old, ty, owner, field) {
            remove(object, ty, owner, field);
        }
    }
}

/// Returns whether any field outside `metadata` has the name of a disabled field. Objects without one are marked, so
/// that they are not searched again.
fn has_disabled_name(value: &Value) -> bool {
    let is_disabled = |name: &str| DISABLED.iter().any(|(_, field)| *field == name);
    match value {
        Value::Object(map) if Fact::NothingDisabled.holds(map) => false,
        Value::Object(map) => {
            let found =
                map.iter().any(|(name, value)| name != "metadata" && (is_disabled(name) || has_disabled_name(value)));
            if !found {
                Fact::NothingDisabled.record(map);
            }
            found
        }
        Value::Array(items) => items.iter().any(has_disabled_name),
        _ => false,
    }
}

/// Removes a field from every nested value of the type `owner`. Returns whether there was one.
fn remove(object: &mut Value, ty: &'static Type, owner: &str, field: &str) -> bool {
    let Value::Object(map) = object else { return false };
    let mut found = ty.name == owner && map.remove(field).is_some();

    map.retain(|name, value| {
        let removed = ty.field(name).is_some_and(|child| remove_within(value, child.shape, owner, field));
        found |= removed;
        // As upstream, a lifecycle that had only the disabled field is dropped with it.
        !(removed && name == "lifecycle" && value.as_object().is_some_and(api_json::Map::is_empty))
    });
    found
}

/// Like [`remove`], for a value that may also be a list or map of objects.
fn remove_within(value: &mut Value, shape: Shape, owner: &str, field: &str) -> bool {
    let (element, children): (_, Vec<&mut Value>) = match (shape, value) {
        (Shape::Ref(id), value) => return remove(value, id.get(), owner, field),
        (Shape::List(element), Value::Array(items)) => (element, items.iter_mut().collect()),
        (Shape::Map(element), Value::Object(map)) => (element, map.values_mut().collect()),
        _ => return false,
    };

    let mut found = false;
    for child in children {
        found |= remove_within(child, *element, owner, field);
    }
    found
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::kinds::pod::POD;

    #[test]
    fn every_entry_is_a_field() {
        for (owner, field) in DISABLED {
            assert!(type_info::ty(owner).and_then(|ty| ty.field(field)).is_some(), "{owner}.{field}");
        }
    }

    #[test]
    fn drops_a_lifecycle_with_an_empty_stop_signal() {
        let mut pod = json!({ "spec": { "containers": [{ "lifecycle": { "stopSignal": "" } }] } });
        POD.conform(&mut pod).unwrap();
        drop_disabled(&POD, &mut pod, None);
        assert_eq!(pod["spec"]["containers"], json!([{}]));
    }

    #[test]
    fn drops_a_field_unless_the_stored_object_uses_it() {
        let pod =
            |container: Value| json!({ "spec": { "nodeSelector": { "stopSignal": "a" }, "containers": [container] } });
        let with = pod(json!({ "lifecycle": { "stopSignal": "SIGINT" } }));
        let without = pod(json!({}));
        for (old, expected) in [(None, &without), (Some(&without), &without), (Some(&with), &with)] {
            let mut object = with.clone();
            drop_disabled(&POD, &mut object, old);
            assert_eq!(object, *expected, "{old:?}");
        }
    }
}
