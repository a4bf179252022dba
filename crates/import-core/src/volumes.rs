//! Decides what becomes of each volume: a file share is mounted again, and anything else is copied into a local volume.

use api::kinds::persistent_volume::{PROTECTION, PROVISIONED_BY, REMOVE_DATA, fit};
use api::kinds::persistent_volume_claim as claims;
use api::kinds::storage_class::{self, DEFAULT_ANNOTATION, LOCAL, LOCAL_NODE};
use api::meta;
use api::quantity::Quantity;
use api_json::{Value, json};
use api_views::{PersistentVolume, PersistentVolumeClaim, Pod, StorageClass};
use kubelet_core::volume::IGNORE_FS_GROUP;

use crate::draft::Draft;
use crate::inventory::Inventory;
use crate::model::VolumeCopy;
use crate::nodes::{self, HOSTNAME, NodeMap};
use crate::object::{ObjectId, is_controlled_by};

/// Parts of the names of provisioners that stay behind.
const REPLACED_PROVISIONERS: &[&str] = &["local-path", "longhorn.io", "openebs", "rook-ceph."];

/// CSI drivers whose data is on a file server that both clusters can mount.
const SHARE_DRIVERS: &[&str] = &["efs.csi.aws.com", "file.csi.azure.com", "nfs.csi.k8s.io", "smb.csi.k8s.io"];

/// Gives the classes of replaced provisioners to Mesh's. They keep their names, which are immutable in claims.
pub(crate) fn convert_classes(draft: &mut Draft<'_>) {
    let has_default = draft.target.list("StorageClass").into_iter().any(storage_class::is_default);

    for class in draft.moving("StorageClass") {
        let provisioner = StorageClass::of(class).provisioner();
        let is_replaced = REPLACED_PROVISIONERS.iter().any(|part| provisioner.contains(part));
        if is_replaced {
            let local = json!({
                "provisioner": LOCAL,
                "volumeBindingMode": "WaitForFirstConsumer",
                "allowedTopologies": null,
                "mountOptions": null,
                "parameters": null,
            });
            draft.patch(class, local);
        }

        if has_default && storage_class::is_default(class) {
            draft.patch(class, json!({ "metadata": { "annotations": { DEFAULT_ANNOTATION: null } } }));

            let namesake = draft.target.get(&ObjectId::of(class));
            if !is_replaced && !namesake.is_some_and(storage_class::is_default) {
                draft.findings.warn(class, "is no longer the default class, because the target has one");
            }
        }
    }
}

/// Rewrites the claims and their volumes, and returns those whose data must be copied.
pub(crate) fn plan(draft: &mut Draft<'_>, nodes: &NodeMap) -> Vec<VolumeCopy> {
    drop_unclaimed_volumes(draft);

    let mut copies = Vec::new();
    for claim in draft.moving("PersistentVolumeClaim") {
        let Some(volume) = rebind(draft, claim) else { continue };
        if is_share(volume) {
            keep_share(draft, volume);
            continue;
        }

        let users = users(draft.source, claim);
        let copy = match locate(draft, nodes, claim, volume, &users) {
            Ok(copy) => copy,
            Err(obstacle) => {
                draft.findings.block(claim, format!("{obstacle}, or add --skip {}", ObjectId::of(claim)));
                continue;
            }
        };
        make_local(draft, claim, volume, &copy.target_node);

        if !draft.has_started(claim) {
            copies.push(copy);
        }
    }
    copies
}

/// Leaves behind the volumes whose claim neither moves nor already runs in the target.
fn drop_unclaimed_volumes(draft: &mut Draft<'_>) {
    for volume in draft.moving("PersistentVolume") {
        let reference = PersistentVolume::of(volume).spec().claim_ref();
        let claim = draft.source.named("PersistentVolumeClaim", reference.namespace(), reference.name());
        let claim = claim.filter(|claim| PersistentVolumeClaim::of(claim).spec().volume_name() == meta::name(volume));

        let is_needed = |claim: &Value| draft.moves.contains_key(&ObjectId::of(claim)) || draft.has_started(claim);
        if claim.is_some_and(is_needed) {
            continue;
        }

        draft.moves.remove(&ObjectId::of(volume));
        if !claim.is_some_and(|claim| is_controlled_by(claim, "Pod")) {
            draft.findings.warn(volume, "stays behind with its data, because no claim that moves is bound to it");
        }
    }
}

/// Makes a claim and its volume name each other without UIDs, so that the target binds them. Returns the volume.
fn rebind<'a>(draft: &mut Draft<'a>, claim: &Value) -> Option<&'a PersistentVolume> {
    let annotations = json!({
        (claims::BIND_COMPLETED): null,
        (claims::BOUND_BY_CONTROLLER): null,
        (claims::SELECTED_NODE): null,
        (claims::STORAGE_PROVISIONER): null,
        (claims::STORAGE_PROVISIONER_BETA): null,
    });
    draft.patch(claim, json!({ "metadata": { "annotations": annotations } }));

    let name = PersistentVolumeClaim::of(claim).spec().volume_name();
    let volume = draft.source.named("PersistentVolume", "", name)?;

    let earlier_binding =
        draft.imported(volume).map_or("", |volume| PersistentVolume::of(volume).spec().claim_ref().uid());
    if !earlier_binding.is_empty() && draft.imported(claim).is_none() {
        draft
            .findings
            .block(volume, "is left over from an earlier import; if its data is not needed, delete it in Mesh");
        return None;
    }
    if !draft.moves.contains_key(&ObjectId::of(volume)) {
        draft.findings.block(claim, format!("its volume {name} does not move; add --skip {}", ObjectId::of(claim)));
        return None;
    }

    let unbound = json!({
        "metadata": { "annotations": { (claims::BOUND_BY_CONTROLLER): null } },
        "spec": { "claimRef": { "uid": null, "resourceVersion": null } },
    });
    draft.patch(volume, unbound);

    // Admission would give a claim without a class the default one, which is not that of its volume.
    if fit::class(claim).is_none() {
        draft.patch(claim, json!({ "spec": { "storageClassName": "" } }));
    }
    Some(PersistentVolume::of(volume))
}

/// Returns the volume that a claim names.
pub(crate) fn bound_volume<'a>(cluster: &Inventory<'a>, namespace: &str, claim: &str) -> Option<&'a PersistentVolume> {
    let claim = PersistentVolumeClaim::of(cluster.named("PersistentVolumeClaim", namespace, claim)?);
    cluster.named("PersistentVolume", "", claim.spec().volume_name()).map(PersistentVolume::of)
}

pub(crate) fn is_share(volume: &PersistentVolume) -> bool {
    volume.spec().nfs_opt().is_some() || SHARE_DRIVERS.contains(&volume.spec().csi().driver())
}

/// Both clusters now refer to the same data, so neither may delete it.
fn keep_share(draft: &mut Draft<'_>, volume: &PersistentVolume) {
    if volume.spec().persistent_volume_reclaim_policy() != "Retain" {
        draft.patch(volume.as_value(), json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } }));

        let message = "both clusters use the same data; set the source's reclaim policy to Retain before you delete \
                       its claim there";
        draft.findings.warn(volume.as_value(), message);
    }
}

/// Returns the source's pods that have mounted a claim, including finished ones.
fn users<'a>(source: &Inventory<'a>, claim: &Value) -> Vec<&'a Pod> {
    let uses_claim = |pod: &&Pod| {
        let mut names = pod.spec().volumes().iter().map(|volume| volume.persistent_volume_claim().claim_name());
        pod.metadata().namespace() == meta::namespace(claim) && names.any(|name| name == meta::name(claim))
    };
    let pods = source.list("Pod").into_iter().map(Pod::of);
    pods.filter(uses_claim).filter(|pod| !pod.spec().node_name().is_empty()).collect()
}

/// Why a volume cannot be copied.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("a block volume cannot be copied; move its data into a file system volume")]
    BlockVolume,
    #[error("its host path is not tied to one node; run its pods on the node that has the data")]
    UnknownNode,
    #[error("the target has no ready node without taints; choose one with --node SOURCE=TARGET")]
    NoTargetNode,
    #[error("cannot be copied, because the node {0} is not Ready; bring that node back")]
    NodeDown(String),
}

/// Finds the nodes between which a volume is copied.
fn locate(
    draft: &Draft<'_>,
    nodes: &NodeMap,
    claim: &Value,
    volume: &PersistentVolume,
    users: &[&Pod],
) -> Result<VolumeCopy, Obstacle> {
    let spec = volume.spec();
    if spec.volume_mode() == "Block" {
        return Err(Obstacle::BlockVolume);
    }

    let mut candidates = Vec::from_iter(pinned_node(draft.source, volume));
    if candidates.is_empty() {
        candidates.extend(users.iter().map(|pod| pod.spec().node_name()));
        candidates.dedup();
    }

    // The same path on another node is another directory, probably an empty one.
    let path = [spec.host_path().path(), spec.local().path()].into_iter().find(|path| !path.is_empty());
    if path.is_some() && candidates.is_empty() {
        candidates.extend(draft.source.list("Node").into_iter().map(meta::name));
    }
    if path.is_some() && candidates.len() != 1 {
        return Err(Obstacle::UnknownNode);
    }

    let source_node = candidates.first().copied();
    let earlier_node = draft
        .imported(volume.as_value())
        .and_then(|imported| pinned_node(draft.target, PersistentVolume::of(imported)));
    let mapped = source_node.and_then(|name| nodes.get(name)).map(String::as_str);
    let target_node = earlier_node.or(mapped).or(nodes::usable(draft.target).first().copied());

    for (cluster, node) in [(draft.source, source_node), (draft.target, target_node)] {
        if let Some(node) = node.filter(|node| nodes::is_down(cluster, node)) {
            return Err(Obstacle::NodeDown(node.to_owned()));
        }
    }

    let capacity = spec.capacity().get("storage").and_then(|size| Quantity::from_json(size).ok());
    Ok(VolumeCopy {
        namespace: meta::namespace(claim).to_owned(),
        claim: meta::name(claim).to_owned(),
        volume: volume.metadata().name().to_owned(),
        source_node: source_node.map(str::to_owned),
        source_path: path.map(str::to_owned),
        target_node: target_node.ok_or(Obstacle::NoTargetNode)?.to_owned(),
        capacity_bytes: capacity.and_then(|size| u64::try_from(size.value()).ok()).unwrap_or(0),
    })
}

/// Returns the only node on which a volume can be mounted.
pub(crate) fn pinned_node<'a>(cluster: &Inventory<'a>, volume: &'a PersistentVolume) -> Option<&'a str> {
    if let Some(node) = meta::annotation(volume.as_value(), LOCAL_NODE) {
        return Some(node);
    }

    let selector = volume.spec().node_affinity().required_opt()?;
    let mut matching = cluster.list("Node");
    matching.retain(|node| nodes::matches(selector, node));

    let [node] = matching[..] else { return None };
    Some(meta::name(node))
}

/// Turns a volume into one of Mesh's. It gets no quota, because its data may already exceed its size.
fn make_local(draft: &mut Draft<'_>, claim: &Value, volume: &PersistentVolume, node: &str) {
    let spec = volume.spec();
    if meta::annotation(volume.as_value(), PROVISIONED_BY).is_none() {
        let message = "becomes a local volume with its own copy of the data";
        draft.findings.warn(volume.as_value(), message);
    } else if spec.csi_opt().is_some_and(|csi| csi.driver() != LOCAL) {
        let message = format!("becomes a local volume without replicas, so all its pods run on {node}; back it up");
        draft.findings.warn(claim, message);
    }

    let Some(moved) = draft.moves.get_mut(&ObjectId::of(volume.as_value())) else { return };
    let on_node = json!({ "key": HOSTNAME, "operator": "In", "values": [nodes::hostname(draft.target, node)] });
    let policy = if spec.persistent_volume_reclaim_policy() == "Delete" { "Delete" } else { "Retain" };

    moved.object["spec"] = json!({
        "accessModes": spec.access_modes(),
        "capacity": { "storage": spec.capacity().get("storage") },
        "claimRef": moved.object["spec"]["claimRef"],
        "csi": { "driver": LOCAL, "volumeHandle": format!("pvc-{}", meta::uid(claim)) },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_node] }] } },
        "persistentVolumeReclaimPolicy": policy,
        "storageClassName": spec.storage_class_name(),
        "volumeMode": "Filesystem",
    });

    if spec.csi().read_only() {
        moved.object["spec"]["csi"]["readOnly"] = true.into();
    }

    // If the source is Mesh too, these describe the directory there.
    if let Some(annotations) = moved.object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.retain(|key, _| !key.starts_with(LOCAL));
    }
    let mut metadata = json!({ "annotations": { PROVISIONED_BY: LOCAL }, "finalizers": [PROTECTION, REMOVE_DATA] });
    if ignores_fs_group(draft.source, volume) {
        metadata["annotations"][IGNORE_FS_GROUP] = "true".into();
    }
    draft.patch(volume.as_value(), json!({ "metadata": metadata }));
}

/// Returns whether the source leaves a volume's owners and modes alone. An `fsGroup` would make private keys
/// group-writable.
fn ignores_fs_group(source: &Inventory<'_>, volume: &PersistentVolume) -> bool {
    let spec = volume.spec();
    let Some(csi) = spec.csi_opt() else { return spec.host_path_opt().is_some() };
    if csi.driver() == LOCAL {
        return meta::annotation(volume.as_value(), IGNORE_FS_GROUP) == Some("true");
    }

    let driver = source.named("CSIDriver", "", csi.driver());
    match driver.and_then(|driver| driver["spec"]["fsGroupPolicy"].as_str()) {
        Some("None") => true,
        Some("File") => false,
        _ => {
            let mut modes = spec.access_modes().iter().filter_map(Value::as_str);
            csi.fs_type().is_empty() || !modes.any(|mode| mode.starts_with("ReadWriteOnce"))
        }
    }
}
