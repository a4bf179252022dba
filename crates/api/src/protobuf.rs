//! The Kubernetes protobuf encoding, which client-go's typed clients and kubectl 1.32+ use for built-in kinds.
//!
//! [`decode`] and [`encode`] are driven by the schemas in [`crate::type_info`]. Decoding lists and patches is not
//! supported.
//!
//! Go sends most fields even if they are empty, so protobuf does not distinguish empty from absent as JSON does. Empty
//! optional strings are dropped, except those in `KEEP_EMPTY`. Zeros are kept, except those in `ZERO_IS_ABSENT` and in
//! `zeros`.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#protobuf-encoding> and
//! <https://protobuf.dev/programming-guides/encoding/>.

mod decode;
mod encode;
mod envelope;
mod wire;
mod zeros;

use api_json::Value;
pub use decode::{DecodeError, decode};
pub use encode::message;
pub use envelope::{TAIL, encode, envelope, frame, list, partial, push_item};

use crate::type_info::{Field, Shape, Type};

/// Media type of the encoding.
pub const MEDIA: &str = "application/vnd.kubernetes.protobuf";

/// The prefix of every encoded object.
const MAGIC: &[u8] = b"k8s\0";

/// The type name of a CRD schema.
const SCHEMA: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";

/// Optional strings for which empty differs from absent, by type. For most of them, validation rejects it.
const KEEP_EMPTY: &[(&str, &[&str])] = &[
    ("io.k8s.api.admissionregistration.v1.MatchResources", &["matchPolicy"]),
    ("io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicySpec", &["failurePolicy"]),
    ("io.k8s.api.admissionregistration.v1.MutatingWebhook", &["failurePolicy", "matchPolicy", "reinvocationPolicy"]),
    ("io.k8s.api.admissionregistration.v1.NamedRuleWithOperations", &["scope"]),
    ("io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicySpec", &["failurePolicy"]),
    ("io.k8s.api.admissionregistration.v1.ValidatingWebhook", &["failurePolicy", "matchPolicy"]),
    ("io.k8s.api.admissionregistration.v1.Validation", &["reason"]),
    ("io.k8s.api.admissionregistration.v1.RuleWithOperations", &["scope"]),
    ("io.k8s.api.autoscaling.v2.HPAScalingRules", &["selectPolicy"]),
    ("io.k8s.api.batch.v1.CronJobSpec", &["timeZone"]),
    ("io.k8s.api.batch.v1.JobSpec", &["completionMode", "managedBy", "podReplacementPolicy"]),
    ("io.k8s.api.batch.v1.JobStatus", &["failedIndexes"]),
    ("io.k8s.api.coordination.v1.LeaseSpec", &["holderIdentity"]),
    ("io.k8s.api.core.v1.AppArmorProfile", &["localhostProfile"]),
    ("io.k8s.api.core.v1.Container", &["restartPolicy"]),
    ("io.k8s.api.core.v1.EndpointAddress", &["nodeName"]),
    ("io.k8s.api.core.v1.EndpointPort", &["appProtocol"]),
    ("io.k8s.api.core.v1.HostPathVolumeSource", &["type"]),
    ("io.k8s.api.core.v1.Lifecycle", &["stopSignal"]),
    ("io.k8s.api.core.v1.PersistentVolumeClaimSpec", &["storageClassName", "volumeAttributesClassName", "volumeMode"]),
    ("io.k8s.api.core.v1.PersistentVolumeSpec", &["volumeAttributesClassName", "volumeMode"]),
    (
        "io.k8s.api.core.v1.PodSecurityContext",
        &["fsGroupChangePolicy", "seLinuxChangePolicy", "supplementalGroupsPolicy"],
    ),
    ("io.k8s.api.core.v1.PodSpec", &["hostnameOverride", "runtimeClassName"]),
    ("io.k8s.api.core.v1.SeccompProfile", &["localhostProfile"]),
    ("io.k8s.api.core.v1.SecurityContext", &["procMount"]),
    ("io.k8s.api.core.v1.ServicePort", &["appProtocol"]),
    (
        "io.k8s.api.core.v1.ServiceSpec",
        &["internalTrafficPolicy", "ipFamilyPolicy", "loadBalancerClass", "trafficDistribution"],
    ),
    ("io.k8s.api.core.v1.TopologySpreadConstraint", &["nodeAffinityPolicy", "nodeTaintsPolicy"]),
    (
        "io.k8s.api.core.v1.WindowsSecurityContextOptions",
        &["gmsaCredentialSpec", "gmsaCredentialSpecName", "runAsUserName"],
    ),
    ("io.k8s.api.discovery.v1.Endpoint", &["hostname", "nodeName"]),
    ("io.k8s.api.discovery.v1.EndpointPort", &["appProtocol", "name", "protocol"]),
    ("io.k8s.api.networking.v1.IngressSpec", &["ingressClassName"]),
    ("io.k8s.api.networking.v1.IngressClassParametersReference", &["apiGroup", "namespace", "scope"]),
    ("io.k8s.api.networking.v1.NetworkPolicyPort", &["protocol"]),
    ("io.k8s.api.policy.v1.PodDisruptionBudgetSpec", &["unhealthyPodEvictionPolicy"]),
    ("io.k8s.api.resource.v1.Device", &["nodeName"]),
    ("io.k8s.api.resource.v1.DeviceAttribute", &["string", "version"]),
    ("io.k8s.api.resource.v1.DeviceClassSpec", &["extendedResourceName"]),
    ("io.k8s.api.resource.v1.ResourceSliceSpec", &["nodeName"]),
    ("io.k8s.api.scheduling.v1.PriorityClass", &["preemptionPolicy"]),
    ("io.k8s.api.storage.v1.CSIDriverSpec", &["fsGroupPolicy"]),
    ("io.k8s.api.storage.v1.StorageClass", &["volumeBindingMode"]),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionVersion",
        &["deprecationWarning"],
    ),
    (SCHEMA, &["$ref", "x-kubernetes-list-type", "x-kubernetes-map-type"]),
];

/// Optional numbers and bools that Go always sends in protobuf and omits from JSON if zero, as type and field.
const ZERO_IS_ABSENT: &[(&str, &str)] = &[
    ("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta", "generation"),
    ("io.k8s.api.core.v1.Event", "count"),
    ("io.k8s.api.core.v1.EventSeries", "count"),
    ("io.k8s.api.events.v1.Event", "deprecatedCount"),
    ("io.k8s.api.core.v1.NodeSpec", "unschedulable"),
    ("io.k8s.api.core.v1.ContainerImage", "sizeBytes"),
    ("io.k8s.api.authentication.v1.TokenReviewStatus", "authenticated"),
    ("io.k8s.api.authorization.v1.SubjectAccessReviewStatus", "denied"),
    ("io.k8s.api.core.v1.ContainerPort", "hostPort"),
    ("io.k8s.api.core.v1.PodSpec", "hostNetwork"),
    ("io.k8s.api.core.v1.PodSpec", "hostPID"),
    ("io.k8s.api.core.v1.PodSpec", "hostIPC"),
    ("io.k8s.api.core.v1.Container", "stdin"),
    ("io.k8s.api.core.v1.Container", "stdinOnce"),
    ("io.k8s.api.core.v1.Container", "tty"),
    ("io.k8s.api.core.v1.EphemeralContainer", "stdin"),
    ("io.k8s.api.core.v1.EphemeralContainer", "stdinOnce"),
    ("io.k8s.api.core.v1.EphemeralContainer", "tty"),
    ("io.k8s.api.core.v1.VolumeMount", "readOnly"),
    ("io.k8s.api.core.v1.PersistentVolumeClaimVolumeSource", "readOnly"),
    ("io.k8s.api.core.v1.NFSVolumeSource", "readOnly"),
    ("io.k8s.api.core.v1.PodStatus", "observedGeneration"),
    ("io.k8s.api.core.v1.PodCondition", "observedGeneration"),
    ("io.k8s.api.core.v1.ContainerStateTerminated", "signal"),
    ("io.k8s.api.core.v1.ServicePort", "nodePort"),
    ("io.k8s.api.core.v1.ServiceSpec", "publishNotReadyAddresses"),
    ("io.k8s.api.core.v1.ServiceSpec", "healthCheckNodePort"),
    ("io.k8s.api.core.v1.Probe", "initialDelaySeconds"),
    ("io.k8s.api.core.v1.Probe", "timeoutSeconds"),
    ("io.k8s.api.core.v1.Probe", "periodSeconds"),
    ("io.k8s.api.core.v1.Probe", "successThreshold"),
    ("io.k8s.api.core.v1.Probe", "failureThreshold"),
    ("io.k8s.api.apps.v1.DeploymentSpec", "minReadySeconds"),
    ("io.k8s.api.apps.v1.DeploymentSpec", "paused"),
    ("io.k8s.api.apps.v1.ReplicaSetSpec", "minReadySeconds"),
    ("io.k8s.api.apps.v1.DaemonSetSpec", "minReadySeconds"),
    ("io.k8s.api.apps.v1.StatefulSetSpec", "minReadySeconds"),
    ("io.k8s.api.flowcontrol.v1.FlowSchemaSpec", "matchingPrecedence"),
    ("io.k8s.api.resource.v1.DeviceSubRequest", "count"),
    ("io.k8s.api.resource.v1.ExactDeviceRequest", "count"),
    ("io.k8s.api.scheduling.v1.PriorityClass", "globalDefault"),
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceColumnDefinition", "priority"),
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionSpec", "preserveUnknownFields"),
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionVersion", "deprecated"),
];

/// Returns whether Go would omit this value from JSON.
pub(crate) fn is_absent(ty: &Type, field: &Field, value: &Value) -> bool {
    let listed = |table: &[(&str, &str)]| table.contains(&(ty.name, field.name));
    match value {
        Value::Null => true,
        Value::String(text) if text.is_empty() => {
            let plain = matches!(field.shape, Shape::String | Shape::Bytes);
            let is_kept = || KEEP_EMPTY.iter().any(|(name, fields)| *name == ty.name && fields.contains(&field.name));
            plain && !field.required && !is_kept()
        }
        Value::Bool(false) => listed(ZERO_IS_ABSENT),
        Value::Number(number) => number.as_i64() == Some(0) && listed(ZERO_IS_ABSENT),
        _ => false,
    }
}

#[cfg(test)]
mod tests;
