//! Scenarios for local volumes that need a stock kernel: project quotas, reflinks, the cgroup v2 freezer and power cuts.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::guest::{ADDRESS, eventually};
use super::node::{Node, container, pod, with_volume};

const VOLUMES: &str = "/var/lib/mesh/volumes";

/// The flags that select the member that stores the backups. It runs on the same machine, without pods.
const PEER: &str = "--data-dir /var/lib/peer";

/// Prints the counters in `/data/first` and `/data/last`, and then keeps raising them in that order. It writes through
/// `mmap`, which does not update a file's timestamps while the page is dirty.
const WRITER: &str = r#"exec python3 -uc '
import mmap, os, time
def counter(name):
    file = os.open("/data/" + name, os.O_RDWR | os.O_CREAT)
    os.ftruncate(file, 8)
    return memoryview(mmap.mmap(file, 8)).cast("Q")
first, last = counter("first"), counter("last")
print(first[0], last[0])
while True:
    first[0] = last[0] + 1
    time.sleep(0.02)
    last[0] = first[0]
'"#;

/// On XFS, sizes are enforced, and a backup clones the changing files.
pub(super) fn on_xfs(node: &mut Node) -> Result<()> {
    on_file_system(node, "mkfs.xfs -q")
}

/// On ext4, sizes are enforced, and a backup copies the changing files.
pub(super) fn on_ext4(node: &mut Node) -> Result<()> {
    on_file_system(node, "mkfs.ext4 -q -O quota,project")
}

/// A backup that was reported as saved survives a power cut. So does a restore, both while it runs and once it is done.
pub(super) fn power_cut(node: &mut Node) -> Result<()> {
    with_writer(node, |node| {
        node.kubectl("exec writer-0 -- dd if=/dev/urandom of=/data/random bs=1M count=8")?;

        let checksum =
            |node: &Node| eventually("the checksum", || node.kubectl("exec writer-0 -- md5sum /data/random"));
        let saved = checksum(node)?;
        back_up(node)?;

        node.kubectl("exec writer-0 -- truncate -s 1 /data/random")?;
        node.kubectl("-n kube-system create secret generic mesh-backup --from-literal rate-limit=64Ki")?;

        node.guest.run("systemd-run mesh volume restore data --force")?;
        eventually("the restore to start", || node.guest.run(&format!("ls -d {VOLUMES}/.work/*/incoming*")))?;

        // The running transfer keeps its rate, and the one that replaces it has the default.
        node.kubectl("-n kube-system delete secret mesh-backup")?;
        ensure!(volume(node)?["operation"]["phase"] == "Copying", "the restore ended before the power cut");

        node.guest.power_cycle()?;
        start_peer(node, "up")?;
        await_volume(node, "the restore", |volume| volume["operation"].is_null())?;

        node.guest.power_cycle()?;
        start_peer(node, "up")?;

        ensure!(checksum(node)? == saved, "the restored file differs");
        node.guest.run("mesh volume verify data").map(drop)
    })
}

fn on_file_system(node: &mut Node, mkfs: &str) -> Result<()> {
    node.guest.run(&format!(
        "truncate -s 512M /volumes.img; {mkfs} /volumes.img; mkdir -p {VOLUMES}; mount -o prjquota /volumes.img {VOLUMES}"
    ))?;

    let result = with_writer(node, |node| {
        ensure_limit(node, 16)?;

        node.kubectl(r#"patch pvc data -p {"spec":{"resources":{"requests":{"storage":"32Mi"}}}}"#)?;
        node.kubectl("wait pvc data --for jsonpath={.status.capacity.storage}=32Mi --timeout=300s")?;
        ensure_limit(node, 32).context("after the expansion")?;

        restores_one_instant(node)?;
        ensure_limit(node, 32).context("after the restore")
    });

    result.and(node.guest.run(&format!("umount {VOLUMES}; rm /volumes.img")).map(drop))
}

/// Checks that the pod can store a little less than `mib`, but not a little more.
fn ensure_limit(node: &Node, mib: u64) -> Result<()> {
    let allocate = |mib: u64| node.kubectl(&format!("exec writer-0 -- fallocate -l {mib}M /data/large"));
    allocate(mib - 2)?;

    let error = allocate(mib + 2).err().context("the size is not enforced")?.to_string();
    ensure!(error.contains("No space left") || error.contains("quota exceeded"), "{error}");

    node.kubectl("exec writer-0 -- rm /data/large").map(drop)
}

fn restores_one_instant(node: &Node) -> Result<()> {
    back_up(node)?;
    let at_least: u64 = node.kubectl("exec writer-0 -- od -An -tu8 /data/last")?.parse()?;
    back_up(node)?;
    let at_most: u64 = node.kubectl("exec writer-0 -- od -An -tu8 /data/last")?.parse()?;

    node.guest.run("mesh volume restore data --force")?;
    let (first, last) = initial_counters(node)?;
    ensure!(first == last || first == last + 1, "{first} and {last} are of different instants");
    ensure!(at_least < last && last < at_most, "the backup has {last}, but was taken between {at_least} and {at_most}");
    Ok(())
}

fn back_up(node: &Node) -> Result<()> {
    let output = node.guest.run("mesh volume backup data")?;
    ensure!(output.contains("saved backup"), "{output}");
    Ok(())
}

/// Waits for the writer to start, and returns the counters that it found.
fn initial_counters(node: &Node) -> Result<(u64, u64)> {
    eventually("the writer", || {
        let log = node.kubectl("logs writer-0")?;
        let (first, last) = log.split_once(' ').context("it has printed nothing")?;
        Ok((first.parse()?, last.parse()?))
    })
}

/// Returns the status of the volume that is in use. Those of earlier scenarios have no node.
fn volume(node: &Node) -> Result<Value> {
    let volumes: Vec<Value> = serde_json::from_str(&node.guest.run("mesh volume list -o json")?)?;
    volumes.into_iter().find(|volume| !volume["node"].is_null()).context("there is no volume")
}

fn await_volume(node: &Node, what: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    eventually(what, || {
        let volume = volume(node)?;
        ensure!(holds(&volume), "{volume}");
        Ok(())
    })
}

fn start_peer(node: &Node, command: &str) -> Result<()> {
    eventually("the machine's address", || node.guest.run(&format!("ip address | grep -F {ADDRESS}/")))?;

    node.guest.run(&format!(
        "systemd-run --collect --unit peer mesh {command} {PEER} --name peer --no-pods \
        --listen {ADDRESS}:7543 --api-listen {ADDRESS}:6543"
    ))?;

    let is_reachable = "mesh status | grep '2 of 2 members' || { journalctl -u peer -n 5; false; }";
    eventually("the peer", || node.guest.run(is_reachable)).map(drop)
}

/// Runs a test with the peer, the claim `data` of 16 MiB and the pod `writer-0`, and then removes them.
fn with_writer(node: &mut Node, test: impl FnOnce(&mut Node) -> Result<()>) -> Result<()> {
    start_peer(node, &format!("join {ADDRESS}:7443 --token $(mesh token create | grep -o 'mesh1[^ ]*')"))?;
    let result = start_writer(node).and_then(|()| test(node));

    node.kubectl("delete statefulsets,pvc --all --wait=false")?;
    eventually("the deletion of the volume", || {
        let left = node.kubectl("get pv -o name")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;

    let leave = format!("mesh leave {PEER} --delete-volume-data; systemctl stop peer || true; rm -rf /var/lib/peer");
    result.and(node.guest.run(&leave).map(drop))
}

fn start_writer(node: &Node) -> Result<()> {
    node.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": { "name": "data", "annotations": { "local.mesh.dev/backup": "peer" } },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "16Mi" } } },
    }))?;

    let claim = json!({ "persistentVolumeClaim": { "claimName": "data" } });
    let pod = with_volume(pod("", &[container("c", WRITER)]), claim);
    let labels = json!({ "app": "writer" });
    let mut template = json!({ "metadata": { "labels": labels }, "spec": pod["spec"] });
    template["spec"]["terminationGracePeriodSeconds"] = json!(1);

    node.create(&json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": { "name": "writer" },
        "spec": { "selector": { "matchLabels": labels }, "template": template },
    }))?;

    initial_counters(node)?;
    await_volume(node, "the first backup", |volume| volume["targets"][0]["verifiedAt"].is_i64())
}
