//! Zero values that Go sends in protobuf and omits in JSON: numbers and bools that are `omitempty` and not pointers.
//!
//! They are dropped from protobuf only. A JSON client that writes such a zero reads it back, as controllers that compare
//! their status with the stored one expect. The in-tree volume sources of pods are not listed: dropping their
//! `readOnly: false` from a stored pod template would start a rollout.

use api_json::Value;

use crate::type_info::{Field, Type};

/// Types and their fields.
const OMITTED: &[(&str, &[&str])] = &[
    ("io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyStatus", &["observedGeneration"]),
    (
        "io.k8s.api.apps.v1.DaemonSetStatus",
        &["numberAvailable", "numberUnavailable", "observedGeneration", "updatedNumberScheduled"],
    ),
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
    (
        "io.k8s.api.apps.v1.ReplicaSetStatus",
        &["availableReplicas", "fullyLabeledReplicas", "observedGeneration", "readyReplicas"],
    ),
    (
        "io.k8s.api.apps.v1.StatefulSetStatus",
        &["currentReplicas", "observedGeneration", "readyReplicas", "updatedReplicas"],
    ),
    ("io.k8s.api.autoscaling.v2.HorizontalPodAutoscalerStatus", &["currentReplicas"]),
    ("io.k8s.api.batch.v1.JobStatus", &["active", "failed", "succeeded"]),
    ("io.k8s.api.core.v1.AzureFilePersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.CSIPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.CephFSPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.CinderPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.FlexPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.GlusterfsPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.ISCSIPersistentVolumeSource", &["chapAuthDiscovery", "chapAuthSession", "readOnly"]),
    ("io.k8s.api.core.v1.RBDPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.ReplicationControllerSpec", &["minReadySeconds"]),
    (
        "io.k8s.api.core.v1.ReplicationControllerStatus",
        &["availableReplicas", "fullyLabeledReplicas", "observedGeneration", "readyReplicas"],
    ),
    ("io.k8s.api.core.v1.ScaleIOPersistentVolumeSource", &["readOnly", "sslEnabled"]),
    ("io.k8s.api.core.v1.StorageOSPersistentVolumeSource", &["readOnly"]),
    ("io.k8s.api.core.v1.VolumeMountStatus", &["readOnly"]),
    ("io.k8s.api.flowcontrol.v1.ResourcePolicyRule", &["clusterScope"]),
    ("io.k8s.api.networking.v1.ServiceBackendPort", &["number"]),
    ("io.k8s.api.policy.v1.PodDisruptionBudgetStatus", &["observedGeneration"]),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionCondition",
        &["observedGeneration"],
    ),
    (
        "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinitionStatus",
        &["observedGeneration"],
    ),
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
    ("io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIServiceSpec", &["insecureSkipTLSVerify"]),
];

/// Whether a decoded value is a zero that the client did not set.
pub(super) fn is_omitted(ty: &Type, field: &Field, value: &Value) -> bool {
    (*value == false || *value == 0)
        && OMITTED.iter().any(|(name, fields)| *name == ty.name && fields.contains(&field.name))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::{protobuf, type_info};

    #[test]
    fn every_entry_is_an_optional_field() {
        for (name, fields) in OMITTED {
            let ty = type_info::ty(name).expect(name);
            fields.iter().for_each(|field| assert!(!ty.field(field).expect(field).required, "{name}.{field}"));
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
            "x-kubernetes-int-or-string": false, "exclusiveMinimum": true, "minLength": 0,
        }));
        let decoded = protobuf::decode(&protobuf::encode(&sent).expect("a built-in kind"));
        assert_eq!(decoded, Ok(definition(json!({ "exclusiveMinimum": true, "minLength": 0 }))));
    }
}
