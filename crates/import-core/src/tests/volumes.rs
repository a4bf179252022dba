//! Which volumes are copied, and where to.

use super::*;

const CLAIM: &str = "PersistentVolumeClaim/a/data";
const HOST_PATH: &str = "spec: {hostPath: {path: /data}}";

fn bound(volume_fields: &str) -> Clusters {
    let volume = "spec: {claimRef: {namespace: a, name: data, uid: x}, capacity: {storage: 1Ki}, \
                  persistentVolumeReclaimPolicy: Delete}";
    let claim = "metadata: {annotations: {pv.kubernetes.io/bind-completed: 'yes'}}, spec: {volumeName: v}";
    let set = workload("StatefulSet/a/db", "db");

    Clusters::new([with(object("PersistentVolume/v", volume), volume_fields), owned(object(CLAIM, claim), &set), set])
}

#[test]
fn a_directory_is_copied_until_its_workload_starts() {
    let mut clusters = bound(HOST_PATH);
    let plan = clusters.run(Stage::Prepare);
    assert_eq!(plan.volumes[0].source_node.as_deref(), Some("old"));
    assert_eq!(plan.volumes[0].target_node, "new");
    assert_eq!(plan.volumes[0].capacity_bytes, 1024);
    assert_eq!(clusters.get("PersistentVolume/v")["spec"]["claimRef"], json!({ "namespace": "a", "name": "data" }));
    assert!(plan.findings.iter().all(|finding| finding.severity >= Severity::Warning), "{:?}", plan.findings);

    // A node that joins later does not redirect the copy.
    clusters.target.push(node("old"));
    assert_eq!(clusters.run(Stage::Start).volumes, plan.volumes);

    assert_eq!(clusters.run(Stage::Finish).volumes, []);
    assert_eq!(meta::owner_references(clusters.get(CLAIM))[0]["uid"], "new StatefulSet/a/db");
}

#[test]
fn a_claim_loses_an_owner_that_stays() {
    let mut clusters = bound(HOST_PATH);
    clusters.options.skip.insert("StatefulSet/a/db".into());

    assert_eq!(clusters.run(Stage::Finish).volumes.len(), 1);
    assert!(meta::owner_references(clusters.get(CLAIM)).is_empty());
}

#[test]
fn a_share_is_retained_instead_of_copied() {
    let mut clusters = bound("spec: {nfs: {server: nas, path: /data}}");

    assert_eq!(clusters.run(Stage::Finish).volumes, []);
    assert_eq!(clusters.get("PersistentVolume/v")["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    assert_eq!(clusters.get(CLAIM)["spec"]["storageClassName"], "");
}

#[test]
fn a_copy_that_could_lose_data_blocks() {
    let dead = with(node("old"), "status: {conditions: []}");

    for (volume, extra, expected) in [
        ("spec: {volumeMode: Block}", None, "block volume"),
        (HOST_PATH, Some(node("second")), "not tied to one node"),
        (HOST_PATH, Some(dead), "old is not Ready"),
    ] {
        let mut clusters = bound(volume);
        clusters.source.extend(extra);
        assert_finding(&clusters.plan().findings, Severity::Blocker, expected);
    }
}

#[test]
fn a_copy_ignores_fs_group_if_its_original_did() {
    for (volume, policy, is_ignored) in [
        (HOST_PATH, "null", true),
        ("spec: {local: {path: /data}}", "null", false),
        ("spec: {csi: {driver: d, fsType: ext4}, accessModes: [ReadWriteOnce]}", "null", false),
        ("spec: {csi: {driver: d, fsType: ext4}, accessModes: [ReadWriteOnce]}", "None", true),
        ("spec: {csi: {driver: d, fsType: ext4}, accessModes: [ReadWriteMany]}", "null", true),
        ("spec: {csi: {driver: d}}", "File", false),
        ("spec: {csi: {driver: local.mesh.dev}}", "null", false),
    ] {
        let mut clusters = bound(volume);
        clusters.source.push(object("CSIDriver/d", &format!("spec: {{fsGroupPolicy: {policy}}}")));
        clusters.run(Stage::Finish);

        let annotation = meta::annotation(clusters.get("PersistentVolume/v"), kubelet_core::volume::IGNORE_FS_GROUP);
        assert_eq!(annotation.is_some(), is_ignored, "{volume} {policy}");
    }
}
