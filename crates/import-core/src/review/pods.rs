//! Finds the pods that cannot be scheduled, or that need something that Mesh's nodes lack.

use api::meta;
use api_json::{Value, json};
use api_views::PodSpec;

use crate::inventory::Inventory;
use crate::model::Findings;
use crate::nodes::{self, ROLE_LABELS};
use crate::object::{built_in_kind, merge, template};
use crate::volumes::{bound_volume, pinned_node};

pub(super) fn check(object: &Value, cluster: &Inventory<'_>, findings: &mut Findings) {
    let Some(template) = template(object) else { return };
    let spec = template.spec();

    if spec.os().name() == "windows" {
        findings.fail(object, "Windows nodes are not supported");
    }

    let mut annotations = meta::annotations(template.as_value());
    if annotations.any(|(name, _)| name.ends_with("gress-bandwidth") || name == "k8s.v1.cni.cncf.io/networks") {
        findings
            .warn(object, "its bandwidth or network annotations need a CNI plugin, and nodes that set cni.chaining");
    }

    for (key, value) in spec.node_selector() {
        if key.contains("k3s") || key.ends_with("/etcd") || *value == "k3s" {
            findings.warn(object, format!("only k3s sets the label {key} like this; add it with `kubectl label node`"));
        }
    }

    // Manifests are checked without nodes.
    let mut candidates = cluster.list("Node");
    if candidates.is_empty() {
        return;
    }

    candidates.retain(|node| fits(spec, node));
    if candidates.is_empty() {
        let message = "no node matches its node selector or affinity; add the labels with `kubectl label node`";
        match built_in_kind(object) {
            "DaemonSet" => findings.warn(object, message),
            _ => findings.fail(object, message),
        }
        return;
    }

    for volume in spec.volumes() {
        if let Some(holder) =
            node_of_claim(cluster, meta::namespace(object), volume.persistent_volume_claim().claim_name())
        {
            candidates.retain(|node| meta::name(node) == holder);
        }
    }
    if candidates.is_empty() {
        findings.fail(object, "no node that it may run on has all its volumes; choose their node with --node");
    }
}

/// Whether a node satisfies a pod's node selector and required affinity. `ROLE_LABELS` count as present, because Mesh
/// gives them to its voters when a workload requires them.
fn fits(spec: &PodSpec, node: &Value) -> bool {
    let has_label = |(key, value): (&String, &Value)| {
        ROLE_LABELS.contains(&key.as_str()) || meta::label(node, key) == value.as_str()
    };
    if !spec.node_selector().iter().all(has_label) {
        return false;
    }

    let mut voter = node.clone();
    for label in ROLE_LABELS {
        merge(&mut voter, json!({ "metadata": { "labels": { label: "true" } } }));
    }

    let required = spec.affinity().node_affinity().required_during_scheduling_ignored_during_execution_opt();
    required.is_none_or(|selector| nodes::matches(selector, node) || nodes::matches(selector, &voter))
}

fn node_of_claim<'a>(cluster: &Inventory<'a>, namespace: &str, name: &str) -> Option<&'a str> {
    pinned_node(cluster, bound_volume(cluster, namespace, name)?)
}
