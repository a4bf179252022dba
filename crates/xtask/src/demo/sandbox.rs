//! Controls the demo's `mesh dev` cluster.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The sandbox's name.
pub(super) const NAME: &str = "demo";

/// Three is the smallest cluster that tolerates the loss of any node.
const NODES: &str = "3";

/// The kubectl flag for the request timeout.
const REQUEST_TIMEOUT: &str = "--request-timeout=10s";

/// kubectl commands that may take longer than the request timeout.
const WAITERS: [&str; 3] = ["rollout", "wait", "exec"];

/// A three-node `mesh dev` cluster.
#[derive(Debug)]
pub(super) struct Sandbox {
    /// The `mesh` binary.
    pub(super) mesh: PathBuf,
    /// The kubectl binary.
    pub(super) kubectl: PathBuf,
    /// Overrides the kubeconfig's server.
    server: RefCell<Option<String>>,
}

impl Sandbox {
    /// Creates a handle, whether or not the nodes are running.
    pub(super) fn new(mesh: PathBuf, kubectl: PathBuf) -> Self {
        Self { mesh, kubectl, server: RefCell::default() }
    }

    /// Starts all nodes. `mesh` prints its own progress.
    pub(super) fn up(&self) -> Result<String> {
        crate::system::run(Command::new(&self.mesh).args(["dev", "up", "--nodes", NODES, "--name", NAME]))?;
        Ok(String::new())
    }

    /// Stops the nodes and removes all their data.
    pub(super) fn down(&self) -> Result<String> {
        let output = self.dev(&["down"])?;
        Ok(output.trim().trim_start_matches("demo: ").to_owned())
    }

    /// Kills a node as if it lost power.
    pub(super) fn kill(&self, node: &str) -> Result<String> {
        let output = self.dev(&["kill", node])?;
        Ok(output.trim().split_once(": ").map_or_else(String::new, |(_, rest)| rest.to_owned()))
    }

    /// Starts a node again and waits until it is ready.
    pub(super) fn start(&self, node: &str) -> Result<String> {
        self.dev(&["start", node]).map(|_| String::new())
    }

    fn dev(&self, arguments: &[&str]) -> Result<String> {
        output_of(Command::new(&self.mesh).arg("dev").args(arguments).args(["--name", NAME]))
    }

    /// Runs `mesh <arguments>` against a node and returns its output.
    pub(super) fn on(&self, node: &str, arguments: &[&str]) -> Result<String> {
        output_of(Command::new(&self.mesh).args(arguments).arg("--data-dir").arg(self.data_dir(node)))
    }

    fn sandbox_dir(&self) -> &'static Path {
        Path::new("/var/lib/mesh-dev/demo")
    }

    fn data_dir(&self, node: &str) -> PathBuf {
        self.sandbox_dir().join(node).join("data")
    }

    /// Returns the kubeconfig's path.
    pub(super) fn kubeconfig(&self) -> PathBuf {
        self.sandbox_dir().join("kubeconfig")
    }

    fn status(&self) -> Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&self.dev(&["status", "-o", "json"])?)?;
        Ok(status["nodes"].as_array().cloned().unwrap_or_default())
    }

    /// The nodes' names.
    pub(super) fn names(&self) -> Result<Vec<String>> {
        Ok(self.status()?.iter().filter_map(|node| node["name"].as_str().map(Into::into)).collect())
    }

    /// The nodes' addresses.
    pub(super) fn addresses(&self) -> Result<Vec<String>> {
        Ok(self.status()?.iter().filter_map(|node| node["address"].as_str().map(Into::into)).collect())
    }

    /// Returns the leader's name.
    pub(super) fn leader(&self) -> Result<String> {
        let status: Value = serde_json::from_str(&self.on("node-1", &["status", "-o", "json"])?)?;
        status["leader"].as_str().map(Into::into).context("there is no leader")
    }

    /// Returns the two nodes other than `node`.
    pub(super) fn others(&self, node: &str) -> Result<(String, String)> {
        let mut others = self.names()?.into_iter().filter(|name| name != node);
        others.next().zip(others.next()).context("expected three nodes")
    }

    /// Directs kubectl to this node.
    pub(super) fn talk_to(&self, node: &str) -> Result<()> {
        let nodes = self.status()?;
        let found = nodes.iter().find(|status| status["name"] == node).context("no such node")?;
        let address = found["address"].as_str().context("the node has no address")?;
        self.server.replace(Some(format!("https://{address}:6443")));
        Ok(())
    }

    /// Runs kubectl and returns its output.
    pub(super) fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.kubectl);
        command
            .arg("--kubeconfig")
            .arg(self.kubeconfig())
            .arg("--cache-dir")
            .arg(self.sandbox_dir().join("kubectl-cache"));
        if let Some(server) = &*self.server.borrow() {
            command.args(["--server", server]);
        }
        if !arguments.iter().any(|word| WAITERS.contains(word)) {
            command.arg(REQUEST_TIMEOUT);
        }
        output_of(command.args(arguments))
    }
}

/// Runs a command and returns its standard output.
fn output_of(command: &mut Command) -> Result<String> {
    let args_text = command.get_args().map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ");
    let output = command.output().with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{} {args_text}: {}", command.get_program().display(), errors.trim());
    Ok(String::from_utf8(output.stdout)?)
}
