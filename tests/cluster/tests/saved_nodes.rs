//! Tests that a node gets its labels, taints and annotations back when it rejoins after a recovery or a restore.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Sandbox, named, step};

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

/// Prints each Node's name and settings on one line.
const GET_NODES: &str = "get nodes --no-headers -o \
     custom-columns=:.metadata.name,:.metadata.labels,:.metadata.annotations.owner,:.spec.taints[*].key";

/// The label is one that a kubelet may not set.
const SETTINGS: [&str; 3] = ["node-role.kubernetes.io/db", "team-a", "dedicated"];

#[test]
fn rejoined_node_never_exists_without_its_settings() {
    let sandbox = Sandbox::start("saved-nodes", 3).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("an administrator configures a voter", || {
        cluster::eventually("three voters", LIMIT, || {
            let status = serde_json::from_str(&sandbox.on("node-1", "status -o json").run()?.prints(&[])?)?;
            ensure!(named(&status, "voter") == sandbox.names(), "{status}");
            Ok(())
        })?;

        kubectl.prints("label node node-2 node-role.kubernetes.io/db=true", "", &[])?;
        kubectl.prints("annotate node node-2 owner=team-a", "", &[])?;
        kubectl.prints("taint node node-2 dedicated=db:NoSchedule", "", &[]).map(drop)
    });

    step("it rejoins after a quorum recovery", || {
        sandbox.dev("kill node-1")?;
        lose_disks(&sandbox, &["node-2", "node-3"])?;
        sandbox.on("node-1", "recover --yes-lose-data").run()?.prints(&["only voter"])?;
        rejoin(&sandbox)
    });

    step("it rejoins after a restore", || {
        let backup = sandbox.root().join("cluster.backup");
        sandbox.on("node-1", "backup").arg("--output").arg(&backup).run()?.prints(&[])?;
        lose_disks(&sandbox, &["node-1", "node-2", "node-3"])?;

        let restore = format!("restore --name node-1 --advertise {}", sandbox.address("node-1")?);
        sandbox.on("node-1", &restore).arg(&backup).run()?.prints(&["only member"])?;
        rejoin(&sandbox)
    });

    step("the settings are applied only once", || {
        kubectl.prints("taint node node-2 dedicated-", "", &[])?;
        kubectl.prints("delete node node-2 --wait=false", "", &[])?;
        kubectl.becomes(GET_NODES, &["node-2", "!dedicated"], LIMIT).map(drop)
    });
}

fn lose_disks(sandbox: &Sandbox, nodes: &[&str]) -> Result<()> {
    for node in nodes {
        sandbox.dev(&format!("kill {node}"))?;
        std::fs::remove_dir_all(sandbox.node_dir(node).join("data"))?;
    }
    Ok(())
}

/// Starts node-1, joins the others and checks the first version of the Node of node-2.
fn rejoin(sandbox: &Sandbox) -> Result<()> {
    let kubectl = sandbox.newest("node-1");
    sandbox.dev("start node-1")?;
    kubectl.becomes(GET_NODES, &["node-1", "!node-2"], LIMIT)?;

    let watch = kubectl.follow(&format!("{GET_NODES} --watch"))?;
    watch.wait_for_line("node-1")?;
    sandbox.dev("up --nodes 3")?;

    let created = watch.wait_for_line("node-2")?;
    ensure!(SETTINGS.iter().all(|setting| created.contains(setting)), "{created}");
    Ok(())
}
