//! Determines which fields lose a zero or empty value when kube-apiserver decodes and encodes an object.
//!
//! Go omits the zero of a plain field and keeps that of a pointer, but the schemas do not say which is which. Most
//! optional strings and lists are plain, and most optional numbers and bools are pointers. The tables list the others.
//!
//! The in-tree volume sources of pods are left out, because dropping their `readOnly: false` from a stored pod template
//! would start a rollout.

use super::{Field, Shape};

/// Fields by type, sorted by type.
type Fields = &'static [(&'static str, &'static [&'static str])];

/// Optional strings and lists for which empty differs from absent. For most of them, validation rejects it.
const EMPTY_IS_KEPT: Fields = &[
    ("io.k8s.api.admissionregistration.v1.MatchResources", &["matchPolicy"]),
    ("io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicySpec", &["failurePolicy"]),
    ("io.k8s.api.admissionregistration.v1.MutatingWebhook", &["failurePolicy", "matchPolicy", "reinvocationPolicy"]),
    ("io.k8s.api.admissionregistration.v1.NamedRuleWithOperations", &["scope"]),
    ("io.k8s.api.admissionregistration.v1.RuleWithOperations", &["scope"]),
    ("io.k8s.api.admissionregistration.v1.ServiceReference", &["path"]),
    ("io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicySpec", &["failurePolicy"]),
    ("io.k8s.api.admissionregistration.v1.ValidatingWebhook", &["failurePolicy", "matchPolicy"]),
    ("io.k8s.api.admissionregistration.v1.Validation", &["reason"]),
    ("io.k8s.api.admissionregistration.v1.WebhookClientConfig", &["url"]),
    ("io.k8s.api.apps.v1.DaemonSetCondition", &["status", "type"]),
    ("io.k8s.api.apps.v1.DeploymentCondition", &["status", "type"]),
    ("io.k8s.api.apps.v1.ReplicaSetCondition", &["status", "type"]),
    ("io.k8s.api.apps.v1.StatefulSetCondition", &["status", "type"]),
    ("io.k8s.api.autoscaling.v2.HPAScalingRules", &["policies", "selectPolicy"]),
    ("io.k8s.api.batch.v1.CronJobSpec", &["timeZone"]),
    ("io.k8s.api.batch.v1.JobSpec", &["completionMode", "managedBy", "podReplacementPolicy"]),
    ("io.k8s.api.batch.v1.JobStatus", &["failedIndexes"]),
    ("io.k8s.api.batch.v1.PodFailurePolicyOnExitCodesRequirement", &["containerName"]),
    ("io.k8s.api.batch.v1.SuccessPolicyRule", &["succeededIndexes"]),
    ("io.k8s.api.coordination.v1.LeaseSpec", &["holderIdentity"]),
    ("io.k8s.api.core.v1.AppArmorProfile", &["localhostProfile"]),
    ("io.k8s.api.core.v1.ClusterTrustBundleProjection", &["name", "signerName"]),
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
    ("io.k8s.api.core.v1.PodSpec", &["hostnameOverride", "preemptionPolicy", "runtimeClassName"]),
    ("io.k8s.api.core.v1.PodStatus", &["resourceClaimStatuses"]),
    ("io.k8s.api.core.v1.SeccompProfile", &["localhostProfile"]),
    ("io.k8s.api.core.v1.SecurityContext", &["procMount"]),
    ("io.k8s.api.core.v1.ServicePort", &["appProtocol"]),
    (
        "io.k8s.api.core.v1.ServiceSpec",
        &["internalTrafficPolicy", "ipFamilyPolicy", "loadBalancerClass", "trafficDistribution"],
    ),
    ("io.k8s.api.core.v1.TopologySpreadConstraint", &["nodeAffinityPolicy", "nodeTaintsPolicy"]),
    ("io.k8s.api.core.v1.VolumeMount", &["mountPropagation", "recursiveReadOnly"]),
    (
        "io.k8s.api.core.v1.WindowsSecurityContextOptions",
        &["gmsaCredentialSpec", "gmsaCredentialSpecName", "runAsUserName"],
    ),
    ("io.k8s.api.discovery.v1.Endpoint", &["hostname", "nodeName", "zone"]),
    ("io.k8s.api.discovery.v1.EndpointPort", &["appProtocol", "name", "protocol"]),
    ("io.k8s.api.networking.v1.IngressClassParametersReference", &["apiGroup", "namespace", "scope"]),
    ("io.k8s.api.networking.v1.IngressSpec", &["ingressClassName"]),
    ("io.k8s.api.networking.v1.NetworkPolicyPort", &["protocol"]),
    ("io.k8s.api.policy.v1.PodDisruptionBudgetSpec", &["unhealthyPodEvictionPolicy"]),
    ("io.k8s.api.resource.v1.AllocatedDeviceStatus", &["shareID"]),
    ("io.k8s.api.resource.v1.Device", &["nodeName"]),
    ("io.k8s.api.resource.v1.DeviceAttribute", &["string", "version"]),
    ("io.k8s.api.resource.v1.DeviceClassSpec", &["extendedResourceName"]),
    ("io.k8s.api.resource.v1.DeviceRequestAllocationResult", &["shareID"]),
    ("io.k8s.api.resource.v1.DeviceTaintSelector", &["device", "driver", "pool"]),
    ("io.k8s.api.resource.v1.ResourceSliceSpec", &["nodeName"]),
    ("io.k8s.api.scheduling.v1.PriorityClass", &["preemptionPolicy"]),
    ("io.k8s.api.storage.v1.CSIDriverSpec", &["fsGroupPolicy"]),
    ("io.k8s.api.storage.v1.StorageClass", &["reclaimPolicy", "volumeBindingMode"]),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionVersion",
        &["deprecationWarning"],
    ),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps",
        &["$ref", "dependencies", "x-kubernetes-list-type", "x-kubernetes-map-type"],
    ),
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.WebhookClientConfig", &["url"]),
];

/// Optional numbers and bools, and required strings, lists and maps, for which zero equals absent.
const ZERO_IS_OMITTED: Fields = &[
    ("io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyBindingSpec", &["policyName", "validationActions"]),
    ("io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyStatus", &["observedGeneration"]),
    ("io.k8s.api.apps.v1.DaemonSetSpec", &["minReadySeconds"]),
    (
        "io.k8s.api.apps.v1.DaemonSetStatus",
        &["numberAvailable", "numberUnavailable", "observedGeneration", "updatedNumberScheduled"],
    ),
    ("io.k8s.api.apps.v1.DeploymentSpec", &["minReadySeconds", "paused"]),
    (
        "io.k8s.api.apps.v1.DeploymentStatus",
        &[
            "availableReplicas",
            "observedGeneration",
            "readyReplicas",
            "replicas",
            "unavailableReplicas",
            "updatedReplicas",
        ],
    ),
    ("io.k8s.api.apps.v1.ReplicaSetSpec", &["minReadySeconds"]),
    (
        "io.k8s.api.apps.v1.ReplicaSetStatus",
        &["availableReplicas", "fullyLabeledReplicas", "observedGeneration", "readyReplicas"],
    ),
    ("io.k8s.api.apps.v1.StatefulSetSpec", &["minReadySeconds"]),
    (
        "io.k8s.api.apps.v1.StatefulSetStatus",
        &["currentReplicas", "observedGeneration", "readyReplicas", "updatedReplicas"],
    ),
    ("io.k8s.api.authentication.v1.TokenReviewStatus", &["authenticated"]),
    ("io.k8s.api.authorization.v1.SubjectAccessReviewStatus", &["denied"]),
    ("io.k8s.api.autoscaling.v2.HorizontalPodAutoscalerStatus", &["currentReplicas"]),
    ("io.k8s.api.batch.v1.JobStatus", &["active", "failed", "succeeded"]),
    ("io.k8s.api.core.v1.AzureFilePersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.CSIPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.CephFSPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.CinderPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.Container", &["stdin", "stdinOnce", "tty"]),
    ("io.k8s.api.core.v1.ContainerImage", &["sizeBytes"]),
    ("io.k8s.api.core.v1.ContainerPort", &["hostPort"]),
    ("io.k8s.api.core.v1.ContainerStateTerminated", &["signal"]),
    ("io.k8s.api.core.v1.EphemeralContainer", &["stdin", "stdinOnce", "tty"]),
    ("io.k8s.api.core.v1.Event", &["count"]),
    ("io.k8s.api.core.v1.EventSeries", &["count"]),
    ("io.k8s.api.core.v1.FlexPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.GlusterfsPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.ISCSIPersistentVolumeSource", &["chapAuthDiscovery", "chapAuthSession", "readOnly"]),
    ("io.k8s.api.core.v1.NFSVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.NodeSpec", &["unschedulable"]),
    ("io.k8s.api.core.v1.PersistentVolumeClaimVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.PodCondition", &["observedGeneration"]),
    ("io.k8s.api.core.v1.PodSpec", &["hostIPC", "hostNetwork", "hostPID"]),
    ("io.k8s.api.core.v1.PodStatus", &["observedGeneration"]),
    (
        "io.k8s.api.core.v1.Probe",
        &["failureThreshold", "initialDelaySeconds", "periodSeconds", "successThreshold", "timeoutSeconds"],
    ),
    ("io.k8s.api.core.v1.RBDPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.ReplicationControllerSpec", &["minReadySeconds"]),
    (
        "io.k8s.api.core.v1.ReplicationControllerStatus",
        &["availableReplicas", "fullyLabeledReplicas", "observedGeneration", "readyReplicas"],
    ),
    ("io.k8s.api.core.v1.ScaleIOPersistentVolumeSource", &["readOnly", "sslEnabled"]),
    ("io.k8s.api.core.v1.ServicePort", &["nodePort"]),
    ("io.k8s.api.core.v1.ServiceSpec", &["healthCheckNodePort", "publishNotReadyAddresses"]),
    ("io.k8s.api.core.v1.StorageOSPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.VolumeMount", &["readOnly"]),
    ("io.k8s.api.core.v1.VolumeMountStatus", &["readOnly"]),
    ("io.k8s.api.events.v1.Event", &["deprecatedCount"]),
    ("io.k8s.api.flowcontrol.v1.FlowSchemaCondition", &["type"]),
    ("io.k8s.api.flowcontrol.v1.FlowSchemaSpec", &["matchingPrecedence"]),
    ("io.k8s.api.flowcontrol.v1.PriorityLevelConfigurationCondition", &["type"]),
    ("io.k8s.api.flowcontrol.v1.ResourcePolicyRule", &["clusterScope"]),
    ("io.k8s.api.networking.v1.ParentReference", &["name", "resource"]),
    ("io.k8s.api.networking.v1.ServiceBackendPort", &["number"]),
    ("io.k8s.api.policy.v1.PodDisruptionBudgetStatus", &["observedGeneration"]),
    ("io.k8s.api.resource.v1.DeviceSubRequest", &["count"]),
    ("io.k8s.api.resource.v1.ExactDeviceRequest", &["count"]),
    ("io.k8s.api.scheduling.v1.PriorityClass", &["globalDefault"]),
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceColumnDefinition", &["priority"]),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionCondition",
        &["observedGeneration"],
    ),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionSpec",
        &["preserveUnknownFields"],
    ),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionStatus",
        &["observedGeneration"],
    ),
    ("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionVersion", &["deprecated"]),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps",
        &[
            "exclusiveMaximum",
            "exclusiveMinimum",
            "nullable",
            "uniqueItems",
            "x-kubernetes-embedded-resource",
            "x-kubernetes-int-or-string",
        ],
    ),
    ("io.k8s.apimachinery.pkg.apis.meta.v1.Condition", &["observedGeneration"]),
    ("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta", &["generation"]),
    ("io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIServiceSpec", &["insecureSkipTLSVerify"]),
];

/// Returns whether this field of the type `owner` is omitted if it is zero or empty.
pub(super) fn if_zero(owner: &str, field: &Field) -> bool {
    let is_in = |table: Fields| {
        table.binary_search_by_key(&owner, |(name, _)| name).is_ok_and(|index| table[index].1.contains(&field.name))
    };
    match field.shape {
        Shape::String | Shape::Bytes | Shape::List(_) | Shape::Map(_) if !field.required => !is_in(EMPTY_IS_KEPT),
        _ => is_in(ZERO_IS_OMITTED),
    }
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;
    use crate::{protobuf, type_info};

    #[test]
    fn every_entry_has_an_effect() {
        for (table, omits_zero) in [(EMPTY_IS_KEPT, false), (ZERO_IS_OMITTED, true)] {
            for (name, field) in table.iter().flat_map(|(name, fields)| fields.iter().map(move |field| (name, field))) {
                let found = type_info::ty(name).expect(name).field(field).expect(field);
                assert_eq!(found.omits_zero, omits_zero, "{name}.{field}");
            }
        }
    }

    #[test]
    fn schema_drops_only_omitempty_zeros() {
        let definition = |property: Value| {
            let schema = json!({ "openAPIV3Schema": { "items": { "properties": { "a": property } } } });
            let versions = json!([{ "name": "v1", "served": false, "storage": false, "schema": schema }]);
            json!({ "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": { "versions": versions } })
        };
        let sent = definition(json!({
            "nullable": false, "uniqueItems": false, "x-kubernetes-embedded-resource": false,
            "x-kubernetes-int-or-string": false, "exclusiveMinimum": true, "minLength": 0, "minimum": 0, "maximum": 1.5,
        }));
        let decoded = protobuf::decode(&protobuf::encode(&sent).expect("a built-in kind"));
        assert_eq!(
            decoded,
            Ok(definition(json!({ "exclusiveMinimum": true, "minLength": 0, "minimum": 0, "maximum": 1.5 })))
        );
    }
}
