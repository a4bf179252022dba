//! What the checker needs from its caller: access to the nodes, and settings.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{Error, Problem};

/// A cluster whose nodes run on this machine. Every method may block.
pub trait Cluster: Send + Sync {
    /// Returns a node's current paths. They change when a node's container restarts.
    fn machine(&self, node: &str) -> io::Result<Machine>;

    /// Returns the problems that `mesh status` lists on a node, or `None` if the node does not respond.
    fn problems(&self, node: &str) -> Option<Vec<Problem>>;

    /// Imports an image archive into a node.
    fn import_image(&self, node: &str, archive: &Path) -> io::Result<()>;
}

/// The host's paths to a node.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The node's network namespace.
    pub namespace: PathBuf,
    /// The node's data directory.
    pub data_dir: PathBuf,
}

/// A subnet in which a client outside the cluster can use a pool address and the API address.
#[derive(Clone, Debug)]
pub struct Lan {
    /// The client's network namespace.
    pub namespace: PathBuf,
    /// The nodes in the subnet.
    pub nodes: Vec<String>,
}

/// The settings of a [`crate::Checker`].
pub struct Settings {
    /// Access to the nodes.
    pub cluster: Arc<dyn Cluster>,
    /// The nodes' names.
    pub nodes: Vec<String>,
    /// The address at which this process reaches one of the nodes while no fault is active.
    pub api_address: IpAddr,
    /// The `mesh` binary that the test pods run. The nodes may run another release.
    pub binary: PathBuf,
    /// Whether the nodes are at several sites, where failures take longer to detect.
    pub has_sites: bool,
    /// Where to check a pool address and the API address.
    pub lan: Option<Lan>,
    /// An uncached name outside the cluster, and its address.
    pub upstream_name: Option<(String, Ipv4Addr)>,
    /// The PriorityClass of the test pods.
    pub priority_class: Option<&'static str>,
    /// A file that gets a line whenever a client's result, or a node's problems or fitness change.
    pub timeline: Option<PathBuf>,
    /// Ends every wait except those of the cleanup.
    pub interrupted: Arc<AtomicBool>,
}

impl Settings {
    pub(crate) fn check_interrupt(&self) -> Result<(), Error> {
        if self.interrupted.load(Ordering::Relaxed) { Err(Error::Interrupted) } else { Ok(()) }
    }

    /// Runs a `mesh` command on a node, and returns its output.
    pub(crate) fn mesh_on(&self, node: &str, arguments: &[&str]) -> Result<String, Error> {
        let data_dir = self.cluster.machine(node)?.data_dir;
        let output = Command::new(&self.binary).args(arguments).arg("--data-dir").arg(data_dir).output()?;

        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            return Err(Error::Command { command: arguments.join(" "), message });
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs a `mesh` command on the first node where it succeeds, because some commands need a voter.
    pub(crate) fn mesh(&self, arguments: &[&str]) -> Result<String, Error> {
        let mut result = Err(io::Error::other("the cluster has no nodes").into());
        for node in &self.nodes {
            result = result.or_else(|_| self.mesh_on(node, arguments));
        }
        result
    }
}
