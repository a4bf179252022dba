//! How long a machine without power still gets connections of a Service. Main function: [`run`].

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};

use super::{
    lab::Lab,
    node::{QUORUM_LIMIT, eventually},
    row::Measured,
    said,
    sandbox::Sandbox,
    times::repeat,
    traffic::inside,
};

/// A Service with a pod on each of three nodes.
const OBJECTS: &str = include_str!("death.yaml");

/// Deaths are spread over so long a time: signs of life come twice in it.
const SPREAD: Duration = Duration::from_secs(1);

/// Each time in a new cluster: a machine that has died before is trusted later.
pub(crate) fn run(lab: &mut Lab) -> Result<Measured> {
    let mut turn = 0;
    repeat(lab.repeats, || {
        turn += 1;
        let sandbox = Sandbox::up(&lab.programs.mesh, &lab.programs.folder, "bench-death", 3)?;
        let took = measure(&sandbox, SPREAD * turn / lab.repeats.into());
        sandbox.down()?;
        Ok(vec![(took?, 0)])
    })
}

/// Until the first node's kernel has no rule with the pod of the third.
fn measure(sandbox: &Sandbox, after: Duration) -> Result<Duration> {
    sandbox.deploy(OBJECTS)?;
    let question = ["get", "pods", "--field-selector=spec.nodeName=node-3", "-o=jsonpath={.items[0].status.podIP}"];
    let address = sandbox.kubectl(&question)?;
    let until = |is_used: bool| {
        eventually(QUORUM_LIMIT, || {
            let rules = said(inside(&sandbox.namespace(1)).args(["nft", "list", "ruleset"]))?;
            ensure!(rules.contains(&address) == is_used, "the rules for {address} stay as they are");
            Ok(())
        })
    };
    until(true)?;
    // measured: the moment of a death is part of what this is about
    sleep(after);
    let died = Instant::now();
    sandbox.dev(&["kill", "node-3"])?;
    until(false)?;
    Ok(died.elapsed())
}
