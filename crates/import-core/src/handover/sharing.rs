//! Finds the data that is not copied, and the data that a copy would split between its users.

use std::path::Path;

use api::meta;
use api_json::Value;
use api_views::{PersistentVolume, Pod};

use super::Handover;
use crate::model::VolumeCopy;
use crate::object::{ObjectId, template};
use crate::risk::Assessment;
use crate::volumes::pinned_node;
use crate::workloads::is_finished_job;

/// Host paths that every machine has, and below which no application keeps its data.
const SYSTEM_TREES: &[&str] = &[
    "/boot",
    "/dev/disk",
    "/dev/fuse",
    "/dev/kmsg",
    "/dev/net",
    "/dev/shm",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/usr/lib",
    "/usr/share/zoneinfo",
    "/var/lib/kubelet",
    "/var/log",
    "/var/run",
];

/// Host paths that agents mount to inspect their machine. Anything below them can be data, or a USB device.
const SYSTEM_ROOTS: &[&str] = &["/", "/dev", "/etc", "/usr"];

/// Returns the host paths of a workload or a pod that another machine may lack.
fn data_paths(object: &Value) -> impl Iterator<Item = &str> {
    let is_system = |path: &Path| {
        SYSTEM_ROOTS.iter().any(|root| path == Path::new(root))
            || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree))
    };

    let volumes = template(object).into_iter().flat_map(|template| template.spec().volumes());
    volumes.filter_map(|volume| volume.host_path().path_opt()).filter(move |path| !is_system(Path::new(path)))
}

/// An application that keeps its data in a host path would start with an empty directory.
pub(super) fn check_host_paths(handover: &Handover<'_>, assessment: &mut Assessment) {
    let workloads = handover.from.objects.workloads.iter();
    for workload in workloads.filter(|workload| handover.is_moving(workload) && !is_finished_job(workload)) {
        for path in data_paths(workload) {
            let message = format!(
                "the host path {path} is not copied; provide it on Mesh's nodes, or mount it through a \
                 PersistentVolume, which is copied"
            );
            assessment.add(format!("hostPath:{path}"), workload, message);
        }
    }
}

/// Reports the volumes that reach the same files as a copied one.
pub(super) fn check_directories(handover: &Handover<'_>, assessment: &mut Assessment) {
    let cluster = handover.from.objects;

    for volume in cluster.list("PersistentVolume").into_iter().map(PersistentVolume::of) {
        let name = volume.metadata().name();
        let spec = volume.spec();
        let reference = spec.claim_ref();
        let Some(claim) = cluster.named("PersistentVolumeClaim", reference.namespace(), reference.name()) else {
            continue;
        };

        let own_copy = handover.copies.iter().find(|copy| copy.volume == name);
        let node = own_copy.and_then(|copy| copy.source_node.as_deref()).or_else(|| pinned_node(cluster, volume));
        let path = spec.host_path().path_opt().or(spec.local().path_opt());
        let is_shared = |copy: &&VolumeCopy| match path {
            Some(path) => overlaps(copy, node, path),
            None => cluster.named("PersistentVolume", "", &copy.volume).is_some_and(|other| same_handle(volume, other)),
        };

        // A copy overlaps itself, so that all users of a directory get the name of the same first volume.
        let shared: Vec<&VolumeCopy> = handover.copies.iter().filter(is_shared).collect();
        if shared.iter().any(|copy| copy.volume != name) {
            let first = &shared[0].volume;
            let message = format!(
                "several claims share the files of the volume {first}, and would no longer see each other's writes; \
                 use one claim with subPath, or an NFS export"
            );
            assessment.add(format!("sharing:{first}"), claim, message);
        }
    }
}

/// Explains why a pod that keeps running would no longer share its files with the pods that move.
pub(super) fn lost_access(handover: &Handover<'_>, pod: &Value) -> Option<String> {
    let spec = Pod::of(pod).spec();
    let is_used = |copy: &&VolumeCopy| {
        let mut claims = spec.volumes().iter().map(|volume| volume.persistent_volume_claim().claim_name());
        let has_claim = meta::namespace(pod) == copy.namespace && claims.any(|claim| claim == copy.claim);
        has_claim || data_paths(pod).any(|path| overlaps(copy, Some(spec.node_name()), path))
    };

    let copy = handover.copies.iter().find(is_used)?;
    let claim = ObjectId::of(handover.from.objects.named("PersistentVolumeClaim", &copy.namespace, &copy.claim)?);
    Some(format!(
        "keeps using the files of {claim} in {}, while {} has its own copy; stop the pod first",
        handover.from.name, handover.to.name
    ))
}

/// Returns whether a directory contains a copied one, or is inside it. An unknown node may be any.
fn overlaps(copy: &VolumeCopy, node: Option<&str>, path: &str) -> bool {
    let Some(copied) = &copy.source_path else { return false };
    let is_same_node = node.is_none() || node == copy.source_node.as_deref();
    is_same_node && (Path::new(path).starts_with(copied) || Path::new(copied).starts_with(path))
}

fn same_handle(volume: &PersistentVolume, other: &Value) -> bool {
    let Some(csi) = volume.spec().csi_opt() else { return false };
    let other = PersistentVolume::of(other).spec().csi();
    csi.driver() == other.driver() && csi.volume_handle() == other.volume_handle()
}
