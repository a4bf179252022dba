//! Finds the volumes that cannot be mounted, and the claims that will not bind.

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume::fit;
use api::kinds::persistent_volume_claim::{BIND_COMPLETED, PERSISTENT_VOLUME_CLAIM};
use api::kinds::read::{items, text};
use api::kinds::storage_class::{self, LOCAL, NO_PROVISIONER};
use api::meta;
use api_json::Value;
use api_views::{PersistentVolume, PersistentVolumeClaim, StorageClass};
use controllers::persistent_volume::unsupported_by_local;

use super::runs;
use super::snapshot::stored;
use crate::inventory::Inventory;
use crate::model::Findings;
use crate::object::{built_in_kind, template};

/// Volume types that Mesh cannot mount.
const UNSUPPORTED_VOLUMES: &[&str] = &[
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "glusterfs",
    "iscsi",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

/// Parts of host paths, each with what is different about it.
const HOST_PATHS: &[(&str, &str)] = &[
    ("/rancher/k3s", "belongs to k3s, and does not exist on a Mesh node"),
    ("/run/k3s", "belongs to k3s, and does not exist on a Mesh node"),
    ("/etc/kubernetes", "belongs to kubeadm, and does not exist on a Mesh node"),
    ("/cni/", "is used only on nodes that set cni.chaining, and cannot replace Mesh's pod network"),
    ("containerd.sock", "does not list Mesh's pods through CRI; use /run/mesh/cri.sock"),
    ("docker.sock", "does not list Mesh's pods"),
];

pub(super) fn check(object: &Value, cluster: &Inventory<'_>, findings: &mut Findings) {
    for volume in template(object).into_iter().flat_map(|template| template.spec().volumes()) {
        check_source(object, volume.as_value(), findings);

        let claim = volume.persistent_volume_claim().claim_name();
        if !claim.is_empty() && cluster.named("PersistentVolumeClaim", meta::namespace(object), claim).is_none() {
            findings.warn(object, format!("its pods stay Pending until the claim {claim} exists"));
        }
    }

    match built_in_kind(object) {
        "PersistentVolume" => check_volume(object, cluster, findings),
        "PersistentVolumeClaim" => check_claim(object, object, cluster, findings),
        "StatefulSet" => {
            for claim in items(object, "/spec/volumeClaimTemplates") {
                let first = format!("{}-{}-0", meta::name(claim), meta::name(object));
                if cluster.named("PersistentVolumeClaim", meta::namespace(object), &first).is_none() {
                    check_claim(object, claim, cluster, findings);
                }
            }
        }
        "StorageClass"
            if object["provisioner"] == "rancher.io/local-path" && !runs(cluster, "local-path-provisioner") =>
        {
            let message = "its provisioner is part of k3s; leave the class out, and Mesh creates its own local-path";
            findings.fail(object, message);
        }
        _ => {}
    }
}

/// Returns a volume's type if Mesh cannot mount it.
pub(crate) fn unsupported_volume(source: &Value) -> Option<&'static str> {
    UNSUPPORTED_VOLUMES.iter().copied().find(|kind| source.get(*kind).is_some())
}

/// Checks a pod's volume or a PersistentVolume's spec, which have the same fields for their source.
fn check_source(object: &Value, source: &Value, findings: &mut Findings) {
    if let Some(kind) = unsupported_volume(source) {
        findings.fail(object, format!("{kind} volumes are not supported; use a CSI driver"));
    }

    let path = [text(source, "/hostPath/path"), text(source, "/local/path")].concat();
    if let Some((_, difference)) = HOST_PATHS.iter().find(|(part, _)| path.contains(part)) {
        findings.warn(object, format!("the host path {path} {difference}"));
    }
}

fn check_volume(object: &Value, cluster: &Inventory<'_>, findings: &mut Findings) {
    let spec = PersistentVolume::of(object).spec();
    check_source(object, spec.as_value(), findings);

    if !spec.claim_ref().uid().is_empty() {
        let message = "the volume is released, and its reclaim policy applies, because its claim gets a new UID; use \
                       `mesh import`, or remove spec.claimRef.uid";
        findings.fail(object, message);
    }

    let driver = spec.csi().driver();
    if !["", LOCAL].contains(&driver) && cluster.named("CSIDriver", "", driver).is_none() {
        findings.warn(object, format!("cannot be mounted until the CSI driver {driver} is installed"));
    }
}

/// Follows the volume controller's decisions for a claim, or for a claim template of `object`.
fn check_claim(object: &Value, claim: &Value, cluster: &Inventory<'_>, findings: &mut Findings) {
    let Some(claim) = stored(&PERSISTENT_VOLUME_CLAIM, claim) else { return };

    let volume = PersistentVolumeClaim::of(&claim).spec().volume_name();
    if cluster.named("PersistentVolume", "", volume).is_some() {
        return;
    }
    if meta::annotation(&claim, BIND_COMPLETED).is_some() {
        let message = format!("the claim becomes Lost without its volume {volume}; use `mesh import` to move the data");
        return findings.fail(object, message);
    }
    if !volume.is_empty() {
        return findings.warn(object, format!("the claim stays Pending until PersistentVolume {volume} exists"));
    }

    let default_class = storage_class::default_of(cluster.list("StorageClass"));
    let class = fit::class(&claim).or(default_class.map(meta::name)).unwrap_or_default();
    if has_fitting_volume(cluster, &claim, class) {
        return;
    }

    let provisioner = match cluster.named("StorageClass", "", class) {
        Some(class) => StorageClass::of(class).provisioner(),
        None if class == "local-path" => LOCAL,
        None if class.is_empty() => NO_PROVISIONER,
        None => {
            return findings.warn(object, format!("the claim stays Pending until StorageClass {class} is installed"));
        }
    };

    if provisioner == NO_PROVISIONER {
        findings.warn(object, "the claim stays Pending until a PersistentVolume has its class, size and access modes");
    } else if provisioner == LOCAL
        && let Some(reason) = unsupported_by_local(PersistentVolumeClaim::of(&claim))
    {
        findings.fail(object, format!("StorageClass {class} cannot provision the claim: {reason}"));
    }
}

fn has_fitting_volume(cluster: &Inventory<'_>, claim: &Value, class: &str) -> bool {
    let mut volumes = Vec::new();
    for volume in cluster.list("PersistentVolume") {
        if let Some(mut volume) = stored(&PERSISTENT_VOLUME, volume) {
            volume["status"]["phase"] = "Available".into();
            volumes.push(PersistentVolume::from(volume));
        }
    }

    let mut claim = claim.clone();
    claim["spec"]["storageClassName"] = class.into();
    fit::best(&claim, &volumes).is_ok_and(|best| best.is_some())
}
