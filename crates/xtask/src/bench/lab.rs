//! What rows measure: [`Lab`]. Nodes are started when the first row needs them, and end with the bench.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use super::{
    Options,
    fleet::Fleet,
    node::{self, Node},
    row::Measured,
    said,
    sample::Sample,
    sandbox::Sandbox,
};

/// Number of the first node, which gives its ports: a demo may go on running.
const FIRST: u16 = 4;

/// The programs that are measured with, and where nodes keep their data.
#[derive(Debug)]
pub(crate) struct Programs {
    /// Under test.
    pub(crate) mesh: PathBuf,
    /// `examples/load`.
    pub(crate) load: PathBuf,
    /// The scheduler's own bench.
    pub(crate) scheduler: PathBuf,
    /// Many workers in one process, where a row needs them.
    pub(crate) swarm: Option<PathBuf>,
    /// Below it is all that nodes keep.
    pub(crate) folder: PathBuf,
}

/// Nodes and how long to load them.
#[derive(Debug)]
pub(crate) struct Lab {
    /// What it runs.
    pub(crate) programs: Programs,
    /// How long a rate is measured, in seconds.
    pub(crate) seconds: u32,
    /// How often what takes long is repeated.
    pub(crate) repeats: u16,
    /// Of the large cluster.
    pub(crate) workers: u32,
    pub(crate) deployments: u32,
    pub(crate) rolled: u32,
    /// The large cluster, once it runs.
    pub(crate) fleet: Option<Fleet>,
    node: Option<Node>,
    sandbox: Option<Sandbox>,
    /// What the ways between two nodes carry, once it was measured: in the order of `traffic::Way`.
    pub(crate) traffic: Option<[Measured; 4]>,
}

impl Lab {
    /// Removes what a former run left. No node runs yet.
    ///
    /// # Errors
    /// Where that does not go.
    pub(crate) fn open(programs: Programs, options: &Options) -> Result<Self> {
        let Options { seconds, repeats, workers, deployments, rolled, .. } = *options;
        let folder = &programs.folder;
        node::remove(folder)?;
        std::fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
        Ok(Self {
            programs,
            seconds,
            repeats,
            workers,
            deployments,
            rolled: rolled.map_or(deployments, |rolled| rolled.min(deployments)),
            fleet: None,
            node: None,
            sandbox: None,
            traffic: None,
        })
    }

    /// Ends what runs and removes what it kept.
    ///
    /// # Errors
    /// Where that does not go.
    pub(crate) fn close(self) -> Result<()> {
        drop(self.fleet);
        if let Some(sandbox) = self.sandbox {
            sandbox.down()?;
        }
        node::remove(&self.programs.folder)
    }

    /// A node of a row's own, which does not run yet. Number 0 is the one that requests go to.
    pub(crate) fn spare(&self, number: u16) -> Node {
        Node::new(&self.programs.mesh, &self.programs.folder, FIRST + number)
    }

    /// The node that requests go to.
    ///
    /// # Errors
    /// Where it does not start.
    pub(crate) fn node(&mut self) -> Result<&mut Node> {
        if self.node.is_none() {
            let mut node = self.spare(0);
            node.start(None)?;
            node.ready()?;
            self.node = Some(node);
        }
        self.node.as_mut().context("it was started")
    }

    /// Two nodes that run pods.
    ///
    /// # Errors
    /// Where they do not start: this needs root and containerd.
    pub(crate) fn sandbox(&mut self) -> Result<&Sandbox> {
        if self.sandbox.is_none() {
            self.sandbox = Some(Sandbox::up(&self.programs.mesh, &self.programs.folder, "bench", 2)?);
        }
        self.sandbox.as_ref().context("it was started")
    }

    /// Loads the node that requests go to.
    ///
    /// # Errors
    /// Where a request fails.
    pub(crate) fn load(&mut self, what: &str, count: u32) -> Result<Sample> {
        let node = self.node()?;
        let (server, kubeconfig, pid) = (node.server.clone(), node.ask(&["kubeconfig"])?, node.pid()?);
        self.load_at(what, count, &server, &kubeconfig, &[pid])
    }

    /// Loads another server; the processor time of these processes counts.
    ///
    /// # Errors
    /// Where a request fails.
    pub(crate) fn load_at(
        &self,
        what: &str,
        count: u32,
        server: &str,
        kubeconfig: &str,
        pids: &[u32],
    ) -> Result<Sample> {
        let path = self.kubeconfig(kubeconfig)?;
        let pids = pids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        let mut command = Command::new(&self.programs.load);
        command.args([what, &count.to_string(), server]).arg(path).args([pids, self.seconds.to_string()]);
        Ok(serde_json::from_str(&said(&mut command)?)?)
    }

    fn kubeconfig(&self, text: &str) -> Result<PathBuf> {
        let path: &Path = &self.programs.folder.join("kubeconfig");
        std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path.into())
    }
}
