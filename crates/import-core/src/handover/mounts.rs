//! Lists the mounts that depend on something outside the cluster: a file server, a driver or the node's own files.

use std::collections::BTreeSet;

use api::meta;
use api_json::{Value, json};
use api_views::{PodSpec, Volume};

use super::{Handover, Side};
use crate::nodes;
use crate::object::{ObjectId, remove};
use crate::review::unsupported_volume;
use crate::risk::{Assessment, MountTest};
use crate::volumes::{bound_volume, is_share};

/// The types of host paths that the kubelet checks. Testing any other would create the path.
const CHECKED_HOST_PATHS: &[&str] = &["BlockDevice", "CharDevice", "Directory", "File", "Socket"];

/// Adds the tests for one pod of a workload, which may run on any of `nodes`.
pub(super) fn add_tests(
    cluster: Side<'_>,
    workload: &Value,
    pod: &PodSpec,
    nodes: &BTreeSet<String>,
    assessment: &mut Assessment,
) {
    let namespace = meta::namespace(workload);

    for volume in pod.volumes() {
        let Some(location) = location(cluster, namespace, volume) else { continue };
        let mut source = volume.as_value().clone();
        remove(&mut source, "", &["name"]);

        let key = json!([namespace, source]).to_string();
        let test = assessment.mount_tests.entry(key).or_insert_with(|| MountTest {
            name: format!("mount:{location}"),
            namespace: namespace.to_owned(),
            volume: source,
            ..MountTest::default()
        });
        test.needs_write |= is_written_share(cluster, namespace, pod, volume);
        test.nodes.extend(nodes.iter().cloned());
        test.workloads.insert(ObjectId::of(workload));
    }
}

/// Adds the tests for the shares that no workload names, such as those of an operator's pods.
pub(super) fn add_unused_claims(handover: &Handover<'_>, assessment: &mut Assessment) {
    let nodes = nodes::usable(handover.to.objects).into_iter().map(str::to_owned).collect();

    for claim in handover.to.objects.list("PersistentVolumeClaim") {
        let source = json!({ "claimName": meta::name(claim) });
        let covers_claim = |test: &MountTest| {
            test.namespace == meta::namespace(claim)
                && test.volume["persistentVolumeClaim"]["claimName"] == source["claimName"]
        };

        if handover.is_moving(claim) && !assessment.mount_tests.values().any(covers_claim) {
            let pod = json!({ "volumes": [{ "persistentVolumeClaim": source }] });
            add_tests(handover.to, claim, PodSpec::of(&pod), &nodes, assessment);
        }
    }
}

/// Names a volume that needs a test.
fn location(cluster: Side<'_>, namespace: &str, volume: &Volume) -> Option<String> {
    if let Some(nfs) = volume.nfs_opt() {
        return Some(format!("{}:{}", nfs.server(), nfs.path()));
    }
    if let Some(csi) = volume.csi_opt() {
        return Some(csi.driver().to_owned());
    }
    if CHECKED_HOST_PATHS.contains(&volume.host_path().type_()) {
        return Some(volume.host_path().path().to_owned());
    }
    if let Some(kind) = unsupported_volume(volume.as_value()) {
        return Some(kind.to_owned());
    }

    let claim = volume.persistent_volume_claim().claim_name();
    is_share(bound_volume(cluster.objects, namespace, claim)?).then(|| format!("{namespace}/{claim}"))
}

/// Whether the volume allows writes, and a container of the pod mounts it writable.
fn is_written_share(cluster: Side<'_>, namespace: &str, pod: &PodSpec, volume: &Volume) -> bool {
    let claim = volume.persistent_volume_claim();
    let allows_writes = match bound_volume(cluster.objects, namespace, claim.claim_name()) {
        Some(bound) => !claim.read_only() && !bound.spec().nfs().read_only() && !bound.spec().csi().read_only(),
        None => volume.nfs_opt().is_some_and(|nfs| !nfs.read_only()),
    };

    let containers = pod.containers().iter().chain(pod.init_containers());
    let mut mounts = containers.flat_map(|container| container.volume_mounts());
    allows_writes && mounts.any(|mount| mount.name() == volume.name() && !mount.read_only())
}
