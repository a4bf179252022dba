//! Measures how long a machine that lost power keeps receiving a Service's connections.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster::{Sandbox, poll_every};

use crate::lab::Lab;
use crate::node::QUORUM_LIMIT;
use crate::output_of;
use crate::row::Measurement;
use crate::sandbox::{self, SandboxExt};
use crate::times::repeat;
use crate::traffic::inside;

/// A Service with a pod on each of three nodes.
const OBJECTS: &str = include_str!("death.yaml");

/// Kills are spread over this interval, which covers two heartbeats.
const SPREAD: Duration = Duration::from_secs(1);

/// The resolution of the result.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Uses a new cluster for each run, because a node that failed before has a longer hold-down time.
pub(crate) fn run(lab: &mut Lab) -> Result<Measurement> {
    let mut turn: u32 = 0;
    repeat(lab.repeats, || {
        turn += 1;
        let sandbox = sandbox::start("bench-death", "--nodes 3")?;
        let took = measure(&sandbox, SPREAD * turn / u32::from(lab.repeats))?;
        Ok(vec![(took, 0)])
    })
}

/// Measures the time until the first node's nftables rules no longer refer to the third node's pod.
fn measure(sandbox: &Sandbox, after: Duration) -> Result<Duration> {
    sandbox.deploy(OBJECTS)?;
    let get_pod_ip = ["get", "pods", "--field-selector=spec.nodeName=node-3", "-o=jsonpath={.items[0].status.podIP}"];
    let address = sandbox.run_kubectl(&get_pod_ip)?;
    let until = |is_used: bool| {
        poll_every(POLL_INTERVAL, "the rules change", QUORUM_LIMIT, || {
            let rules = output_of(inside(&sandbox.namespace_path("node-1")).args(["nft", "list", "ruleset"]))?;
            ensure!(rules.contains(&address) == is_used, "the rules for {address} have not changed");
            Ok(())
        })
    };
    until(true)?;
    // awaited: nothing; the timing of the kill is part of this benchmark
    sleep(after);
    let died = Instant::now();
    sandbox.dev("kill node-3")?;
    until(false)?;
    Ok(died.elapsed())
}
