//! Controls the demo's `mesh dev` cluster.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Access, Program, eventually, named};
use serde_json::Value;

use crate::api::Api;

/// The sandbox's name.
pub(crate) const NAME: &str = "demo";

/// Three is the smallest cluster that tolerates the loss of any node.
pub(crate) const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// How long new members may take to become voters on a busy machine.
const PROMOTION_LIMIT: Duration = Duration::from_secs(60);

/// A three-node `mesh dev` cluster.
#[derive(Debug)]
pub(crate) struct Sandbox<'a> {
    mesh: &'a Path,
}

impl<'a> Sandbox<'a> {
    /// Creates a handle, whether or not the nodes are running.
    pub(crate) fn new(mesh: &'a Path) -> Self {
        Self { mesh }
    }

    /// Starts all nodes. `mesh` prints its own progress.
    pub(crate) fn up(&self) -> Result<String> {
        let mut command = Command::new(self.mesh);
        command.args(["dev", "up", "--nodes", &NODES.len().to_string(), "--name", NAME]);
        ensure!(command.stdout(Stdio::null()).status()?.success(), "`mesh dev up` failed");

        Ok(String::new())
    }

    /// Stops the nodes and removes all their data.
    pub(crate) fn down(&self) -> Result<String> {
        self.dev("down").map(|_| String::new())
    }

    /// Kills a node as if it lost power.
    pub(crate) fn kill(&self, node: &str) -> Result<String> {
        let output = self.dev(&format!("kill {node}"))?;
        Ok(output.trim().split_once(": ").map_or_else(String::new, |(_, rest)| rest.to_owned()))
    }

    /// Starts a node again and waits until it is ready.
    pub(crate) fn start(&self, node: &str) -> Result<String> {
        self.dev(&format!("start {node}")).map(|_| String::new())
    }

    /// Waits until the cluster can lose any node.
    pub(crate) fn wait_for_voters(&self) -> Result<String> {
        eventually("three voters", PROMOTION_LIMIT, || {
            let status = self.status()?;
            ensure!(named(&status, "voter") == NODES, "{status}");
            Ok(String::new())
        })
    }

    pub(crate) fn leader(&self) -> Result<String> {
        self.status()?["leader"].as_str().map(Into::into).context("there is no leader")
    }

    pub(crate) fn api(&self, node: &str) -> Result<Api> {
        Access::new(&self.dev(&format!("kubeconfig {node}"))?).map(Api)
    }

    /// Returns a `mesh` command for a node.
    pub(crate) fn on(&self, node: &str, arguments: &str) -> Program {
        Program::new(self.mesh, &format!("{arguments} --data-dir /var/lib/mesh-dev/{NAME}/{node}/data"))
    }

    fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.on(NODES[0], "status -o json").run()?.prints(&[])?)?)
    }

    fn dev(&self, arguments: &str) -> Result<String> {
        Program::new(self.mesh, &format!("dev {arguments} --name {NAME}")).run()?.prints(&[])
    }
}
