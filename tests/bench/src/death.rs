//! Measures how long a machine that lost power keeps receiving a Service's connections.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::lab::Lab;
use crate::node::{QUORUM_LIMIT, eventually};
use crate::output_of;
use crate::row::Measurement;
use crate::sandbox::Sandbox;
use crate::times::repeat;
use crate::traffic::inside;

/// A Service with a pod on each of three nodes.
const OBJECTS: &str = include_str!("death.yaml");

/// Kills are spread over this interval, which covers two heartbeats.
const SPREAD: Duration = Duration::from_secs(1);

/// Uses a new cluster for each run, because a node that failed before has a longer hold-down time.
pub(crate) fn run(lab: &mut Lab) -> Result<Measurement> {
    let mut turn = 0;
    repeat(lab.repeats, || {
        turn += 1;
        let sandbox = Sandbox::up(&lab.programs.mesh, &lab.programs.dir, "bench-death", 3)?;
        let took = measure(&sandbox, SPREAD * turn / lab.repeats.into());
        sandbox.down()?;
        Ok(vec![(took?, 0)])
    })
}

/// Measures the time until the first node's nftables rules no longer refer to the third node's pod.
fn measure(sandbox: &Sandbox, after: Duration) -> Result<Duration> {
    sandbox.deploy(OBJECTS)?;
    let get_pod_ip = ["get", "pods", "--field-selector=spec.nodeName=node-3", "-o=jsonpath={.items[0].status.podIP}"];
    let address = sandbox.kubectl(&get_pod_ip)?;
    let until = |is_used: bool| {
        eventually(QUORUM_LIMIT, || {
            let rules = output_of(inside(&sandbox.namespace(1)).args(["nft", "list", "ruleset"]))?;
            ensure!(rules.contains(&address) == is_used, "the rules for {address} have not changed");
            Ok(())
        })
    };
    until(true)?;
    // awaited: nothing; the timing of the kill is part of this benchmark
    sleep(after);
    let died = Instant::now();
    sandbox.dev(&["kill", "node-3"])?;
    until(false)?;
    Ok(died.elapsed())
}
