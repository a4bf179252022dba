//! Drops the fields of feature gates that are off by default, as upstream does before validation.
//!
//! See <https://kubernetes.io/docs/reference/command-line-tools-reference/feature-gates/>.

use api_json::{Map, Value};

use crate::kinds::Kind;
use crate::memo::Fact;
use crate::type_info::{self, Field, Shape, Type};

/// The disabled fields by type. The types lack the prefix `io.k8s.api.`.
const DISABLED: &[(&str, &[&str])] = &[
    ("authentication.v1.TokenRequestSpec", &["attestations"]),
    ("batch.v1.JobSpec", &["scheduling"]),
    ("core.v1.ClusterTrustBundleProjection", &["user"]),
    ("core.v1.ConfigMapVolumeSource", &["defaultUser"]),
    ("core.v1.DownwardAPIVolumeFile", &["user"]),
    ("core.v1.DownwardAPIVolumeSource", &["defaultUser"]),
    ("core.v1.EmptyDirVolumeSource", &["mode"]),
    ("core.v1.GRPCAction", &["mode"]),
    ("core.v1.HTTPGetAction", &["protocol"]),
    ("core.v1.KeyToPath", &["user"]),
    ("core.v1.Lifecycle", &["stopSignal"]),
    ("core.v1.NodeSpec", &["podPreemptionPolicy"]),
    ("core.v1.PersistentVolumeClaimStatus", &["healthStatus"]),
    ("core.v1.PodCertificateProjection", &["user"]),
    ("core.v1.PodSpec", &["evictionResponders", "schedulingGroup"]),
    ("core.v1.PodStatus", &["nodeAllocatableResourceClaimStatuses", "volumeHealth"]),
    ("core.v1.ProjectedVolumeSource", &["defaultUser"]),
    ("core.v1.SecretVolumeSource", &["defaultUser"]),
    ("core.v1.ServiceAccountTokenProjection", &["user"]),
    ("core.v1.VolumeMount", &["bindMountOptions"]),
    ("core.v1.VolumeMountStatus", &["volumeStatus"]),
    // Not a gate: this field could only be written through v1beta1.
    ("discovery.v1.Endpoint", &["deprecatedTopology"]),
    ("resource.v1.Device", &["nodeAllocatableResources"]),
    ("resource.v1.DeviceAttribute", &["bools", "ints", "strings", "versions"]),
    ("resource.v1.DeviceCounterConsumption", &["compatibilityGroups"]),
    ("resource.v1.DeviceRequestAllocationResult", &["skipNodeOperations"]),
    ("resource.v1.DeviceSubRequest", &["derivedAttributes"]),
    ("resource.v1.ExactDeviceRequest", &["derivedAttributes"]),
    ("resource.v1.ResourceSliceSpec", &["partitionTypeAttribute", "skipNodeOperations"]),
    ("storage.v1.CSINode", &["status"]),
];

/// Returns whether a field of the type `owner` is disabled.
pub(crate) fn is_disabled(owner: &str, field: &str) -> bool {
    let owner = owner.trim_start_matches("io.k8s.api.");
    DISABLED.iter().any(|(ty, fields)| *ty == owner && fields.contains(&field))
}

/// Removes the disabled fields from an object. A field that `old` already uses is kept, so that objects stored by
/// earlier releases can still be updated.
pub fn drop_disabled(kind: &Kind, object: &mut Value, old: Option<&Value>) {
    if kind.custom().is_none() {
        drop_from_type(kind.type_name(), object, old);
    }
}

/// Like [`drop_disabled`], for any built-in type.
pub fn drop_from_type(type_name: &str, object: &mut Value, old: Option<&Value>) {
    let Some(ty) = type_info::ty(type_name) else { return };
    let in_use = |object: &Value| {
        let mut fields = Vec::new();
        find(object, ty, &mut fields);
        fields
    };

    let mut dropped = in_use(object);
    if dropped.is_empty() {
        return;
    }

    let kept = old.map(in_use).unwrap_or_default();
    dropped.retain(|field| !contains(&kept, field));
    remove(object, ty, &dropped);
}

fn contains(fields: &[&Field], field: &Field) -> bool {
    fields.iter().any(|other| std::ptr::eq(*other, field))
}

/// Adds the disabled fields that an object uses to `found`, each once. Returns whether it uses any. Objects that use
/// none are marked, so that they are not searched again.
fn find(object: &Value, ty: &'static Type, found: &mut Vec<&'static Field>) -> bool {
    let Value::Object(map) = object else { return false };
    if Fact::NothingDisabled.holds(map) {
        return false;
    }

    let mut uses_any = false;
    // Metadata has no disabled fields, and its managed fields are large.
    for (name, value) in map.iter().filter(|(name, _)| *name != "metadata") {
        let Some(field) = ty.field(name) else { continue };

        if field.disabled {
            uses_any = true;
            if !contains(found, field) {
                found.push(field);
            }
        } else {
            uses_any |= find_within(value, field.shape, found);
        }
    }

    if !uses_any {
        Fact::NothingDisabled.record(map);
    }
    uses_any
}

/// Like [`find`], for a value that may also be a list or map of objects.
fn find_within(value: &Value, shape: Shape, found: &mut Vec<&'static Field>) -> bool {
    let visit = |uses_any: bool, child: &Value| match shape {
        Shape::List(element) | Shape::Map(element) => find_within(child, *element, found) || uses_any,
        _ => uses_any,
    };

    match (shape, value) {
        (Shape::Ref(id), value) => find(value, id.get(), found),
        (_, Value::Array(items)) => items.iter().fold(false, visit),
        (_, Value::Object(map)) => map.values().fold(false, visit),
        _ => false,
    }
}

/// Removes the `dropped` fields at any depth.
fn remove(object: &mut Value, ty: &'static Type, dropped: &[&Field]) {
    let Value::Object(map) = object else { return };
    if Fact::NothingDisabled.holds(map) {
        return;
    }

    map.retain(|name, value| {
        let Some(field) = ty.field(name) else { return true };
        let was_empty = value.as_object().is_some_and(Map::is_empty);
        remove_within(value, field.shape, dropped);

        // As upstream, a lifecycle that had only a disabled field is dropped with it.
        let is_emptied = name == "lifecycle" && !was_empty && value.as_object().is_some_and(Map::is_empty);
        !contains(dropped, field) && !is_emptied
    });
}

/// Like [`remove`], for a value that may also be a list or map of objects.
fn remove_within(value: &mut Value, shape: Shape, dropped: &[&Field]) {
    let (element, children): (_, Vec<&mut Value>) = match (shape, value) {
        (Shape::Ref(id), value) => return remove(value, id.get(), dropped),
        (Shape::List(element), Value::Array(items)) => (element, items.iter_mut().collect()),
        (Shape::Map(element), Value::Object(map)) => (element, map.values_mut().collect()),
        _ => return,
    };

    for child in children {
        remove_within(child, *element, dropped);
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::kinds::pod::POD;

    #[test]
    fn every_entry_is_a_field() {
        for (owner, fields) in DISABLED {
            let ty = type_info::ty(&format!("io.k8s.api.{owner}")).expect(owner);
            for field in *fields {
                assert!(ty.field(field).is_some_and(|field| field.disabled), "{owner}.{field}");
            }
        }
    }

    #[test]
    fn drops_a_field_only_from_the_type_that_gates_it() {
        let mut pod = json!({ "spec": {
            "containers": [{ "ports": [{ "protocol": "TCP" }], "livenessProbe": { "httpGet": { "protocol": "HTTP2" } } }],
            "volumes": [{ "emptyDir": { "mode": 448 } }, { "secret": { "items": [{ "mode": 448, "user": 1 }] } }],
        } });
        drop_disabled(&POD, &mut pod, None);

        let expected = json!({ "spec": {
            "containers": [{ "ports": [{ "protocol": "TCP" }], "livenessProbe": { "httpGet": {} } }],
            "volumes": [{ "emptyDir": {} }, { "secret": { "items": [{ "mode": 448 }] } }],
        } });
        assert_eq!(pod, expected);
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
