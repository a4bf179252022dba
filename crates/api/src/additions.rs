//! The kinds and fields that the previous release of Mesh lacks. A member of that release would ignore them, so they
//! can be used only once every member is upgraded. Empty these lists after each release.

use api_json::Value;
use api_views::{CSIDriver, ClusterTrustBundle, HorizontalPodAutoscaler, PodSpec, Volume};

use crate::kinds::Kind;
use crate::kinds::pod::{POD, template};

/// The new resources, as group and plural.
const RESOURCES: &[(&str, &str)] = &[
    ("certificates.k8s.io", "clustertrustbundles"),
    ("certificates.k8s.io", "podcertificaterequests"),
    ("resource.k8s.io", "devicetaintrules"),
    ("storagemigration.k8s.io", "storageversionmigrations"),
];

/// The signer of the one object of a new kind that Mesh creates by itself.
const API_SIGNER: &str = "kubernetes.io/kube-apiserver-serving";

/// A new field or value in an existing kind.
struct NewField {
    /// Its name in messages.
    name: &'static str,
    /// Returns whether an object, in any of its versions, uses it.
    is_used: fn(&Kind, &Value) -> bool,
}

const FIELDS: &[NewField] = &[
    NewField {
        name: "the projected source clusterTrustBundle",
        is_used: |kind, object| {
            let mut sources = volumes(kind, object).iter().flat_map(|volume| volume.projected().sources());
            sources.any(|source| source.cluster_trust_bundle_opt().is_some())
        },
    },
    NewField {
        name: "the projected source podCertificate",
        is_used: |kind, object| {
            let mut sources = volumes(kind, object).iter().flat_map(|volume| volume.projected().sources());
            sources.any(|source| source.pod_certificate_opt().is_some())
        },
    },
    NewField {
        name: "minReplicas: 0",
        is_used: |kind, object| {
            kind.plural() == "horizontalpodautoscalers"
                && HorizontalPodAutoscaler::of(object).spec().min_replicas_opt() == Some(0)
        },
    },
    NewField {
        name: "preventPodSchedulingIfMissing",
        is_used: |kind, object| {
            kind.plural() == "csidrivers" && CSIDriver::of(object).spec().prevent_pod_scheduling_if_missing()
        },
    },
];

/// How an object depends on the additions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The kind or field, for messages.
    pub name: &'static str,
    /// Whether the object would lose its effect if a member returned to the previous release.
    pub prevents_rollback: bool,
}

/// Returns whether the previous release lacks a kind.
#[must_use]
pub fn is_new(kind: &Kind) -> bool {
    RESOURCES.contains(&(kind.group(), kind.plural()))
}

/// Returns an addition that `object` uses, and `old` does not.
#[must_use]
pub fn first_use(kind: &Kind, object: &Value, old: Option<&Value>) -> Option<Usage> {
    let built_in = kind.as_built_in()?;

    if is_new(kind) {
        let is_own =
            kind.plural() == "clustertrustbundles" && ClusterTrustBundle::of(object).spec().signer_name() == API_SIGNER;
        return old.is_none().then_some(Usage { name: built_in.kind, prevents_rollback: !is_own });
    }

    let is_added =
        |field: &&NewField| (field.is_used)(kind, object) && !old.is_some_and(|old| (field.is_used)(kind, old));
    FIELDS.iter().find(is_added).map(|field| Usage { name: field.name, prevents_rollback: true })
}

/// Returns the volumes of a pod, or of the pod template in any other object.
fn volumes<'a>(kind: &Kind, object: &'a Value) -> &'a [Volume] {
    let pod = if kind.is(&POD) { Some(object) } else { template::find(object).map(|found| found.template) };
    pod.map(|pod| PodSpec::of(&pod["spec"]).volumes()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::kinds::KINDS;

    fn kind(plural: &str) -> &'static Kind {
        KINDS.iter().find(|kind| kind.plural() == plural).expect(plural)
    }

    #[test]
    fn every_new_resource_is_served() {
        assert_eq!(KINDS.iter().filter(|kind| is_new(kind)).count(), RESOURCES.len());
    }

    #[test]
    fn finds_the_first_use_of_each_addition() {
        let pod =
            |source: &str| json!({ "spec": { "volumes": [{}, { "projected": { "sources": [{ source: {} }] } }] } });
        let spec = |spec: Value| json!({ "spec": spec });
        let job = spec(json!({ "template": pod("podCertificate") }));

        // The resource, the object, and whether its use prevents a rollback.
        let rows = [
            ("pods", pod("podCertificate"), Some(true)),
            ("pods", pod("clusterTrustBundle"), Some(true)),
            ("pods", pod("secret"), None),
            ("podtemplates", json!({ "template": pod("podCertificate") }), Some(true)),
            ("jobs", job.clone(), Some(true)),
            ("cronjobs", spec(json!({ "jobTemplate": job })), Some(true)),
            ("horizontalpodautoscalers", spec(json!({ "minReplicas": 0 })), Some(true)),
            ("horizontalpodautoscalers", spec(json!({ "minReplicas": 1 })), None),
            ("csidrivers", spec(json!({ "preventPodSchedulingIfMissing": true })), Some(true)),
            ("csidrivers", spec(json!({ "preventPodSchedulingIfMissing": false })), None),
            ("devicetaintrules", json!({}), Some(true)),
            ("clustertrustbundles", spec(json!({ "signerName": "example.com/ca" })), Some(true)),
            ("clustertrustbundles", spec(json!({ "signerName": API_SIGNER })), Some(false)),
        ];

        for (plural, object, expected) in rows {
            let usage = first_use(kind(plural), &object, None);
            assert_eq!(usage.map(|usage| usage.prevents_rollback), expected, "{plural} {object}");
            assert_eq!(first_use(kind(plural), &object, Some(&object)), None, "an update of {plural} {object}");
        }
    }
}
