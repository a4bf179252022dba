//! The built-in provisioner, whose volumes are directories on one node.
//!
//! The node creates the directory when a pod first uses it. The scheduler selects the node for the first pod; with
//! immediate binding, any ready node is used.

use api::kinds::persistent_volume::{self, PERSISTENT_VOLUME, PROVISIONED_BY, REMOVE_DATA};
use api::kinds::persistent_volume_claim::{PERSISTENT_VOLUME_CLAIM, SELECTED_NODE};
use api::kinds::storage_class::{
    HOLD_RESTORING, LOCAL, LOCAL_HOLD, LOCAL_INITIALIZED, LOCAL_LIMITED, LOCAL_SOURCE, SNAPSHOT_GROUP,
};
use api::{condition, meta};
use api_json::{Value, json};
use api_views::{
    Node, PersistentVolume, PersistentVolumeClaim, StorageClass, TopologySelectorLabelRequirement,
    TopologySelectorTerm, TypedObjectReference,
};
use jiff::Timestamp;

use super::{RETRY_DELAY, bind, normal, pending, plan, warning};
use crate::resource_ext::ResourceExt;
use crate::workload::Hash;
use crate::{Action, Plan, View};

/// The label that a volume's node affinity matches.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// Marks a volume from its provisioning until its binding. Any other new volume may already have data.
pub(super) const UNUSED: &str = "local.mesh.dev/unused";

/// Marks a generic ephemeral volume. Its claim is gone by the time that the volume is deleted.
pub const EPHEMERAL: &str = "local.mesh.dev/ephemeral";

/// Returns whether a claim is that of a generic ephemeral volume, which is named `POD-VOLUME`. A pod also controls the
/// claims that its StatefulSet deletes on a scale-down, but those have lasting data, and are named `TEMPLATE-POD`.
#[must_use]
pub fn is_ephemeral(claim: &PersistentVolumeClaim) -> bool {
    let pod = claim.controller_ref().filter(|owner| owner.kind() == "Pod");
    pod.is_some_and(|pod| claim.name().starts_with(&format!("{}-", pod.name())))
}

/// Updates the annotations of a volume that is bound to the claim.
pub(super) fn mark_bound(volume: &mut PersistentVolume, claim: &PersistentVolumeClaim) {
    bind::annotate(volume.as_value_mut(), UNUSED, None);
    bind::annotate(volume.as_value_mut(), EPHEMERAL, is_ephemeral(claim).then_some("true"));
}

/// Provisions a volume for the claim.
pub(super) fn provision(view: &dyn View, claim: &PersistentVolumeClaim, class: &StorageClass, now: Timestamp) -> Plan {
    if let Some(why) = unsupported(claim) {
        return plan(pending(claim, failed(claim, class, why)));
    }

    let selected = claim.annotation(SELECTED_NODE).unwrap_or_default();
    if !selected.is_empty() {
        return match view.nodes().get("", selected) {
            Some(node) if allows(class, &node) => plan(create(claim, class, &node)),
            _ => plan(reschedule(claim, class, selected)),
        };
    }

    let Some(node) = any_node(view, claim, class) else {
        let actions = pending(claim, failed(claim, class, "no eligible node is ready"));
        return Plan { actions, wake_at: now.checked_add(RETRY_DELAY).ok() };
    };
    plan(create(claim, class, &node))
}

/// Returns the node that holds a volume's data.
pub(super) fn node_of(volume: &PersistentVolume) -> Option<&str> {
    let terms = volume.spec().node_affinity().required().node_selector_terms().iter();
    let hostname = terms.flat_map(|term| term.match_expressions()).find(|requirement| requirement.key() == HOSTNAME)?;
    hostname.values().first()?.as_str()
}

/// Returns why a directory cannot satisfy the claim, if it cannot.
pub fn unsupported(claim: &PersistentVolumeClaim) -> Option<&'static str> {
    if claim.spec().volume_mode() == "Block" {
        return Some("block volumes are not supported: volumeMode must be Filesystem");
    }
    if claim.spec().selector_opt().is_some() {
        return Some("claim Selector is not supported");
    }
    if data_source(claim).is_some() && snapshot_source(claim).is_none() {
        return Some("dataSource is not supported unless it is a VolumeSnapshot in the claim's namespace");
    }
    None
}

/// Returns `dataSourceRef`, or else `dataSource`, which has the same fields except for the namespace.
fn data_source(claim: &PersistentVolumeClaim) -> Option<&TypedObjectReference> {
    let spec = claim.spec();
    spec.data_source_ref_opt().or_else(|| Some(TypedObjectReference::of(spec.data_source_opt()?.as_value())))
}

/// Returns the name of the VolumeSnapshot that a claim is to be filled from.
fn snapshot_source(claim: &PersistentVolumeClaim) -> Option<&str> {
    let source = data_source(claim)?;
    let is_snapshot = source.api_group() == SNAPSHOT_GROUP && source.kind() == "VolumeSnapshot";
    let is_same_namespace = source.namespace().is_empty() || source.namespace() == claim.namespace();

    if is_snapshot && is_same_namespace { source.name_opt() } else { None }
}

/// Selects a ready node. The choice is stable for a claim while the set of nodes is unchanged.
fn any_node(view: &dyn View, claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<Node> {
    let mut nodes: Vec<Node> =
        view.nodes().list("").filter(|node| is_schedulable(node) && allows(class, node)).collect();

    // Hashing the UID spreads claims over the nodes, and keeps the reconciler deterministic.
    let index = Hash::new().add(claim.uid()).below(nodes.len())?;
    Some(nodes.swap_remove(index))
}

fn is_schedulable(node: &Node) -> bool {
    condition::holds(node.as_value(), "Ready")
        && !node.spec().unschedulable()
        && node.spec().taints().iter().all(|taint| taint.effect() == "PreferNoSchedule")
}

/// Returns whether the node matches one of the class's `allowedTopologies`.
fn allows(class: &StorageClass, node: &Node) -> bool {
    let topologies = class.allowed_topologies();
    let meets = |requirement: &TopologySelectorLabelRequirement| {
        let Some(label) = node.label(requirement.key()) else { return false };
        requirement.values().iter().any(|value| value == label)
    };
    let matches = |topology: &TopologySelectorTerm| topology.match_label_expressions().iter().all(meets);

    !node.is_being_deleted() && (topologies.is_empty() || topologies.iter().any(matches))
}

/// Clears the selected node, so that the scheduler chooses again.
fn reschedule(claim: &PersistentVolumeClaim, class: &StorageClass, node: &str) -> Vec<Action> {
    let mut new = claim.clone();
    bind::annotate(new.as_value_mut(), SELECTED_NODE, None);

    let why = format!("node \"{node}\" does not exist or does not match the class's allowedTopologies");
    let update = bind::changed(&PERSISTENT_VOLUME_CLAIM, claim.as_value(), new.into());
    update.map(|update| update.then(failed(claim, class, &why))).into_iter().collect()
}

fn failed(claim: &PersistentVolumeClaim, class: &StorageClass, why: &str) -> Action {
    let why = format!("failed to provision volume with StorageClass \"{}\": {why}", class.name());
    warning(claim, "ProvisioningFailed", why)
}

fn create(claim: &PersistentVolumeClaim, class: &StorageClass, node: &Node) -> Vec<Action> {
    let object = volume(claim, class, node);
    let message = format!("Successfully provisioned volume {}", meta::name(&object));
    let create = Action::Create { kind: PERSISTENT_VOLUME.clone(), namespace: String::new(), object };

    let mut actions = vec![create.then(normal(claim, "ProvisioningSucceeded", message))];
    actions.extend(one_node_warning(claim, node));
    actions
}

/// Warns a claim's owner who expects to mount the volume on several nodes.
fn one_node_warning(claim: &PersistentVolumeClaim, node: &Node) -> Option<Action> {
    let mut modes = claim.spec().access_modes().iter().filter_map(|mode| mode.as_str());
    let mode = modes.find(|mode| matches!(*mode, "ReadWriteMany" | "ReadOnlyMany"))?;

    let message = format!(
        "{mode} works, but a local volume is on one node, so all of its pods run on node {}. To spread them over \
         nodes, use NFS or a CSI driver with shared storage",
        node.name()
    );
    Some(warning(claim, "VolumeOnOneNode", message))
}

/// Builds the volume for a claim on a node. Its name is derived from the claim's UID, so it is never created twice.
fn volume(claim: &PersistentVolumeClaim, class: &StorageClass, node: &Node) -> Value {
    let name = format!("pvc-{}", claim.uid());
    let host = node.label(HOSTNAME).unwrap_or_else(|| node.name());
    let node_term = json!({ "matchExpressions": [{ "key": HOSTNAME, "operator": "In", "values": [host] }] });
    let policy = if class.reclaim_policy().is_empty() { "Delete" } else { class.reclaim_policy() };

    let mut annotations = json!({ PROVISIONED_BY: LOCAL, LOCAL_LIMITED: "true", UNUSED: "true" });
    if let Some(snapshot) = snapshot_source(claim) {
        // Marking it as initialized keeps a node on an older release from starting pods with an empty directory.
        annotations[LOCAL_INITIALIZED] = "true".into();
        annotations[LOCAL_SOURCE] = snapshot.into();
        annotations[LOCAL_HOLD] = HOLD_RESTORING.into();
    }

    json!({
        "metadata": {
            "name": name, "annotations": annotations,
            "finalizers": [persistent_volume::PROTECTION, REMOVE_DATA],
        },
        "spec": {
            "capacity": { "storage": claim.spec().resources().requests().get("storage") },
            "accessModes": claim.spec().access_modes(),
            "claimRef": bind::reference(claim),
            "csi": { "driver": LOCAL, "volumeHandle": name },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [node_term] } },
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": class.name(),
            "volumeMode": "Filesystem",
        },
    })
}
