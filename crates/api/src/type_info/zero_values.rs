//! Determines which fields kube-apiserver returns with their zero value if the client left them out.
//!
//! Generated clients, such as Python's, cannot decode an object or a list in which a required field is missing.
//! Validation ensures those fields in a spec, but rarely in a status. No type in a pod template is listed here, because
//! a new field in a stored template would replace its pods.

use std::sync::LazyLock;

use api_json::Value;

use super::{Field, Shape};

/// Types whose required scalars are all written.
const TYPES: &[&str] = &[
    "AttachedVolume",
    "Condition",
    "ContainerResourceMetricStatus",
    "ContainerStateTerminated",
    "ContainerStatus",
    "DaemonEndpoint",
    "DaemonSetStatus",
    "ForNode",
    "ForZone",
    "GroupResource",
    "HorizontalPodAutoscalerCondition",
    "HorizontalPodAutoscalerStatus",
    "JobCondition",
    "LinuxContainerUser",
    "MetricStatus",
    "NamespaceCondition",
    "NodeAddress",
    "NodeCondition",
    "NodeSystemInfo",
    "PodCondition",
    "PortStatus",
    "ReplicaSetStatus",
    "ReplicationControllerCondition",
    "ReplicationControllerStatus",
    "ResourceMetricStatus",
    "ResourceStatus",
    "StatefulSetStatus",
    "VolumeAttachmentStatus",
    "VolumeMountStatus",
];

/// Optional fields that are written too. Clients such as KubeSpawner rely on those of Events.
const OPTIONAL: &[(&str, &[&str])] = &[
    ("io.k8s.api.apps.v1.DaemonSetCondition", &["status", "type"]),
    ("io.k8s.api.apps.v1.DeploymentCondition", &["status", "type"]),
    ("io.k8s.api.apps.v1.ReplicaSetCondition", &["status", "type"]),
    ("io.k8s.api.apps.v1.StatefulSetCondition", &["status", "type"]),
    ("io.k8s.api.apps.v1.StatefulSetSpec", &["serviceName"]),
    ("io.k8s.api.apps.v1.StatefulSetStatus", &["availableReplicas"]),
    (
        "io.k8s.api.core.v1.Event",
        &["eventTime", "firstTimestamp", "lastTimestamp", "reportingComponent", "reportingInstance"],
    ),
    ("io.k8s.api.core.v1.NodeRuntimeHandler", &["name"]),
    ("io.k8s.api.events.v1.Event", &["deprecatedFirstTimestamp", "deprecatedLastTimestamp", "eventTime"]),
    (
        "io.k8s.api.policy.v1.PodDisruptionBudgetStatus",
        &["currentHealthy", "desiredHealthy", "disruptionsAllowed", "expectedPods"],
    ),
    ("io.k8s.api.resource.v1.Counter", &["value"]),
    ("io.k8s.api.resource.v1.DeviceCapacity", &["value"]),
];

/// Returns the value that is written if this field of the type `owner` is absent.
pub(super) fn written(owner: &str, field: &Field) -> Option<&'static Value> {
    static ZEROS: LazyLock<[Value; 4]> = LazyLock::new(|| ["".into(), 0.into(), false.into(), "0".into()]);
    let is_named = OPTIONAL.iter().any(|(ty, fields)| *ty == owner && fields.contains(&field.name));
    let is_written = is_named || field.required && TYPES.contains(&owner.rsplit('.').next()?);

    let [text, number, boolean, quantity] = &*ZEROS;
    match field.shape {
        Shape::String if is_written => Some(text),
        Shape::Int32 | Shape::Int64 if is_written => Some(number),
        Shape::Bool if is_written => Some(boolean),
        Shape::Quantity if is_written => Some(quantity),
        Shape::Time | Shape::MicroTime if is_named => Some(&Value::Null),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::type_info::{Type, ty, types};

    fn has_zeros(ty: &Type) -> bool {
        ty.fields.iter().any(|field| field.zero.is_some())
    }

    #[test]
    fn every_entry_has_an_effect() {
        for name in TYPES {
            assert!(types().iter().any(|ty| ty.name.ends_with(&format!(".{name}")) && has_zeros(ty)), "{name}");
        }
        for (name, fields) in OPTIONAL {
            fields.iter().for_each(|field| assert!(ty(name).expect(name).field(field).expect(field).zero.is_some()));
        }
    }

    #[test]
    fn templates_get_no_zeros() {
        let templates = ["io.k8s.api.core.v1.PodTemplateSpec", "io.k8s.api.core.v1.PersistentVolumeClaim"];
        let mut waiting = templates.map(|name| ty(name).expect(name)).to_vec();
        let mut seen = BTreeSet::new();
        while let Some(ty) = waiting.pop() {
            assert!(!has_zeros(ty), "{}", ty.name);
            waiting
                .extend(ty.fields.iter().filter_map(|field| field.shape.innermost()).filter(|ty| seen.insert(ty.name)));
        }
    }
}
