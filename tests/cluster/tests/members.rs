//! Tests creating, joining, growing and restarting a cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Cluster, Launch, Node, Program, eventually, named, step};
use serde_json::Value;

/// How long the members may take to notice a change on a busy machine.
const SETTLE_LIMIT: Duration = Duration::from_secs(30);

/// The suffixes of data directory copies, taken when the cluster has one member and three.
const ALONE: &str = "alone";
const TOGETHER: &str = "together";

/// The suffix for a temporarily moved data directory. It differs from those of the copies, which may exist at the same
/// time.
const AWAY: &str = "away";

#[test]
fn cluster_continues_after_only_voter_leaves() {
    let mut cluster = Cluster::start(2).unwrap();
    let voter = cluster.leader().unwrap();
    cluster.nodes[voter].command("leave --no-drain").run().unwrap().prints(&["has left the cluster"]).unwrap();
    let left = cluster.nodes.remove(1 - voter);
    eventually("the remaining node is the only voter", SETTLE_LIMIT, || {
        ensure!(named(&left.status()?, "voter") == [left.name.as_str()], "it is not the only voter");
        Ok(())
    })
    .unwrap();
}

#[test]
fn cluster_grows_to_three_voters_and_survives_restart() {
    let mut cluster = Cluster::start(1).unwrap();

    step("one node is ready and votes", || check(&cluster, &["n1"], &[]));
    step("its data directory is copied", || copied(&mut cluster, 0, ALONE));
    cluster.grow().unwrap();
    step("two nodes are one voter and one standby", || {
        cluster.settle()?;
        cluster::eventually("a standby", SETTLE_LIMIT, || check(&cluster, &["n1"], &["n2"]))
    });
    step("the standby serves the API", || api_responds(&cluster, 1));
    step("the standby forwards commands to the voter, and makes no unauthorized requests to it", || {
        cluster.nodes[1].command("token list").run()?.prints(&["voters"])?;
        let log = cluster.nodes[0].log();
        ensure!(!log.contains("call rejected"), "{log}");
        Ok(())
    });
    cluster.grow().unwrap();
    step("three nodes become three voters", || {
        cluster.settle()?;
        check(&cluster, &["n1", "n2", "n3"], &[])
    });
    step("the human-readable status agrees", || {
        cluster::eventually("heartbeats from all", SETTLE_LIMIT, || human_readable_status(&cluster.nodes[1]))
    });
    step("each node serves the API", || (0..3).try_for_each(|node| api_responds(&cluster, node)));
    step("joining again is a no-op and is reported as such", || join_again(&mut cluster));
    step("the cluster resumes after all nodes restart", || restart_all(&mut cluster));
    step("leadership moves to the requested node", || move_leader(&cluster));
    step("a node writes a snapshot on request", || {
        let output = cluster.nodes[1].command("snapshot -o json").run()?.prints(&["n2"])?;
        let entry = serde_json::from_str::<Value>(&output)?["entry"].as_u64();
        ensure!(entry > Some(0), "{output}");
        Ok(())
    });
    step("a node with a rolled-back disk does not vote until it is promoted again", || rolled_back_disk(&mut cluster));
    step("a node rolled back to before others joined does not lead a separate cluster", || alone(&mut cluster));
}

#[test]
fn exhausted_pod_ranges_can_be_extended() {
    let root = tempfile::tempdir().unwrap();
    let settings = root.path().join("one-node.yaml");
    std::fs::write(&settings, "podRanges: [10.42.0.0/24]\n").unwrap();
    let mut cluster = Cluster::start_with(root, 1, &format!("--config {}", settings.display())).unwrap();
    let second = Node::new(cluster.root(), "n2").unwrap();
    let refused = second.program(Launch::Join(&cluster.join_command), "").run().unwrap();
    refused.fails_with(&["no pod range is left in 10.42.0.0/24", "mesh pod-range add"]).unwrap();
    let voter = &cluster.nodes[0];
    voter.command("pod-range add 10.43.0.0/16").run().unwrap().fails_with(&["Service range"]).unwrap();
    voter.command("pod-range add 10.44.0.0/16 --node-prefix 25").run().unwrap().prints(&["added"]).unwrap();
    cluster.grow().unwrap();
    let listed = cluster.nodes[0].command("pod-range list").run().unwrap();
    listed.prints(&["10.42.0.0/24", "1 of 1", "10.44.0.0/16", "1 of 512"]).unwrap();
}

/// Checks that every node is ready and reports these roles and the same leader.
fn check(cluster: &Cluster, voters: &[&str], standbys: &[&str]) -> Result<()> {
    let mut leaders = std::collections::BTreeSet::new();
    for node in &cluster.nodes {
        let status = node.status()?;
        ensure!(named(&status, "voter") == voters, "{}: {status:#}", node.name);
        ensure!(named(&status, "standby") == standbys, "{}: {status:#}", node.name);
        ensure!(status["name"] == node.name.as_str() && status["whyNotReady"].is_null(), "{status:#}");
        leaders.insert(status["leader"].to_string());
    }
    ensure!(leaders.len() == 1, "leaders are {leaders:?}");
    Ok(())
}

fn api_responds(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.newest(node).prints("get --raw /readyz", "", &["ok"])?;
    cluster.newest(node).prints("get namespaces -o name", "", &["namespace/default", "namespace/kube-system"])?;
    Ok(())
}

fn human_readable_status(node: &Node) -> Result<()> {
    let parts = ["Node     n2", "ready", "3 of 3 members reachable", "Leader   n", "NAME", "ROLE", "n1", "n3", "voter"];
    node.command("status").run()?.prints(&parts)?;
    Ok(())
}

fn identity(status: &Value) -> (Value, Value, Vec<Value>) {
    let members = status["members"].as_array().cloned().unwrap_or_default();
    (status["id"].clone(), status["cluster"].clone(), members.iter().map(|member| member["id"].clone()).collect())
}

fn join_again(cluster: &mut Cluster) -> Result<()> {
    let line = cluster.join_command.clone();
    let node = &mut cluster.nodes[2];
    let before = identity(&node.status()?);
    node.stop()?;
    node.launch(Launch::Join(&line), "")?;
    node.wait_for_line("nothing changed")?;
    node.ready()?;
    let after = identity(&node.status()?);
    ensure!(before == after, "{before:?} became {after:?}");
    cluster.settle()
}

fn restart_all(cluster: &mut Cluster) -> Result<()> {
    cluster.newest(0).prints("create configmap kept -n default --from-literal=k=v", "", &["created"])?;
    let before = identity(&cluster.nodes[0].status()?);
    cluster.nodes.iter_mut().try_for_each(Node::stop)?;
    for node in &mut cluster.nodes {
        node.launch(Launch::Up, "")?;
    }
    for node in &cluster.nodes {
        node.wait_for_line("restarted as a member")?;
    }
    cluster.settle()?;
    for node in 0..3 {
        cluster.newest(node).prints("get configmap kept -n default -o jsonpath={.data.k}", "", &["v"])?;
    }
    let after = identity(&cluster.nodes[0].status()?);
    ensure!(before == after, "{before:?} became {after:?}");
    Ok(())
}

fn move_leader(cluster: &Cluster) -> Result<()> {
    let former = cluster.leader()?;
    let to = &cluster.nodes[(former + 1) % 3];
    let via = &cluster.nodes[(former + 2) % 3];
    let output = via.command(&format!("leader move {} -o json", to.name)).run()?.prints(&[])?;
    let result: Value = serde_json::from_str(&output)?;
    ensure!(
        result["leader"] == to.name.as_str() && result["former"] == cluster.nodes[former].name.as_str(),
        "{output}"
    );
    cluster::eventually("the new leader", SETTLE_LIMIT, || {
        ensure!(cluster.nodes[cluster.leader()?].name == to.name, "another node is the leader");
        Ok(())
    })?;
    via.command("leader move nobody").run()?.fails_with(&["nobody", "mesh status"]).map(drop)
}

/// Stops a node, copies its data directory like a VM snapshot, and restarts it.
fn copied(cluster: &mut Cluster, node: usize, name: &str) -> Result<()> {
    cluster.nodes[node].stop()?;
    let dir = &cluster.nodes[node].dir;
    copy(dir, &dir.with_extension(name))?;
    cluster.restart(node)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    Program::new(Path::new("cp"), "-a").arg(from).arg(to).run()?.prints(&[]).map(drop)
}

fn rolled_back_disk(cluster: &mut Cluster) -> Result<()> {
    let node = (cluster.leader()? + 1) % 3;
    copied(cluster, node, TOGETHER)?;
    cluster.settle()?;
    // Peers persist this node's log position. The second record is from after the first object was written.
    let peer_dir = &cluster.nodes[(node + 1) % 3].dir;
    let positions = || ["standings", "standings.latest"].map(|name| std::fs::read(peer_dir.join(name)).ok());
    for name in ["later", "latest"] {
        let before = positions();
        cluster.newest(0).prints(
            &format!("create configmap {name} -n default --from-literal=k=v"),
            "",
            &["created"],
        )?;
        cluster::eventually("the log position is recorded", SETTLE_LIMIT, || {
            ensure!(positions() != before, "the record has not changed");
            Ok(())
        })?;
    }
    let dir = cluster.nodes[node].dir.clone();
    cluster.nodes[node].stop()?;
    copy(&dir.with_extension(TOGETHER), &dir)?;
    cluster.nodes[node].launch(Launch::Up, "")?;
    cluster::eventually("the node is promoted", SETTLE_LIMIT, || {
        let log = cluster.nodes[node].log();
        let parts = ["disk was rolled back to an older state", "disk is up to date again"];
        ensure!(parts.iter().all(|part| log.contains(part)), "{log}");
        Ok(())
    })?;
    cluster.settle()?;
    cluster.newest(node).prints("get configmap later -n default -o jsonpath={.data.k}", "", &["v"]).map(drop)
}

fn alone(cluster: &mut Cluster) -> Result<()> {
    let dir = cluster.nodes[0].dir.clone();
    cluster.nodes[0].stop()?;
    std::fs::rename(&dir, dir.with_extension(AWAY))?;
    copy(&dir.with_extension(ALONE), &dir)?;
    cluster.nodes[0].launch(Launch::Up, "")?;
    let ended = cluster.nodes[0].wait_for_exit()?;
    ensure!(!ended.success(), "the node exited with {ended}");
    let parts = ["from before other members joined", "mesh join --replace"];
    cluster.nodes[0].program(Launch::Up, "").run()?.fails_with(&parts)?;
    std::fs::remove_dir_all(&dir)?;
    std::fs::rename(dir.with_extension(AWAY), &dir)?;
    cluster.restart(0)?;
    cluster.settle()
}
