//! A `mesh dev` cluster whose nodes run pods, each with its own containerd.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use testkit::image::Image;

use crate::clients::clients;
use crate::{Client, Kubectl, Program, mesh};

/// The test image, with a shell and the usual utilities.
pub const BUSYBOX: &str = "mesh.test/busybox:1";

/// How long a sandbox may take to start or stop on a busy machine.
const SANDBOX_LIMIT: Duration = Duration::from_secs(150);

/// The number of lines of each log that a failed test shows.
const SHOWN_LINES: usize = 60;

/// A cluster whose nodes run pods. It is removed on drop.
#[derive(Debug)]
pub struct Sandbox {
    /// The cluster's name. Its nodes are `node-1`, `node-2` and so on.
    pub name: String,
    nodes: usize,
    root: TempDir,
    /// The timeout of each `mesh dev` command.
    limit: Duration,
    is_kept: bool,
}

impl Sandbox {
    /// Returns a handle for the cluster with exactly this name. It neither starts nor removes any node.
    ///
    /// # Errors
    /// Fails if no temporary directory can be created.
    pub fn named(name: &str) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("mesh-").tempdir()?;
        Ok(Self { name: name.to_owned(), nodes: 0, root, limit: SANDBOX_LIMIT, is_kept: false })
    }

    /// Sets the timeout of each `mesh dev` command, for a cluster that is larger than a test's.
    #[must_use]
    pub fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// Leaves the nodes running when this handle is dropped.
    #[must_use]
    pub fn keep(mut self) -> Self {
        self.is_kept = true;
        self
    }

    /// Starts the nodes and imports [`BUSYBOX`] on each. The name must be unique to the test; leftovers of a killed run
    /// are removed first.
    ///
    /// # Errors
    /// Fails, with the end of its log, if a node does not become ready.
    pub fn start(name: &str, nodes: usize) -> Result<Self> {
        Self::start_with(mesh(), name, nodes)
    }

    /// Like [`Sandbox::start`], with IPv4 and IPv6.
    ///
    /// # Errors
    /// See [`Sandbox::start`].
    pub fn dual_stack(name: &str, nodes: usize) -> Result<Self> {
        Self::start_as(mesh(), name, &format!("--nodes {nodes} --dual-stack"))
    }

    /// Like [`Sandbox::start`], with disks that lose unsynced writes in a power cut.
    ///
    /// # Errors
    /// See [`Sandbox::start`].
    pub fn with_disks(name: &str, nodes: usize) -> Result<Self> {
        Self::start_as(mesh(), name, &format!("--nodes {nodes} --disks"))
    }

    /// Like [`Sandbox::start`], with the nodes at sites such as `public:1,home:2`.
    ///
    /// # Errors
    /// See [`Sandbox::start`].
    pub fn with_sites(name: &str, sites: &str) -> Result<Self> {
        Self::start_as(mesh(), name, &format!("--sites {sites}"))
    }

    /// Like [`Sandbox::start`], with another binary. Nodes that are started later run the binary under test.
    ///
    /// # Errors
    /// See [`Sandbox::start`].
    pub fn start_with(binary: &Path, name: &str, nodes: usize) -> Result<Self> {
        Self::start_as(binary, name, &format!("--nodes {nodes}"))
    }

    /// Like [`Sandbox::start_with`], with any flags of `mesh dev up`.
    ///
    /// # Errors
    /// See [`Sandbox::start`].
    pub fn start_as(binary: &Path, name: &str, flags: &str) -> Result<Self> {
        let mut sandbox = Self::named(&format!("t-{name}"))?;
        sandbox.dev("down")?;

        sandbox.up(binary, flags)?;
        sandbox.wait_until_schedulable()?;
        Ok(sandbox)
    }

    /// Runs `mesh dev up` with these flags, imports [`BUSYBOX`] on each node, and writes their kubeconfigs.
    ///
    /// # Errors
    /// See [`Sandbox::start`].
    pub fn up(&mut self, binary: &Path, flags: &str) -> Result<()> {
        self.dev_with(binary, &format!("up {flags}"))?;
        self.nodes = self.count_nodes()?;

        self.import("busybox", Image::busybox(BUSYBOX)?)?;
        for node in self.names() {
            self.write_kubeconfig(&node)?;
        }

        Ok(())
    }

    /// Waits until every Node exists and has lost its initial taint. Until then a DaemonSet skips the node and still
    /// reports a complete rollout.
    fn wait_until_schedulable(&self) -> Result<()> {
        let get = "get nodes --no-headers -o custom-columns=:.metadata.name,:.spec.taints[*].key";
        self.newest("node-1").until(get, SANDBOX_LIMIT, |output| {
            let nodes = output.prints(&["!not-ready"])?;
            ensure!(nodes.lines().count() == self.nodes, "the Nodes are {nodes:?}");
            Ok(())
        })
    }

    /// Returns the node names.
    pub fn names(&self) -> Vec<String> {
        (1..=self.nodes).map(|number| format!("node-{number}")).collect()
    }

    /// Runs `mesh dev <arguments>` and returns its output.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub fn dev(&self, arguments: &str) -> Result<String> {
        self.dev_with(mesh(), arguments)
    }

    /// Like [`Sandbox::dev`], with another binary. Nodes that the command starts run that binary.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub fn dev_with(&self, binary: &Path, arguments: &str) -> Result<String> {
        let program = Program::new(binary, &format!("dev {arguments} --name {}", self.name));
        program.limit(self.limit).run()?.prints(&[])
    }

    /// Returns a `mesh` command for a node.
    pub fn on(&self, node: &str, arguments: &str) -> Program {
        Program::new(mesh(), arguments).arg("--data-dir").arg(self.data_dir(node))
    }

    /// Imports an image on every node.
    ///
    /// # Errors
    /// Fails if the image cannot be written or imported.
    pub fn import(&self, name: &str, image: Image) -> Result<()> {
        self.import_on(&self.names(), name, image)
    }

    /// Imports an image on these nodes.
    ///
    /// # Errors
    /// See [`Sandbox::import`].
    pub fn import_on(&self, nodes: &[String], name: &str, image: Image) -> Result<()> {
        let path = self.root.path().join(format!("{name}.tar"));
        image.write(&path)?;
        for node in nodes {
            self.on(node, "image import").arg(&path).run()?.prints(&[])?;
        }
        Ok(())
    }

    /// Returns a node's network namespace.
    pub fn namespace(&self, node: &str) -> String {
        format!("mesh-{}-{node}", self.name)
    }

    /// Returns the path of a node's network namespace.
    pub fn namespace_path(&self, node: &str) -> PathBuf {
        Path::new("/run/netns").join(self.namespace(node))
    }

    /// Returns the directory with a node's logs and its data directory, `data`.
    pub fn node_dir(&self, node: &str) -> PathBuf {
        Path::new("/var/lib/mesh-dev").join(&self.name).join(node)
    }

    /// Returns a node's data directory.
    pub fn data_dir(&self, node: &str) -> PathBuf {
        self.node_dir(node).join("data")
    }

    /// Returns the directory with a node's `containerd.sock` and its state directory.
    pub fn run_dir(&self, node: &str) -> PathBuf {
        Path::new("/run/mesh-dev").join(&self.name).join(node)
    }

    /// Returns a node's state directory.
    pub fn state_dir(&self, node: &str) -> PathBuf {
        self.run_dir(node).join("mesh")
    }

    /// Returns a directory for the test's files.
    pub fn root(&self) -> &Path {
        self.root.path()
    }

    /// Returns a node's IP address.
    ///
    /// # Errors
    /// Fails if the node does not exist.
    pub fn address(&self, node: &str) -> Result<String> {
        Ok(self.node_status(node)?["address"].as_str().context("the node has an address")?.to_owned())
    }

    /// Returns the process ID of a node's `mesh`, `dataplane` or `containerd`.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn pid(&self, node: &str, part: &str) -> Result<u32> {
        let pid = self.node_status(node)?["pids"][part].as_u64();
        Ok(pid.with_context(|| format!("{part} of {node} is not running"))?.try_into()?)
    }

    /// Returns the number of nodes. Unlike [`Sandbox::names`], this includes those that were added after the start.
    ///
    /// # Errors
    /// Fails if `mesh dev status` fails.
    pub fn count_nodes(&self) -> Result<usize> {
        Ok(self.node_statuses()?.len())
    }

    fn node_status(&self, node: &str) -> Result<Value> {
        self.node_statuses()?.into_iter().find(|status| status["name"] == node).with_context(|| format!("no {node}"))
    }

    fn node_statuses(&self) -> Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&self.dev("status -o json")?)?;
        status["nodes"].as_array().cloned().context("no list of nodes")
    }

    /// Returns this kubectl version, connected to a node as the administrator.
    pub fn kubectl(&self, client: &Client, node: &str) -> Kubectl {
        Kubectl::new(client, self.root(), self.kubeconfig(node))
    }

    /// Returns the newest kubectl, connected to a node as the administrator.
    pub fn newest(&self, node: &str) -> Kubectl {
        self.kubectl(&clients()[clients().len() - 1], node)
    }

    /// Returns the path of the administrator's kubeconfig for a node.
    pub fn kubeconfig(&self, node: &str) -> PathBuf {
        self.root().join(format!("{node}.kubeconfig"))
    }

    fn write_kubeconfig(&self, node: &str) -> Result<()> {
        let text = self.dev(&format!("kubeconfig {node}"))?;
        Ok(std::fs::write(self.kubeconfig(node), text)?)
    }

    /// Prints the logs to stdout, so that the failure on stderr is shown last.
    fn show_logs(&self) {
        for node in self.names() {
            for part in ["mesh", "data/dataplane"] {
                let log = self.node_dir(&node).join(format!("{part}.log"));
                let Ok(text) = std::fs::read_to_string(&log) else { continue };
                let lines: Vec<&str> = text.lines().collect();
                let shown = &lines[lines.len().saturating_sub(SHOWN_LINES)..];
                println!("--- {part} of {node}, {} lines\n{}", lines.len(), shown.join("\n"));
            }
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
        }

        if self.is_kept {
            return;
        }

        if let Err(error) = self.dev("down") {
            eprintln!("{}: not removed: {error:#}", self.name);
        }
    }
}
