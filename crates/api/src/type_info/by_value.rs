//! Determines which nested structs upstream's Go types hold by value rather than by pointer.
//!
//! Such a struct is always present: if absent it is written as `{}`, and a manager does not come to own it by setting
//! its first field. Neither codegen source has this information, so it is derived from a rule with a few exceptions.

use super::{Field, Shape};

/// Fields that are held by value in every type.
const ALWAYS_BY_VALUE: &[&str] = &["metadata", "spec", "status"];

/// Optional fields that are held by value, as type and field name.
const OPTIONAL_BY_VALUE: &[(&str, &str)] = &[
    ("Container", "resources"),
    ("ContainerStatus", "lastState"),
    ("ContainerStatus", "state"),
    ("CustomResourceDefinitionStatus", "acceptedNames"),
    ("DaemonSetSpec", "updateStrategy"),
    ("DeploymentSpec", "strategy"),
    ("Endpoint", "conditions"),
    ("EphemeralContainer", "resources"),
    ("Event", "deprecatedSource"),
    ("Event", "regarding"),
    ("Event", "source"),
    ("IngressServiceBackend", "port"),
    ("IngressStatus", "loadBalancer"),
    ("NetworkPolicySpec", "podSelector"),
    ("NodeDaemonEndpoints", "kubeletEndpoint"),
    ("NodeStatus", "daemonEndpoints"),
    ("NodeStatus", "nodeInfo"),
    ("PersistentVolumeClaimSpec", "resources"),
    ("PodTemplate", "template"),
    ("ReplicaSetSpec", "template"),
    ("ResourceClaimSpec", "devices"),
    ("ServiceStatus", "loadBalancer"),
    ("StatefulSetSpec", "updateStrategy"),
];

/// Fields that are pointers, although they are required or in [`ALWAYS_BY_VALUE`].
const POINTERS: &[(&str, &str)] = &[
    ("CustomResourceSubresources", "status"),
    ("DaemonSetSpec", "selector"),
    ("DeploymentSpec", "selector"),
    ("IPAddressSpec", "parentRef"),
    ("ReplicaSetSpec", "selector"),
    ("ScaleIOPersistentVolumeSource", "secretRef"),
    ("ScaleIOVolumeSource", "secretRef"),
    ("StatefulSetSpec", "selector"),
];

/// Held by value upstream, but not written: adding it would change pod templates and replace their pods.
const UNWRITTEN: (&str, &str) = ("PersistentVolumeClaimTemplate", "metadata");

/// Returns whether the type `owner` holds this field by value.
pub(super) fn is_by_value(owner: &str, field: &Field) -> bool {
    let key = (owner.rsplit('.').next().unwrap_or_default(), field.name);
    if key == UNWRITTEN || POINTERS.contains(&key) {
        return false;
    }

    let is_sure = ALWAYS_BY_VALUE.contains(&field.name) || OPTIONAL_BY_VALUE.contains(&key);
    matches!(field.shape, Shape::Ref(_)) && (is_sure || field.required)
}
