//! Builds daemon pods. Each is pinned to one node and tolerates the node condition taints.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/daemonset/#taints-and-tolerations>.

use api::kinds::daemon_set::TEMPLATE_GENERATION;
use api::kinds::read::child;
use api::meta;
use api_json::{Value, json};
use api_views::{DaemonSet, Pod, Toleration};

use super::HASH_LABEL;
use super::nodes::Daemons;
use crate::Action;
use crate::workload::pod_of;

/// Pod label: the generation of the set's template.
pub(super) const GENERATION_LABEL: &str = "pod-template-generation";

/// Annotation on a replacement pod: the number of consecutive failures before it. The backoff is derived from it, so it
/// survives leader changes.
pub(super) const FAILURES: &str = "mesh.dev/daemon-failures";

/// The taints that daemon pods tolerate: key, effect, and whether only host network pods do.
const DEFAULT_TOLERATIONS: &[(&str, &str, bool)] = &[
    ("node.kubernetes.io/not-ready", "NoExecute", false),
    ("node.kubernetes.io/unreachable", "NoExecute", false),
    ("node.kubernetes.io/disk-pressure", "NoSchedule", false),
    ("node.kubernetes.io/memory-pressure", "NoSchedule", false),
    ("node.kubernetes.io/pid-pressure", "NoSchedule", false),
    ("node.kubernetes.io/unschedulable", "NoSchedule", false),
    ("node.kubernetes.io/network-unavailable", "NoSchedule", true),
];

/// Returns the set's template with the default tolerations added.
pub(super) fn template_with_tolerations(set: &DaemonSet) -> Value {
    let mut template = set.spec().template().clone();
    let on_host = template.spec().host_network();
    let mut tolerations = template.spec().tolerations().to_vec();
    for (key, effect, _) in DEFAULT_TOLERATIONS.iter().filter(|(_, _, host_only)| on_host || !host_only) {
        let same = |one: &Toleration| {
            one.key() == *key && one.effect() == *effect && one.operator() == "Exists" && one.value().is_empty()
        };
        let ours = json!({ "key": key, "operator": "Exists", "effect": effect });
        match tolerations.iter_mut().find(|one| same(one)) {
            Some(known) => *known = ours.into(),
            None => tolerations.push(ours.into()),
        }
    }
    template["spec"]["tolerations"] = tolerations.into();
    template.into()
}

/// Creates a pod for `node` after `failures` consecutive failures.
pub(super) fn make(daemons: &Daemons<'_>, name: String, node: &str, failures: u32) -> Action {
    let mut template = template_with_tolerations(daemons.set);
    if let Some(metadata) = child(&mut template, "metadata") {
        let mut labels = metadata.get("labels").cloned().unwrap_or_else(|| json!({}));
        labels[HASH_LABEL] = daemons.hash.into();
        if let Some(number) = meta::annotation(daemons.set, TEMPLATE_GENERATION) {
            labels[GENERATION_LABEL] = number.into();
        }
        metadata.insert("labels", labels);
    }
    if failures > 0 {
        template["metadata"]["annotations"][FAILURES] = failures.to_string().into();
    }
    let only = json!([{ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] }]);
    template["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
        json!({ "nodeSelectorTerms": only });
    pod_of(daemons.set, &template, name)
}

/// Returns the number of consecutive failures before this pod.
pub(super) fn failures(pod: &Pod) -> u32 {
    meta::annotation(pod, FAILURES).and_then(|number| number.parse().ok()).unwrap_or_default()
}
