//! Runs three nodes under load while one voter is down half of the time and another has a slow disk, then checks that
//! no acknowledged write was lost.
//!
//! Run `cargo run --profile fast -p cluster --example voter_outage -- MINUTES` with a built `mesh` in `MESH_BIN`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cluster::{Cluster, Launch, Load, eventually};

/// How long the voter stays down, and then up.
const HALF: Duration = Duration::from_secs(60);

/// How long writes may stall on a busy machine. With one voter down, every quorum includes the slow disk.
const GAP_LIMIT: Duration = Duration::from_secs(60);

/// The delay added to each sync on the slow disk.
const SLOW: &str = r#"{"diskDelayMillis": 500}"#;

/// The node with the slow disk.
const SLOW_NODE: usize = 1;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let minutes: u64 =
        std::env::args().nth(1).and_then(|word| word.parse().ok()).context("expected a number of minutes")?;
    let mut cluster = Cluster::start(3)?;
    slow_down_disk(&mut cluster)?;
    let workload = cluster.start_workload(Load { pause: Duration::from_millis(50), ..Load::default() })?;
    let began = Instant::now();
    let mut times = 0;
    while began.elapsed() < Duration::from_secs(minutes * 60) {
        // Alternate between a follower and the leader, but never stop the slow node, so that it stays in the quorum.
        let leader = cluster.leader()?;
        let away = if leader != SLOW_NODE && times % 2 == 0 {
            leader
        } else {
            (0..3).find(|id| ![leader, SLOW_NODE].contains(id)).context("no other node")?
        };
        cluster.nodes[away].kill9()?;
        let since = Instant::now();
        eventually("a write", GAP_LIMIT, || workload.written_since(since).checked_sub(1).context("none"))?;
        let gap = since.elapsed();
        // awaited: the downtime
        std::thread::sleep(HALF.saturating_sub(gap));
        let written = workload.written_since(since);
        cluster.restart(away)?;
        cluster.settle()?;
        times += 1;
        println!("{times}: n{} was down, first write after {gap:.1?}, {written} writes meanwhile", away + 1);
        // awaited: the time with all nodes up
        std::thread::sleep(HALF);
    }
    println!("{}", workload.finish()?);
    Ok(())
}

/// Restarts a node with slow disk syncs.
fn slow_down_disk(cluster: &mut Cluster) -> Result<()> {
    let hooks = cluster.root().join("hooks");
    std::fs::write(&hooks, SLOW)?;
    let node = &mut cluster.nodes[SLOW_NODE];
    node.stop()?;
    node.launch(Launch::Up, &format!("--chaos-hooks {}", hooks.display()))?;
    node.ready()?;
    cluster.settle()
}
