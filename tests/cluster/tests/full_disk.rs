//! Tests a full disk. Writes are rejected with a reason, reads keep working, and freeing space is enough to recover.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cluster::{Cluster, Kubectl, SmallDisk, eventually, step};

/// The size of the data directory. It fits an empty cluster's log and the reserved space; a few dozen large objects
/// fill it.
const SMALL: u64 = 24 << 20;

/// The size after space is freed.
const LARGE: u64 = 256 << 20;

/// The maximum number of objects written to fill the disk.
const TRIES: usize = 100;

/// The size of one object's value in bytes. A ConfigMap can hold 1 MiB.
const VALUE: usize = 900 << 10;

/// With this many objects, a second copy of the state does not fit, so no snapshot can free space. Before that, a write
/// is rejected only while a compaction is running.
const BEYOND_COMPACTION: usize = SMALL as usize / 2 / VALUE + 1;

#[test]
fn full_disk_rejects_only_writes() {
    let root = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&root.path().join("n1"), SMALL).expect("this test needs root to mount a tmpfs");
    let mut cluster = Cluster::start_in(root, 1).unwrap();
    let kubectl = cluster.newest(0);

    let mut filled = Filled::default();
    step("writes are rejected with a clear error once the disk is full", || {
        filled = fill(&kubectl)?;
        println!("    {} objects of {VALUE} bytes fit into {SMALL}", filled.written);
        Ok(())
    });
    step("reads keep working and show the acknowledged writes", || reads(&kubectl, filled.written..=filled.written));
    let upto = filled.written + usize::from(filled.in_doubt);
    step("a node starts on a full disk and serves reads", || {
        cluster.nodes[0].stop()?;
        cluster.restart(0)?;
        reads(&kubectl, filled.written..=upto)?;
        kubectl.fails_with(LAST, "", &["storage is full", "no space is left on the disk", "free disk space"]).map(drop)
    });
    step("writes resume after space is freed", || {
        disk.resize(LARGE)?;
        eventually("a write", Duration::from_secs(30), || kubectl.prints(LAST, "", &["created"]))?;
        Ok(())
    });
    step("acknowledged writes exist and rejected ones do not", || reads(&kubectl, filled.written..=upto));
    drop(cluster);
    drop(disk);
}

/// The result of filling the disk.
#[derive(Default)]
struct Filled {
    /// Acknowledged writes.
    written: usize,
    /// Whether the next write may still be applied.
    in_doubt: bool,
}

const LAST: &str = "create configmap last -n default --from-literal=a=b";

/// Creates large objects until one fails, then a small one that must be definitely rejected.
fn fill(kubectl: &Kubectl) -> Result<Filled> {
    let value = "x".repeat(VALUE);
    let object =
        |number| format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: large-{number}}}\ndata: {{v: {value}}}\n");
    for number in 0..BEYOND_COMPACTION {
        let apply = || kubectl.prints("apply --server-side -n default -f -", &object(number), &["applied"]);
        eventually("a write that fits after a compaction", Duration::from_secs(60), apply)?;
    }
    for number in BEYOND_COMPACTION..TRIES {
        let ended = kubectl.run("create -n default -f -", &object(number))?;
        if ended.code != Some(0) {
            let in_doubt = !ended.stderr.contains("InsufficientStorage");
            println!("    rejected: {}", ended.stderr.trim());
            ended.fails_with(&["Error from server", "no space is left on the disk"])?;
            kubectl.fails_with(LAST, "", &["storage is full", "no space is left on the disk", "free disk space"])?;
            return Ok(Filled { written: number, in_doubt });
        }
    }
    bail!("{TRIES} objects of {VALUE} bytes fit into {SMALL}")
}

fn reads(kubectl: &Kubectl, expect: RangeInclusive<usize>) -> Result<()> {
    let listed = kubectl.prints("get configmaps -n default", "", &["kube-root-ca.crt"])?;
    let found = listed.lines().filter(|line| line.starts_with("large-")).count();
    ensure!(expect.contains(&found), "{found} objects instead of {expect:?}");
    kubectl.prints("get --raw /livez", "", &["ok"])?;
    Ok(())
}
