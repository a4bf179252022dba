//! Tests `mesh recover`. Two of three voters lose their disks, and the third continues alone, with warnings.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Launch, eventually, named, step};

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

/// Node indexes: the survivor, the voter whose disk is lost, the voter whose disk is found later, and the standby.
const SURVIVOR: usize = 0;
const LOST: usize = 1;
const FOUND: usize = 2;
const STANDBY: usize = 3;

/// The minimum increase of the revision on recovery.
const JUMP: u64 = 1_000_000_000;

#[test]
fn survivor_recovers_and_old_members_cannot_interfere() {
    let mut cluster = Cluster::start(3).unwrap();
    cluster.settle().unwrap();
    // With three voters, the new node becomes a standby.
    cluster.grow().unwrap();
    cluster.settle().unwrap();

    let mut before = 0;
    step("a write is acknowledged by three voters", || {
        cluster.newest(SURVIVOR).prints("create configmap kept -n default --from-literal=k=v", "", &["created"])?;
        before = revision(&cluster, SURVIVOR)?;
        Ok(())
    });
    step("a running node cannot be recovered", || {
        cluster.nodes[SURVIVOR].command("recover --yes-lose-data").run()?.fails_with(&["in use by another process"])?;
        Ok(())
    });
    step("two disks are lost: recover explains the risk and does nothing without confirmation", || {
        [SURVIVOR, LOST, FOUND].into_iter().try_for_each(|node| cluster.nodes[node].kill9())?;
        std::fs::remove_dir_all(&cluster.nodes[LOST].dir)?;
        let parts = ["WARNING", "LOST", "Node n2", "Node n3", "removed permanently", "410 Gone", "--yes-lose-data"];
        cluster.nodes[SURVIVOR].command("recover").run()?.fails_with(&parts)?;
        Ok(())
    });
    step("the survivor is the only voter and has the acknowledged write", || {
        cluster.nodes[SURVIVOR]
            .command("recover --yes-lose-data")
            .run()?
            .prints(&["only voter", "raft.before-recovery"])?;
        cluster.restart(SURVIVOR)?;
        ensure!(named(&cluster.nodes[SURVIVOR].status()?, "voter") == ["n1"], "there are other voters");
        cluster.newest(SURVIVOR).prints("get configmap kept -n default -o jsonpath={.data.k}", "", &["v"])?;
        cluster.newest(SURVIVOR).prints("create configmap later -n default", "", &["created"])?;
        Ok(())
    });
    step("revisions jump, so old watchers must relist", || {
        let after = revision(&cluster, SURVIVOR)?;
        ensure!(after > before + JUMP, "revision {after} follows {before}");
        let path = format!("get --raw '/api/v1/configmaps?watch=1&timeoutSeconds=5&resourceVersion={before}'");
        let ended = cluster.newest(SURVIVOR).run(&path, "")?;
        let output = ended.to_string();
        ensure!(output.contains("too old resource version"), "the watch was not terminated: {output}");
        Ok(())
    });
    step("the standby follows automatically", || {
        eventually("the standby follows", LIMIT, || {
            let status = cluster.nodes[STANDBY].status()?;
            ensure!(status["members"].as_array().map_or(0, Vec::len) == 2, "{status:#}");
            cluster.newest(STANDBY).prints("get configmap later -n default -o name", "", &["configmap/later"]).map(drop)
        })
    });
    step("a voter whose disk is found learns that it was removed, and exits", || {
        cluster.nodes[FOUND].launch(Launch::Up, "")?;
        let status = cluster.nodes[FOUND].wait_for_exit()?;
        let log = cluster.nodes[FOUND].log();
        ensure!(!status.success() && log.contains("was removed from this cluster permanently"), "{status}: {log}");
        Ok(())
    });
    step("with one more machine, there are three voters again", || {
        cluster.grow()?;
        cluster.settle()?;
        cluster.newest(STANDBY).prints("get configmap kept -n default -o jsonpath={.data.k}", "", &["v"])?;
        Ok(())
    });
}

/// Returns the current list revision.
fn revision(cluster: &Cluster, node: usize) -> Result<u64> {
    let list = cluster.newest(node).prints("get --raw /api/v1/namespaces/default/configmaps?limit=1", "", &[])?;
    let list: serde_json::Value = serde_json::from_str(&list)?;
    let revision = list["metadata"]["resourceVersion"].as_str().context("no revision")?;
    Ok(revision.parse()?)
}
