//! Tests a CSI driver that has a standard manifest. The test stands in for the CSI sidecars: it provisions volumes and
//! marks them attached ([`Sidecars`]).
//! Spec: <https://kubernetes-csi.github.io/docs/>.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, eventually, row, step, volume_driver, with};
use serde_json::{Value, json};
use testkit::image::Image;

const DRIVER: &str = include_str!("storage/driver.yaml");

const WRITER: &str = include_str!("storage/driven.yaml");

const READER: &str = include_str!("storage/reader.yaml");

/// The driver's storage, shared by all nodes. While a file named `hold` exists there, the driver publishes nothing.
const DATA: &str = "/var/lib/mesh-test-csi";

const LIMIT: Duration = Duration::from_secs(60);

const REGISTERED: &[KubectlCase] = &[
    with("apply -f -", DRIVER, &["csidriver.storage.k8s.io/csi.mesh.test created"]),
    row("rollout status -n kube-system ds/csi-driver --timeout=60s", &["successfully rolled out"]),
    becomes(
        "get csinode node-2 -o jsonpath={.spec.drivers[0]}",
        &["csi.mesh.test", r#""nodeID":"node-2""#, r#""count":2"#, "topology.mesh.test/node"],
    ),
    becomes("get node node-2 -o jsonpath={.metadata.labels}", &[r#""topology.mesh.test/node":"node-2""#]),
];

const WRITES: &[KubectlCase] = &[
    with("apply -f -", WRITER, &["pod/writer created"]),
    row("wait --for=condition=Ready pod/writer --timeout=60s", &["met"]),
    row("exec writer -- cat /own/text /data/file", &["hellokept"]),
    row("exec writer -- stat -c %g /data", &["4711"]),
    row("get volumeattachment", &["csi.mesh.test", "node-1", "true"]),
    becomes("get node node-1 -o jsonpath={.status.volumesAttached}{.status.volumesInUse}", &["csi.mesh.test^pvc-"]),
    row(r#"patch pvc data -p '{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}'"#, &["patched"]),
    becomes("get pvc data -o jsonpath={.status.capacity.storage}", &["2Gi"]),
    row("get pvc data -o jsonpath={.status}", &["!NodeResize"]),
    becomes("get events", &["FileSystemResizeSuccessful", "NodeExpandVolume succeeded for volume"]),
    row("delete pod writer --timeout=60s", &["deleted"]),
];

const GONE: &[KubectlCase] = &[
    row("delete pvc data --timeout=60s", &["deleted"]),
    becomes("get pv,volumeattachment -o name", &["!pvc-", "!csi-"]),
    row("delete ds -n kube-system csi-driver --timeout=60s", &["deleted"]),
    becomes("get csinode node-2 -o jsonpath={.spec.drivers}", &["!csi.mesh.test"]),
];

const REQUIRED: &[KubectlCase] = &[
    becomes("get csinode node-1 -o jsonpath={.spec.drivers}", &["!csi.mesh.test"]),
    row(r#"patch csidriver csi.mesh.test -p '{"spec":{"preventPodSchedulingIfMissing":true}}'"#, &["patched"]),
    with("apply -f -", WRITER, &["pod/writer created"]),
    becomes(
        "get pod writer -o jsonpath={.status.conditions}",
        &["csi.mesh.test CSI driver is not installed on the node"],
    ),
    with("apply -f -", DRIVER, &["daemonset.apps/csi-driver created"]),
    row("wait --for=condition=Ready pod/writer --timeout=40s", &["met"]),
];

const UNUSED: &[KubectlCase] = &[
    row("wait --for=condition=Unused=False pvc/data --timeout=60s", &["met"]),
    row("delete pod writer --timeout=60s", &["deleted"]),
    row("wait --for=condition=Unused pvc/data --timeout=60s", &["met"]),
];

/// Does what external-provisioner, external-resizer and external-attacher do, until dropped.
struct Sidecars {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Sidecars {
    fn start(kubectl: Kubectl) -> Self {
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(300)) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = provision(&kubectl).and_then(|()| attach(&kubectl)) {
                    println!("a sidecar failed: {error:#}");
                }
            }
        });
        Self { stop: Some(stop), thread: Some(thread) }
    }
}

impl Drop for Sidecars {
    fn drop(&mut self) {
        drop(self.stop.take());
        self.thread.take().map(JoinHandle::join);
    }
}

fn list(kubectl: &Kubectl, what: &str) -> Result<Vec<Value>> {
    let text = kubectl.prints(&format!("get {what} -A -o json"), "", &[])?;
    let all: Value = serde_json::from_str(&text)?;
    Ok(all["items"].as_array().cloned().unwrap_or_default())
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

fn provision(kubectl: &Kubectl) -> Result<()> {
    for claim in list(kubectl, "pvc")? {
        let noted = |key: &str| claim["metadata"]["annotations"][key].as_str();
        if noted("volume.kubernetes.io/storage-provisioner") != Some("csi.mesh.test") {
            continue;
        }
        let name = format!("pvc-{}", claim["metadata"]["uid"].as_str().context("no uid")?);
        let size = &claim["spec"]["resources"]["requests"]["storage"];
        let spec = &claim["spec"];
        match claim["status"]["phase"].as_str() {
            Some("Pending") if noted("volume.kubernetes.io/selected-node").is_some() => {
                let reference = json!({ "namespace": claim["metadata"]["namespace"], "name": claim["metadata"]["name"], "uid": claim["metadata"]["uid"] });
                let volume = json!({
                    "apiVersion": "v1", "kind": "PersistentVolume",
                    "metadata": { "name": name, "annotations": { "pv.kubernetes.io/provisioned-by": "csi.mesh.test" } },
                    "spec": {
                        "capacity": { "storage": size }, "accessModes": spec["accessModes"], "claimRef": reference,
                        "storageClassName": "remote", "persistentVolumeReclaimPolicy": "Delete",
                        "csi": { "driver": "csi.mesh.test", "volumeHandle": name },
                    },
                });
                kubectl.prints("apply -f -", &volume.to_string(), &[])?;
            }
            Some("Bound") if *size != claim["status"]["capacity"]["storage"] => grow(kubectl, &claim, &name)?,
            _ => {}
        }
    }
    for volume in list(kubectl, "pv")?.iter().filter(|volume| volume["status"]["phase"] == "Released") {
        kubectl.prints(&format!("delete pv {} --wait=false", name(volume)), "", &["deleted"])?;
    }
    Ok(())
}

/// Expands a volume once and leaves the rest to its node.
fn grow(kubectl: &Kubectl, claim: &Value, volume: &str) -> Result<()> {
    let size = json!({ "storage": claim["spec"]["resources"]["requests"]["storage"] });
    if claim["status"]["allocatedResources"] == size {
        return Ok(());
    }
    let set_status = |turn: &str| {
        let status = json!({ "allocatedResources": size, "allocatedResourceStatuses": { "storage": turn } });
        let change = json!({ "status": status });
        let patch = format!("patch pvc {} --subresource=status --type=merge -p '{change}'", name(claim));
        kubectl.prints(&patch, "", &["patched"]).map(drop)
    };
    set_status("ControllerResizeInProgress")?;
    let change = json!({ "spec": { "capacity": size } });
    kubectl.prints(&format!("patch pv {volume} --type=merge -p '{change}'"), "", &["patched"])?;
    set_status("NodeResizePending")
}

fn attach(kubectl: &Kubectl) -> Result<()> {
    for one in list(kubectl, "volumeattachment")?.iter().filter(|one| one["status"]["attached"] != true) {
        let change = json!({ "status": { "attached": true, "attachmentMetadata": { "device": "disk-1" } } });
        let patch = format!("patch volumeattachment {} --subresource=status --type=merge -p '{change}'", name(one));
        kubectl.prints(&patch, "", &["patched"])?;
    }
    Ok(())
}

fn all(rows: &[KubectlCase], kubectl: &Kubectl) -> Result<()> {
    rows.iter().try_for_each(|row| row.run(kubectl, ""))
}

/// Returns the log of the calls to a node's driver.
fn journal(sandbox: &Sandbox, node: &str) -> String {
    let journal = sandbox.node_dir(node).join("kubelet/plugins/csi.mesh.test/journal");
    fs::read_to_string(journal).unwrap_or_default()
}

fn wait_for_calls(sandbox: &Sandbox, node: &str, parts: &[&str]) -> Result<()> {
    eventually("the expected driver calls", LIMIT, || {
        let journal = journal(sandbox, node);
        let missing = parts.iter().find(|part| !journal.contains(**part));
        ensure!(missing.is_none(), "{missing:?} was not called:\n{journal}");
        Ok(())
    })
}

/// Returns a node's mounted volumes.
fn mounted(sandbox: &Sandbox, node: &str) -> Vec<String> {
    let dir = sandbox.node_dir(node).join("kubelet");
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let points = table.lines().filter_map(|line| line.split(' ').nth(4)).filter(|point| point.contains("mount"));
    points.filter(|point| Path::new(point).starts_with(&dir)).map(str::to_owned).collect()
}

/// Kills a node's process after a volume is staged but before it is published.
fn killed_in_between(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let hold = Path::new(DATA).join("hold");
    fs::write(&hold, "")?;
    kubectl.prints("apply -f -", READER, &["pod/reader created"])?;
    wait_for_calls(sandbox, "node-2", &["stage pvc-", "device=disk-1", "publish pvc-"])?;
    sandbox.dev("kill node-2 --only mesh")?;
    fs::remove_file(&hold)?;
    sandbox.dev("start node-2")?;
    row("wait --for=condition=Ready pod/reader --timeout=60s", &["met"]).run(kubectl, "")?;
    row("exec reader -- cat /data/file", &["kept"]).run(kubectl, "")?;
    let there = mounted(sandbox, "node-2");
    ensure!(there.len() == 2, "expected one stage call and one publish call: {there:#?}");
    Ok(())
}

/// Replaces the reader while the driver rejects unstage calls, and then while it rejects stage calls.
fn driver_rejects_calls(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let count = |call: &str| journal(sandbox, "node-2").lines().filter(|line| line.starts_with(call)).count();
    let create = with("apply -f -", READER, &["created"]);
    let delete = row("delete pod reader --timeout=60s", &[]);
    let reject_stage = Path::new(DATA).join("reject-stage");
    let reject_unstage = Path::new(DATA).join("reject-unstage");
    let staged = count("stage ");
    fs::write(&reject_unstage, "")?;
    delete.run(kubectl, "")?;
    row("get node node-2 -o jsonpath={.status.volumesInUse}", &["csi.mesh.test^pvc-"]).run(kubectl, "")?;
    create.run(kubectl, "")?;
    row("wait --for=condition=Ready pod/reader --timeout=60s", &["met"]).run(kubectl, "")?;
    ensure!(count("stage ") > staged, "a volume that failed to unstage was not staged again");
    delete.run(kubectl, "")?;
    fs::remove_file(&reject_unstage)?;
    becomes("get node node-2 -o jsonpath={.status.volumesInUse}", &["!pvc-"]).run(kubectl, "")?;

    let unstaged = count("unstage ");
    ensure!(unstaged == 1, "expected one successful unstage call, got {unstaged}");
    fs::write(&reject_stage, "")?;
    create.run(kubectl, "")?;
    wait_for_calls(sandbox, "node-2", &["rejected stage"])?;
    delete.run(kubectl, "")?;
    ensure!(count("unstage ") == unstaged, "a volume that was never staged was unstaged");
    Ok(fs::remove_file(&reject_stage)?)
}

#[test]
fn csi_volumes_follow_their_pods() {
    let program = volume_driver().unwrap();
    let sandbox = Sandbox::start("drivers", 2).unwrap();
    sandbox.import("driver", Image::program("mesh.test/csi-driver:1", &program).unwrap()).unwrap();
    let kubectl = sandbox.newest("node-1");
    let sidecars = Sidecars::start(sandbox.newest("node-2"));

    step("a driver registers with its own manifest", || all(REGISTERED, &kubectl));
    step("a pod has a persistent and an inline volume, and the persistent one is expanded", || {
        all(WRITES, &kubectl)?;
        let own = ["pod.name=writer", "ephemeral=true", "serviceAccount.tokens={\\\"mesh.test\\\"", "grow pvc-"];
        wait_for_calls(&sandbox, "node-1", &own)?;
        wait_for_calls(&sandbox, "node-1", &["unpublish pvc-", "unstage pvc-", "unpublish csi-"])
    });
    step("another node gets the data, although its process was killed during the mount", || {
        killed_in_between(&sandbox, &kubectl)
    });
    step("pods can be deleted while the driver rejects calls", || driver_rejects_calls(&sandbox, &kubectl));
    step("the driver is uninstalled", || all(GONE, &kubectl));
    step("a pod waits until a required driver is installed", || all(REQUIRED, &kubectl));
    step("its claim becomes unused when it is deleted", || all(UNUSED, &kubectl));
    step("everything is cleaned up", || {
        all(GONE, &kubectl)?;
        let left = [mounted(&sandbox, "node-1"), mounted(&sandbox, "node-2")].concat();
        ensure!(left.is_empty(), "{left:#?}");
        Ok(())
    });
    drop(sidecars);
    drop(sandbox);
    // The driver's data is outside the sandbox, as a storage server's would be.
    let _ = Command::new("rm").args(["-rf", DATA]).status();
}
