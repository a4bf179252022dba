//! The demo's steps that start, stop and wait for nodes. Each returns the text that follows its title.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Sandbox, eventually, mesh, named};
use serde_json::Value;

/// The sandbox's name.
pub(crate) const NAME: &str = "demo";

/// Three is the smallest cluster that tolerates the loss of any node.
pub(crate) const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// How long new members may take to become voters on a busy machine.
const PROMOTION_LIMIT: Duration = Duration::from_secs(60);

/// Starts all nodes. Unlike [`Sandbox::up`], this lets `mesh` print its progress.
pub(crate) fn up() -> Result<String> {
    let mut command = Command::new(mesh());
    command.args(["dev", "up", "--nodes", &NODES.len().to_string(), "--name", NAME]);
    ensure!(command.stdout(Stdio::null()).status()?.success(), "`mesh dev up` failed");

    Ok(String::new())
}

/// Stops the nodes and removes all their data.
pub(crate) fn down(sandbox: &Sandbox) -> Result<String> {
    sandbox.dev("down").map(|_| String::new())
}

/// Kills a node as if it lost power.
pub(crate) fn kill(sandbox: &Sandbox, node: &str) -> Result<String> {
    let output = sandbox.dev(&format!("kill {node}"))?;
    Ok(output.trim().split_once(": ").map_or_else(String::new, |(_, rest)| rest.to_owned()))
}

/// Starts a node again and waits until it is ready.
pub(crate) fn start(sandbox: &Sandbox, node: &str) -> Result<String> {
    sandbox.dev(&format!("start {node}")).map(|_| String::new())
}

/// Waits until the cluster can lose any node.
pub(crate) fn wait_for_voters(sandbox: &Sandbox) -> Result<String> {
    eventually("three voters", PROMOTION_LIMIT, || {
        let status: Value = serde_json::from_str(&sandbox.on(NODES[0], "status -o json").run()?.prints(&[])?)?;
        ensure!(named(&status, "voter") == NODES, "{status}");
        Ok(String::new())
    })
}
