//! Tests typical uses of claims and volumes: static volumes, the default class, and StatefulSet claims.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/>,
//! <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#stable-storage>.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, eventually, row, step, with};

const CLAIMS: &str = include_str!("storage/claims.yaml");

const POD: &str = include_str!("storage/pod.yaml");

const SHARING: &str = include_str!("storage/shared.yaml");

const DB: &str = include_str!("storage/db.yaml");

/// How long the effects of a deletion may take on a busy machine.
const GONE: Duration = Duration::from_secs(60);

const BOUND: &[KubectlCase] = &[
    row("get sc local -o jsonpath={.provisioner}/{.volumeBindingMode}", &["local.mesh.dev/WaitForFirstConsumer"]),
    with("apply -f -", CLAIMS, &["persistentvolume/disk created", "persistentvolumeclaim/later created"]),
    becomes("get pvc static -o jsonpath={.status.phase}/{.spec.volumeName}", &["Bound/disk"]),
    becomes("get pv disk -o jsonpath={.status.phase}/{.spec.claimRef.name}", &["Bound/static"]),
    becomes("describe pvc later", &["local", "Pending", "waiting for first consumer to be created before binding"]),
];

const USED: &[KubectlCase] = &[
    with("apply -f -", POD, &["created"]),
    row("wait --for=condition=Ready pod/user --timeout=60s", &["met"]),
    becomes("get pvc later -o jsonpath={.status.phase}", &["Bound"]),
    becomes("describe pvc later", &["Successfully provisioned volume pvc-"]),
    row("get pvc -l of=user -o jsonpath={.items[*].metadata.name}", &["user-own"]),
    row("exec user -- cat /later/file", &["here"]),
    // Both claims are protected while the pod uses them.
    row("delete pvc later static --wait=false", &["deleted"]),
    row("get pvc later -o jsonpath={.metadata.deletionTimestamp}/{.status.phase}", &["20", "/Bound"]),
    row("delete pod user --timeout=60s", &["deleted"]),
    becomes("get pvc -o name", &["!later", "!static", "!user-own"]),
    becomes("get pv disk -o jsonpath={.status.phase}", &["Released"]),
    becomes("get pv -o name", &["disk", "!pvc-"]),
    row("delete pv disk --timeout=60s", &["deleted"]),
];

const SHARED: &[KubectlCase] = &[
    with("apply -f -", SHARING, &["deployment.apps/shared created", "persistentvolumeclaim/shared created"]),
    row("rollout status deployment/shared --timeout=50s", &["successfully rolled out"]),
    row("exec deployment/shared -- cat /data/file", &["here\nhere\nhere"]),
    with("delete --timeout=50s -f -", SHARING, &["deleted"]),
];

const PERSISTED: &[KubectlCase] = &[
    with("apply -f -", DB, &["created"]),
    row("rollout status sts/db --timeout=120s", &["roll out complete"]),
    row("get pvc -l app=db -o jsonpath={.items[*].metadata.name}", &["data-db-0 data-db-1"]),
    row("describe sts db", &["create Claim data-db-1 Pod db-1 in StatefulSet db success"]),
    row("exec db-0 -- sh -c 'echo kept > /data/more'", &[]),
    row("delete pod db-0 --timeout=60s", &["deleted"]),
    becomes("get pod db-0 -o jsonpath={.status.phase}", &["Running"]),
    becomes("exec db-0 -- cat /data/starts /data/more", &["start\nstart\nkept"]),
];

const REPLACED: &[KubectlCase] = &[
    row("exec db-1 -- sh -c 'echo old > /data/more'", &[]),
    row("delete pvc data-db-1 --wait=false", &["deleted"]),
    row("get pvc data-db-1 -o jsonpath={.status.phase}", &["Bound"]),
    row("delete pod db-1 --timeout=60s", &["deleted"]),
    becomes("get pod db-1 -o jsonpath={.status.phase}", &["Running"]),
    becomes("exec db-1 -- ls /data", &["starts", "!more"]),
];

const SCALED: &[KubectlCase] = &[
    row(
        "patch sts db --type=merge -p '{\"spec\":{\"persistentVolumeClaimRetentionPolicy\":{\"whenScaled\":\"Delete\"}}}'",
        &["patched"],
    ),
    row("scale sts/db --replicas=1", &["scaled"]),
    becomes("get pvc -o name", &["data-db-0", "!data-db-1"]),
];

const RETAINED: &[KubectlCase] = &[
    row(
        "patch sts db --type=merge -p '{\"spec\":{\"persistentVolumeClaimRetentionPolicy\":{\"whenDeleted\":\"Delete\"}}}'",
        &["patched"],
    ),
    becomes("get pvc data-db-0 -o jsonpath={.metadata.ownerReferences[*].kind}", &["StatefulSet"]),
    row("delete sts db --timeout=60s", &["deleted"]),
    becomes("get pvc -o name", &["!data-db-0"]),
    becomes("get pv -o jsonpath={.items[*].status.phase}", &["Released"]),
    row("delete pv --all --timeout=60s", &["deleted"]),
];

fn all(rows: &[KubectlCase], kubectl: &Kubectl) -> Result<()> {
    rows.iter().try_for_each(|row| row.run(kubectl, ""))
}

/// Returns the volumes that have data or work files, once for each node.
fn dirs(sandbox: &Sandbox) -> Vec<String> {
    let mut handles = Vec::new();

    for node in sandbox.names() {
        let volumes = sandbox.node_dir(&node).join("data/volumes");
        let entries = [volumes.join(".work"), volumes].into_iter().flat_map(std::fs::read_dir).flatten().flatten();

        let names: BTreeSet<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        handles.extend(names.into_iter().filter(|name| name != ".work" && name != ".deleted"));
    }

    handles
}

fn has_dirs(sandbox: &Sandbox, count: usize) -> Result<()> {
    eventually("the expected volume directories", GONE, || {
        let there = dirs(sandbox);
        ensure!(there.len() == count, "{count} expected: {there:?}");
        Ok(())
    })
}

#[test]
fn claims_get_volumes_and_follow_reclaim_policy() {
    let sandbox = Sandbox::start("storage", 3).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("a static volume is bound; a claim of class local waits for its first pod", || all(BOUND, &kubectl));
    step("a pod gets its volumes, protects them while it exists, and leaves nothing behind", || {
        all(USED, &kubectl)?;
        has_dirs(&sandbox, 0)
    });
    step("pods that share a new claim are scheduled to one node", || {
        all(SHARED, &kubectl)?;
        has_dirs(&sandbox, 0)
    });
    step("a recreated StatefulSet pod keeps its data", || {
        all(PERSISTED, &kubectl)?;
        has_dirs(&sandbox, 2)
    });
    step("a missing directory fails the mount until it is restored", || lost(&sandbox, &kubectl));
    step("a deleted claim is recreated with its pod", || {
        all(REPLACED, &kubectl)?;
        has_dirs(&sandbox, 2)
    });
    step("on scale-down, the claim and directory are deleted according to the policy", || {
        all(SCALED, &kubectl)?;
        has_dirs(&sandbox, 1)
    });
    step("a retained volume is released, and its directory stays", || retains(&sandbox, &kubectl));
}

fn lost(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let volume = kubectl.prints("get pvc data-db-0 -o jsonpath={.spec.volumeName}", "", &["pvc-"])?;
    let node = kubectl.prints("get pod db-0 -o jsonpath={.spec.nodeName}", "", &["node-"])?;
    kubectl.becomes(&format!("get pv {volume} -o yaml"), &["local.mesh.dev/initialized"], GONE)?;
    let node_dir = sandbox.node_dir(node.trim());
    let directory = node_dir.join("data/volumes").join(volume.trim());
    let moved = node_dir.join("data/moved");
    std::fs::rename(&directory, &moved)?;
    row("delete pod db-0 --timeout=60s", &["deleted"]).run(kubectl, "")?;
    becomes("describe pod db-0", &["FailedMount", "the volume's data is missing"]).run(kubectl, "")?;
    ensure!(!directory.exists(), "the directory was created again");
    std::fs::rename(&moved, &directory)?;
    becomes("exec db-0 -- cat /data/more", &["kept"]).run(kubectl, "")
}

fn retains(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let volume = kubectl.prints("get pvc data-db-0 -o jsonpath={.spec.volumeName}", "", &["pvc-"])?;
    let change = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;
    kubectl.prints(&format!("patch pv {volume} --type=merge -p '{change}'"), "", &["patched"])?;
    all(RETAINED, kubectl)?;
    let there = dirs(sandbox);
    ensure!(there == [volume.trim()], "{there:?} are left, not {volume}");
    Ok(())
}
