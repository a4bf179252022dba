//! Kills and pauses the nodes of a small cluster under load, and checks that no acknowledged write is lost.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Load, Workload, eventually, percentile, step};

/// How many times the leader is killed. `cargo xtask soak` does it many more times.
const KILLS: usize = 5;

/// How long writes may stall on a busy machine. The target on an idle one is 1 s (p99).
const GAP_LIMIT: Duration = Duration::from_secs(15);

/// The number of writes that must be acknowledged during a fault.
const WRITES: usize = 30;

#[test]
fn no_write_is_lost_when_nodes_die_or_pause() {
    let mut cluster = Cluster::start(3).unwrap();
    let workload = cluster.start_workload(Load::default()).unwrap();

    step("the leader is killed repeatedly: writes continue", || leaders_killed(&mut cluster, &workload));
    step("the leader is paused: another node takes over and stays the leader", || {
        let leader = cluster.leader()?;
        pause_node(&cluster, &workload, leader)?;
        eventually("another node is the leader", GAP_LIMIT, || {
            let status = cluster.nodes[leader].status()?;
            ensure!(status["leader"].is_string() && status["leader"] != *cluster.nodes[leader].name, "{status}");
            Ok(())
        })
    });
    step("a follower is paused: clients are unaffected", || {
        let follower = (cluster.leader()? + 1) % cluster.nodes.len();
        let gap = pause_node(&cluster, &workload, follower)?;
        println!("    next write after {gap:.2?}");
        Ok(())
    });
    step("all nodes are killed at once: every acknowledged write survives", || {
        for node in &mut cluster.nodes {
            node.kill9()?;
        }
        // Start all nodes together, because none becomes ready alone.
        for node in &mut cluster.nodes {
            node.launch(cluster::Launch::Up, "")?;
        }
        cluster.settle()?;
        wait_for_writes(&workload, Instant::now()).map(drop)
    });
    step("no write is lost or applied twice, reads are linearizable, watches complete", || {
        println!("    {}", workload.finish()?);
        Ok(())
    });
}

fn leaders_killed(cluster: &mut Cluster, workload: &Workload) -> Result<()> {
    let mut gaps = Vec::new();
    for _ in 0..KILLS {
        let leader = cluster.leader()?;
        let since = Instant::now();
        cluster.nodes[leader].kill9()?;
        gaps.push(wait_for_writes(workload, since)?);
        ensure!(cluster.leader()? != leader, "the killed node is still the leader");
        cluster.restart(leader)?;
        cluster.settle()?;
    }
    println!("    next write: p50 {:.2?}, p99 {:.2?}", percentile(&gaps, 50), percentile(&gaps, 99));
    Ok(())
}

/// Pauses a node while writes continue. Returns the time until the first one was acknowledged.
fn pause_node(cluster: &Cluster, workload: &Workload, node: usize) -> Result<Duration> {
    let since = Instant::now();
    cluster.nodes[node].pause()?;
    let gap = wait_for_writes(workload, since);
    cluster.nodes[node].resume()?;
    cluster.settle()?;
    gap
}

/// Waits for many acknowledged writes, and returns how long the first took.
fn wait_for_writes(workload: &Workload, since: Instant) -> Result<Duration> {
    let gap = workload.next_write(since, GAP_LIMIT)?;
    eventually("many writes", GAP_LIMIT, || workload.written_since(since).checked_sub(WRITES).context("too few writes"))
        .map(|_| gap)
}
