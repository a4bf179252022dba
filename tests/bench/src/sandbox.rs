//! Starts clusters whose nodes can run pods, and runs commands on them that take longer than a test's.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{BUSYBOX, Program, Sandbox, eventually, mesh};
use testkit::host::kubectl;
use testkit::system;

use crate::node::QUORUM_LIMIT;
use crate::{output_of, workspace_root};

/// The timeout of a command. Some back up or move gigabytes, and others start more than a dozen nodes.
const COMMAND_LIMIT: Duration = Duration::from_secs(3600);

/// The size of a node's loop device, whose image is sparse.
const DISK_SIZE: &str = "32G";

/// Starts a cluster with these flags of `mesh dev up`.
///
/// # Errors
/// Fails without root privileges or if a node does not start.
pub(crate) fn start(name: &str, flags: &str) -> Result<Sandbox> {
    start_on_disks(name, flags, 0)
}

/// Like [`start`], but the first `disks` nodes each have a loop device. Unlike `mesh dev up --disks`, this works with
/// release 0.2.0.
pub(crate) fn start_on_disks(name: &str, flags: &str, disks: usize) -> Result<Sandbox> {
    start_with(mesh(), name, flags, disks)
}

/// Like [`start_on_disks`], but runs `mesh dev up` through another program.
pub(crate) fn start_with(program: &Path, name: &str, flags: &str, disks: usize) -> Result<Sandbox> {
    ensure!(system::is_root(), "nodes with pods need network namespaces and containerd: run this as root");
    // The harness looks for kubectl where this installs it.
    provide_kubectl()?;

    let mut sandbox = Sandbox::named(name)?.limit(COMMAND_LIMIT);
    sandbox.dev("down")?;
    for number in 1..=disks {
        mount_disk(&sandbox, &node_name(number))?;
    }

    sandbox.up(program, flags)?;
    Ok(sandbox)
}

/// Mounts a new file system on a node's directory. `mesh dev down` removes both.
fn mount_disk(sandbox: &Sandbox, node: &str) -> Result<()> {
    let mount_point = sandbox.node_dir(node);
    let image = mount_point.with_extension("image");
    std::fs::create_dir_all(&mount_point)?;

    // `mesh dev down` of 0.2.0 leaves this marker, and the node would take the empty disk for a lost one.
    let marker = format!("/var/lib/mesh-nodes/var-lib-mesh-dev-{}-{node}-data.node", sandbox.name);
    if Path::new(&marker).exists() {
        std::fs::remove_file(marker)?;
    }

    // Without `noinit_itable`, the kernel fills the inode tables in the background, which would count as writes.
    output_of(Command::new("mkfs.ext4").args(["-q", "-E", "lazy_journal_init"]).arg(&image).arg(DISK_SIZE))?;
    output_of(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(image).arg(mount_point)).map(drop)
}

/// Returns the machine's kubectl, or installs one under `target/tools`.
pub(crate) fn provide_kubectl() -> Result<PathBuf> {
    let dir = kubectl::dir(&workspace_root().join("target/tools"))?;
    Ok(dir.map_or_else(|| "kubectl".into(), |dir| dir.join("kubectl")))
}

/// Returns a node's name. Nodes are numbered from 1.
pub(crate) fn node_name(number: usize) -> String {
    format!("node-{number}")
}

/// The commands that benchmarks run on a [`Sandbox`]. Each fails unless its program succeeds.
pub(crate) trait SandboxExt {
    /// Runs a `mesh` command on a node and returns its output.
    fn run_mesh(&self, node: &str, arguments: &str) -> Result<String>;

    /// Runs kubectl as the administrator, through this node's API, and returns its output.
    fn run_kubectl_on(&self, node: &str, arguments: &[&str]) -> Result<String>;

    /// Like [`SandboxExt::run_kubectl_on`], through the first node.
    fn run_kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.run_kubectl_on("node-1", arguments)
    }

    /// Creates objects.
    fn apply(&self, objects: &str) -> Result<()>;

    /// Creates objects, and waits until all Deployments are available.
    fn deploy(&self, objects: &str) -> Result<()> {
        self.apply(objects)?;
        self.run_kubectl(&["wait", "-A", "--for=condition=Available", "deployment", "--all", "--timeout=300s"])?;
        Ok(())
    }

    /// Starts pods that sleep, all on the first node.
    fn deploy_sleepers(&self, pods: u32) -> Result<()> {
        self.deploy(&include_str!("sleepers.yaml").replace("PODS", &pods.to_string()).replace("IMAGE", BUSYBOX))
    }

    /// Returns the network namespace of the only pod on a node. Waits for deleted pods to disappear.
    fn pod_namespace(&self, node: &str) -> Result<PathBuf>;
}

impl SandboxExt for Sandbox {
    fn run_mesh(&self, node: &str, arguments: &str) -> Result<String> {
        run(self.on(node, arguments))
    }

    fn run_kubectl_on(&self, node: &str, arguments: &[&str]) -> Result<String> {
        run(arguments.iter().fold(self.newest(node).program(""), Program::arg))
    }

    fn apply(&self, objects: &str) -> Result<()> {
        run(self.newest("node-1").program("apply -f -").input(objects)).map(drop)
    }

    fn pod_namespace(&self, node: &str) -> Result<PathBuf> {
        let dir = self.state_dir(node).join("netns");

        eventually("a single pod", QUORUM_LIMIT, || {
            let entries = std::fs::read_dir(&dir).with_context(|| dir.display().to_string())?;
            let mut found: Vec<PathBuf> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
            ensure!(found.len() == 1, "{} pods instead of one on {node}", found.len());
            found.pop().context("no pod was found")
        })
    }
}

fn run(program: Program) -> Result<String> {
    program.limit(COMMAND_LIMIT).run()?.prints(&[])
}
