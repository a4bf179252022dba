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
    Node, PersistentVolume, PersistentVolumeClaim, StorageClass, Taint, TopologySelectorLabelRequirement,
    TopologySelectorTerm,
};
use jiff::Timestamp;

use super::{RETRY_DELAY, bind, normal, pending, plan, warning};
use crate::workload::Hash;
use crate::{Action, Plan, View};

/// The label that a volume's node affinity matches.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// Provisions a volume for the claim.
pub(super) fn provision(view: &dyn View, claim: &PersistentVolumeClaim, class: &StorageClass, now: Timestamp) -> Plan {
    if let Some(why) = unsupported(claim) {
        return plan(pending(claim, failed(claim, class, why)));
    }
    let selected = meta::annotation(claim, SELECTED_NODE).unwrap_or_default();
    match selected {
        "" => match any_node(view, claim, class) {
            Some(node) => plan(vec![create(claim, class, &node)]),
            None => {
                let actions = pending(claim, failed(claim, class, "no eligible node is ready"));
                Plan { actions, wake_at: now.checked_add(RETRY_DELAY).ok() }
            }
        },
        name => match view.nodes().get("", name).filter(|node| allows(class, node)) {
            Some(node) => plan(vec![create(claim, class, &node)]),
            None => plan(reschedule(claim, class, name)),
        },
    }
}

/// Returns the node that holds a volume's data.
pub(super) fn node_of(volume: &PersistentVolume) -> Option<&str> {
    let terms = volume.spec().node_affinity().required().node_selector_terms().iter();
    let mut names = terms.flat_map(|term| term.match_expressions()).filter(|one| one.key() == HOSTNAME);
    names.next()?.values().first()?.as_str()
}

/// Returns why a directory cannot satisfy the claim, if it cannot.
fn unsupported(claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let given = |field: &str| claim.pointer(field).is_some_and(Value::is_object);
    let checks = [
        (claim.spec().volume_mode() == "Block", "block volumes are not supported: volumeMode must be Filesystem"),
        (given("/spec/selector"), "claim Selector is not supported"),
        (
            (given("/spec/dataSource") || given("/spec/dataSourceRef")) && snapshot_source(claim).is_none(),
            "dataSource is not supported unless it is a VolumeSnapshot in the claim's namespace",
        ),
    ];
    checks.into_iter().find(|(is_so, _)| *is_so).map(|(_, why)| why)
}

/// Returns the name of the VolumeSnapshot that a claim is to be filled from.
fn snapshot_source(claim: &PersistentVolumeClaim) -> Option<&str> {
    let source =
        ["dataSourceRef", "dataSource"].iter().map(|field| &claim["spec"][*field]).find(|source| source.is_object())?;
    let is_here = ["", meta::namespace(claim)].contains(&source["namespace"].as_str().unwrap_or_default());
    source["name"]
        .as_str()
        .filter(|_| is_here && source["apiGroup"] == SNAPSHOT_GROUP && source["kind"] == "VolumeSnapshot")
}

/// Selects a ready node. The choice is stable for a claim while the set of nodes is unchanged.
fn any_node(view: &dyn View, claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<Node> {
    let mut nodes: Vec<Node> =
        view.nodes().list("").filter(|node| is_schedulable(node) && allows(class, node)).collect();
    let at = Hash::new().add(meta::uid(claim)).below(nodes.len())?;
    Some(nodes.swap_remove(at))
}

fn is_schedulable(node: &Node) -> bool {
    let keeps_off = |taint: &&Taint| taint.effect() != "PreferNoSchedule";
    condition::holds(node, "Ready")
        && !node.spec().unschedulable()
        && !node.spec().taints().iter().any(|one| keeps_off(&one))
}

/// Returns whether the node matches one of the class's `allowedTopologies`.
fn allows(class: &StorageClass, node: &Node) -> bool {
    let topologies = class.allowed_topologies();
    let has = |requirement: &TopologySelectorLabelRequirement| {
        let label = meta::label(node, requirement.key());
        requirement.values().iter().any(|value| label.is_some() && value.as_str() == label)
    };
    let all = |topology: &TopologySelectorTerm| topology.match_label_expressions().iter().all(has);
    !meta::is_being_deleted(node) && (topologies.is_empty() || topologies.iter().any(all))
}

/// Clears the selected node, so that the scheduler chooses again.
fn reschedule(claim: &PersistentVolumeClaim, class: &StorageClass, node: &str) -> Vec<Action> {
    let mut new = claim.clone();
    bind::annotate(&mut new, SELECTED_NODE, None);
    let why = format!("node \"{node}\" does not exist or does not match the class's allowedTopologies");
    let update = bind::changed(&PERSISTENT_VOLUME_CLAIM, claim, new.into());
    update.map(|update| update.then(failed(claim, class, &why))).into_iter().collect()
}

fn failed(claim: &PersistentVolumeClaim, class: &StorageClass, why: &str) -> Action {
    let why = format!("failed to provision volume with StorageClass \"{}\": {why}", meta::name(class));
    warning(claim, "ProvisioningFailed", why)
}

fn create(claim: &PersistentVolumeClaim, class: &StorageClass, node: &Node) -> Action {
    let object = volume(claim, class, node);
    let message = format!("Successfully provisioned volume {}", meta::name(&object));
    let made = Action::Create { kind: &PERSISTENT_VOLUME, namespace: String::new(), object };
    made.then(normal(claim, "ProvisioningSucceeded", message))
}

/// Builds the volume for a claim on a node. Its name is derived from the claim's UID, so it is never created twice.
fn volume(claim: &PersistentVolumeClaim, class: &StorageClass, node: &Node) -> Value {
    let name = format!("pvc-{}", meta::uid(claim));
    let host = meta::label(node, HOSTNAME).unwrap_or_else(|| meta::name(node));
    let here = json!({ "matchExpressions": [{ "key": HOSTNAME, "operator": "In", "values": [host] }] });
    let policy = Some(class.reclaim_policy()).filter(|policy| !policy.is_empty()).unwrap_or("Delete");
    let mut annotations = json!({ PROVISIONED_BY: LOCAL, LOCAL_LIMITED: "true" });
    if let Some(snapshot) = snapshot_source(claim) {
        // Marking it as initialized keeps a node on an older release from starting pods with an empty directory.
        for (key, value) in [(LOCAL_SOURCE, snapshot), (LOCAL_HOLD, HOLD_RESTORING), (LOCAL_INITIALIZED, "true")] {
            annotations[key] = value.into();
        }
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
            "nodeAffinity": { "required": { "nodeSelectorTerms": [here] } },
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": meta::name(class),
            "volumeMode": "Filesystem",
        },
    })
}
