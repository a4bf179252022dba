//! A `mesh dev` cluster whose nodes can run pods.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::host::kubectl;
use testkit::host::packages::{self, PACKAGES};
use testkit::image::Image;
use testkit::system;

use crate::lab::Programs;
use crate::node::{QUORUM_LIMIT, eventually};
use crate::output_of;

/// The image that pods run.
pub(crate) const IMAGE: &str = "mesh.test/busybox:1";

/// The persistent and runtime directories of `mesh dev`.
const DEV_DIR: &str = "/var/lib/mesh-dev";
const RUN: &str = "/run/mesh-dev";

/// The size of a node's loop device, whose image is sparse.
const DISK_SIZE: &str = "32G";

/// A cluster with the nodes `node-1`, `node-2` and so on.
#[derive(Debug)]
pub(crate) struct Sandbox {
    mesh: PathBuf,
    name: &'static str,
    dir: PathBuf,
    /// The image as an archive.
    pub(crate) archive: PathBuf,
}

impl Sandbox {
    /// Starts the nodes and imports the image.
    ///
    /// # Errors
    /// Fails without root privileges or if a node does not start.
    pub(crate) fn up(mesh: &Path, dir: &Path, name: &'static str, nodes: usize) -> Result<Self> {
        Self::up_with(mesh, dir, name, &["--nodes", &nodes.to_string()])
    }

    /// Like [`Sandbox::up`], with these flags of `mesh dev up`.
    pub(crate) fn up_with(mesh: &Path, dir: &Path, name: &'static str, flags: &[&str]) -> Result<Self> {
        Self::up_on_disks(mesh, dir, name, flags, 0)
    }

    /// Like [`Sandbox::up_with`], but the first `disks` nodes each have a loop device. Unlike `mesh dev up --disks`, this
    /// works with release 0.2.0.
    pub(crate) fn up_on_disks(
        mesh: &Path,
        dir: &Path,
        name: &'static str,
        flags: &[&str],
        disks: usize,
    ) -> Result<Self> {
        ensure!(system::is_root(), "nodes with pods need network namespaces and containerd: run this as root");
        packages::install(PACKAGES)?;
        let sandbox = Self { mesh: mesh.into(), name, dir: dir.into(), archive: dir.join("busybox.tar") };
        sandbox.down()?;

        for node in 1..=disks {
            sandbox.mount_disk(node)?;
        }

        sandbox.dev(&[&["up"], flags].concat()).or_else(|error| sandbox.down().and(Err(error)))?;
        Image::busybox(IMAGE)?.write(&sandbox.archive)?;
        for node in 1..=sandbox.nodes()? {
            sandbox.on(node, &["image", "import", &sandbox.archive.to_string_lossy()])?;
        }
        Ok(sandbox)
    }

    /// Mounts a new file system on a node's directory. `mesh dev down` removes both.
    fn mount_disk(&self, node: usize) -> Result<()> {
        let mount_point = Path::new(DEV_DIR).join(self.name).join(format!("node-{node}"));
        let image = mount_point.with_extension("image");
        std::fs::create_dir_all(&mount_point)?;

        // `mesh dev down` of 0.2.0 leaves this marker, and the node would take the empty disk for a lost one.
        let marker = format!("/var/lib/mesh-nodes/var-lib-mesh-dev-{}-node-{node}-data.node", self.name);
        if Path::new(&marker).exists() {
            std::fs::remove_file(marker)?;
        }

        // Without `noinit_itable`, the kernel fills the inode tables in the background, which would count as writes.
        output_of(Command::new("mkfs.ext4").args(["-q", "-E", "lazy_journal_init"]).arg(&image).arg(DISK_SIZE))?;
        output_of(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(image).arg(mount_point)).map(drop)
    }

    /// Runs a `mesh` command on a node.
    pub(crate) fn on(&self, node: usize, arguments: &[&str]) -> Result<String> {
        output_of(Command::new(&self.mesh).args(arguments).arg("--data-dir").arg(self.data_dir(node)))
    }

    /// Returns a node's data directory.
    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        Path::new(DEV_DIR).join(self.name).join(format!("node-{node}")).join("data")
    }

    /// Returns a node's state directory.
    pub(crate) fn state_dir(&self, node: usize) -> PathBuf {
        Path::new(RUN).join(self.name).join(format!("node-{node}")).join("mesh")
    }

    /// Stops the nodes and removes all their data.
    ///
    /// # Errors
    /// Fails if `mesh dev down` fails.
    pub(crate) fn down(&self) -> Result<()> {
        self.dev(&["down"]).map(drop)
    }

    /// Runs a `mesh dev` command on this cluster.
    pub(crate) fn dev(&self, arguments: &[&str]) -> Result<String> {
        output_of(Command::new(&self.mesh).arg("dev").args(arguments).args(["--name", self.name]))
    }

    /// Runs a `mesh chaos` command on this cluster.
    pub(crate) fn chaos(&self, arguments: &[&str]) -> Result<String> {
        output_of(Command::new(&self.mesh).arg("chaos").args(arguments).args(["--name", self.name]))
    }

    /// Returns the administrator's kubeconfig for the first node.
    ///
    /// # Errors
    /// Fails if there is none.
    pub(crate) fn kubeconfig(&self) -> Result<String> {
        self.dev(&["kubeconfig", "node-1"])
    }

    /// Runs kubectl as the administrator and returns its output.
    pub(crate) fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.kubectl_on(1, arguments)
    }

    /// Like [`Sandbox::kubectl`], through this node's API.
    pub(crate) fn kubectl_on(&self, node: usize, arguments: &[&str]) -> Result<String> {
        output_of(self.kubectl_command(node)?.args(arguments))
    }

    /// Returns a kubectl command for this node's API.
    pub(crate) fn kubectl_command(&self, node: usize) -> Result<Command> {
        let config = self.dir.join(format!("{}.kubeconfig", self.name));
        std::fs::write(&config, self.dev(&["kubeconfig", &format!("node-{node}")])?)?;

        let mut command = Command::new(kubectl_program(&self.dir)?);
        command.arg("--kubeconfig").arg(config);
        Ok(command)
    }

    /// Creates objects.
    pub(crate) fn apply(&self, objects: &str) -> Result<()> {
        let file = self.dir.join("objects.yaml");
        std::fs::write(&file, objects)?;
        self.kubectl(&["apply", "-f", &file.to_string_lossy()]).map(drop)
    }

    /// Creates objects, and waits until all Deployments are available.
    pub(crate) fn deploy(&self, objects: &str) -> Result<()> {
        self.apply(objects)?;
        self.kubectl(&["wait", "-A", "--for=condition=Available", "deployment", "--all", "--timeout=300s"]).map(drop)
    }

    /// Returns the URL of the first node's API server.
    ///
    /// # Errors
    /// Fails if the node's address is unknown.
    pub(crate) fn server(&self) -> Result<String> {
        Ok(format!("https://{}:6443", self.address(1)?))
    }

    /// Returns a node's address. Nodes are numbered from 1.
    ///
    /// # Errors
    /// Fails if there is no such node.
    pub(crate) fn address(&self, node: usize) -> Result<String> {
        let status = self.status()?;
        let address = status["nodes"][node - 1]["address"].as_str();
        Ok(address.with_context(|| format!("node-{node} has no address"))?.to_owned())
    }

    /// Returns the process ID of a node's `mesh`, `dataplane` or `containerd`.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub(crate) fn pid(&self, node: usize, part: &str) -> Result<u32> {
        let status = self.status()?;
        let pid = status["nodes"][node - 1]["pids"][part].as_u64();
        Ok(pid.with_context(|| format!("{part} of node-{node} is not running"))?.try_into()?)
    }

    /// Returns the number of nodes.
    pub(crate) fn nodes(&self) -> Result<usize> {
        Ok(self.status()?["nodes"].as_array().context("no list of nodes")?.len())
    }

    fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.dev(&["status", "-o", "json"])?)?)
    }

    /// containerd's socket on the first node.
    pub(crate) fn socket(&self) -> PathBuf {
        Path::new(RUN).join(self.name).join("node-1/containerd.sock")
    }

    /// Returns the path of a node's network namespace.
    pub(crate) fn namespace(&self, node: usize) -> PathBuf {
        Path::new("/run/netns").join(format!("mesh-{}-node-{node}", self.name))
    }

    /// Returns the network namespace of the only pod on a node. Waits for deleted pods to disappear.
    ///
    /// # Errors
    /// Fails if the node does not have exactly one pod in time.
    pub(crate) fn pod_namespace(&self, node: usize) -> Result<PathBuf> {
        let dir = self.state_dir(node).join("netns");
        eventually(QUORUM_LIMIT, || {
            let entries = std::fs::read_dir(&dir).with_context(|| dir.display().to_string())?;
            let mut found: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
            ensure!(found.len() == 1, "{} pods instead of one on node-{node}", found.len());
            found.pop().context("no pod was found")
        })
    }
}

/// A cluster that is removed when it is dropped.
#[derive(Debug)]
pub(crate) struct TemporarySandbox(Sandbox);

impl TemporarySandbox {
    /// See [`Sandbox::up_with`].
    pub(crate) fn up(programs: &Programs, name: &'static str, flags: &[&str]) -> Result<Self> {
        Sandbox::up_with(&programs.mesh, &programs.dir, name, flags).map(Self)
    }
}

impl Deref for TemporarySandbox {
    type Target = Sandbox;

    fn deref(&self) -> &Sandbox {
        &self.0
    }
}

impl Drop for TemporarySandbox {
    fn drop(&mut self) {
        if let Err(error) = self.down() {
            eprintln!("warning: {error:#}");
        }
    }
}

/// Returns the machine's kubectl, or one that is installed beside the benchmarks' directory.
pub(crate) fn kubectl_program(dir: &Path) -> Result<PathBuf> {
    let tools = kubectl::dir(&dir.with_file_name("tools"))?;
    Ok(tools.map_or_else(|| "kubectl".into(), |tools| tools.join("kubectl")))
}
