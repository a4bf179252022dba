//! Builds daemon pods. Each is pinned to one node and tolerates the node condition taints.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/daemonset/#taints-and-tolerations>.

use api::kinds::daemon_set::TEMPLATE_GENERATION;
use api::kinds::read::child;
use api_json::json;
use api_views::{DaemonSet, Pod, PodTemplateSpec, Toleration};

use super::HASH_LABEL;
use super::nodes::Daemons;
use crate::Action;
use crate::resource_ext::ResourceExt;
use crate::workload::pod_of;

/// Pod label: the generation of the set's template.
pub(super) const GENERATION_LABEL: &str = "pod-template-generation";

/// Annotation on a replacement pod: the number of consecutive failures before it. The backoff is derived from it, so it
/// survives leader changes.
pub(super) const FAILURES: &str = "mesh.dev/daemon-failures";

/// The taints that daemon pods tolerate, as key and effect.
const DEFAULT_TOLERATIONS: &[(&str, &str)] = &[
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];

/// Returns the set's template with the default tolerations added.
pub(super) fn template_with_tolerations(set: &DaemonSet) -> PodTemplateSpec {
    let mut template = set.spec().template().clone();

    let mut tolerations = template.spec().tolerations().to_vec();
    for (key, effect) in DEFAULT_TOLERATIONS {
        tolerate(&mut tolerations, key, effect);
    }
    if template.spec().host_network() {
        tolerate(&mut tolerations, "node.kubernetes.io/network-unavailable", "NoSchedule");
    }

    template.spec_mut().as_value_mut()["tolerations"] = tolerations.into();
    template
}

/// Adds a toleration. An existing one for the same taint is replaced, which drops its `tolerationSeconds`.
fn tolerate(tolerations: &mut Vec<Toleration>, key: &str, effect: &str) {
    let toleration = json!({ "key": key, "operator": "Exists", "effect": effect }).into();
    let existing = tolerations.iter_mut().find(|other| {
        other.key() == key && other.effect() == effect && other.operator() == "Exists" && other.value().is_empty()
    });

    match existing {
        Some(existing) => *existing = toleration,
        None => tolerations.push(toleration),
    }
}

/// Creates a pod for `node` after `failures` consecutive failures.
pub(super) fn create(daemons: &Daemons<'_>, name: String, node: &str, failures: u32) -> Action {
    let mut template = template_with_tolerations(daemons.set);
    if let Some(metadata) = child(template.as_value_mut(), "metadata") {
        let mut labels = metadata.get("labels").cloned().unwrap_or_else(|| json!({}));
        labels[HASH_LABEL] = daemons.hash.into();
        if let Some(generation) = daemons.set.annotation(TEMPLATE_GENERATION) {
            labels[GENERATION_LABEL] = generation.into();
        }
        metadata.insert("labels", labels);
    }
    if failures > 0 {
        template.as_value_mut()["metadata"]["annotations"][FAILURES] = failures.to_string().into();
    }

    // Replacing the template's required affinity loses nothing: `eligibility` has checked it for this node.
    let node_name = json!({ "key": "metadata.name", "operator": "In", "values": [node] });
    let selector = json!({ "nodeSelectorTerms": [{ "matchFields": [node_name] }] });
    let affinity = template.spec_mut().affinity_mut().node_affinity_mut();
    affinity.set_required_during_scheduling_ignored_during_execution(selector);

    pod_of(daemons.set.as_value(), &template, name)
}

/// Returns the number of consecutive failures before this pod.
pub(super) fn failures(pod: &Pod) -> u32 {
    pod.annotation(FAILURES).and_then(|number| number.parse().ok()).unwrap_or_default()
}
