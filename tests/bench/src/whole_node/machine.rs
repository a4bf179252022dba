//! Runs a one-node cluster in namespaces of its own, with the script of `cargo xtask compare --kubelet`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use cluster::{BUSYBOX, eventually};
use serde_json::json;
use testkit::image::Image;
use testkit::system;

use crate::lab::Programs;
use crate::node::QUORUM_LIMIT;
use crate::output_of;
use crate::sandbox;
use crate::workspace_root;

/// The directory with the script and its configuration files.
const DATA: &str = "tests/compare/data";

/// The sandbox image in `containerd-reference.toml`.
const PAUSE: &str = "127.0.0.1:5000/pause:1";

/// The program that runs a node's pods, with its canonical path.
#[derive(Debug)]
pub(super) enum Agent {
    Mesh(PathBuf),
    Kubelet(PathBuf),
}

impl Agent {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Mesh(_) => "mesh",
            Self::Kubelet(_) => "kubelet",
        }
    }

    pub(super) fn binary(&self) -> &Path {
        match self {
            Self::Mesh(path) | Self::Kubelet(path) => path,
        }
    }
}

/// A node that runs until dropped.
pub(super) struct Machine {
    pub(super) agent: Agent,
    /// `unshare`, the ancestor of all the node's processes.
    pub(super) process: Child,
    kubectl: PathBuf,
    cgroups: Vec<PathBuf>,
    _lock: File,
}

impl Machine {
    /// Starts the node, imports the images, and waits until the node is ready.
    pub(super) fn start(programs: &Programs, agent: Agent) -> Result<Self> {
        ensure!(system::is_root(), "a node with pods needs namespaces and containerd: run this as root");
        let (side, cgroup) = match agent {
            Agent::Mesh(_) => ("mesh", "mesh/compare"),
            Agent::Kubelet(_) => ("reference", "mesh-compare"),
        };

        // No namespace separates the cgroups of two runs.
        let lock = File::create(format!("/run/lock/mesh-compare-{side}"))?;
        lock.try_lock().context("a comparison with the kubelet is running on this machine")?;
        let cgroups: Vec<PathBuf> = hierarchies().iter().map(|root| root.join(cgroup)).collect();

        let dir = programs.dir.join(side);
        write_files(&dir)?;
        let mesh = programs.mesh.canonicalize()?;
        let kubectl = sandbox::provide_kubectl()?;

        let mut command = Command::new("setsid");
        command.args(["unshare", "--net", "--mount", "--uts", "--ipc", "--pid", "--mount-proc", "--kill-child", "sh"]);
        command.arg(dir.join("kubelet/node.sh")).arg(side).arg(&dir).args(["sh", "-c", "echo started; exec cat"]);
        command.env_clear().env("PATH", std::env::join_paths(system::search_path())?).env("MESH_BIN", &mesh);
        if let Agent::Kubelet(kubelet) = &agent {
            command.env("KUBELET", kubelet);
            cgroups.iter().try_for_each(fs::create_dir_all).context("cannot create the kubelet's cgroup")?;
        }

        // The node stops when its standard input closes, so it cannot outlive this process.
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot run setsid")?;
        let mut machine = Self { agent, process, kubectl, cgroups, _lock: lock };

        machine.prepare(&mesh, &dir).with_context(|| {
            let log = fs::read_to_string(dir.join("kubelet.log")).or_else(|_| fs::read_to_string(dir.join("mesh.log")));
            format!("the {side} node did not start ({})", log.unwrap_or_default().lines().last().unwrap_or("no log"))
        })?;
        Ok(machine)
    }

    fn prepare(&mut self, mesh: &Path, dir: &Path) -> Result<()> {
        let stdout = self.process.stdout.take().context("stdout is not piped")?;
        BufReader::new(stdout).lines().next().context("node.sh failed")??;
        eventually("the Node exists", QUORUM_LIMIT, || self.kubectl("wait node/compare --for=create --timeout=60s"))?;
        self.kubectl("wait node/compare --for=condition=Ready --timeout=120s")?;

        for archive in ["busybox.tar", "pause.tar"] {
            let mut import = self.inside();
            match self.agent {
                Agent::Mesh(_) => import.arg(mesh).args(["image", "import"]),
                Agent::Kubelet(_) => import.args(["ctr", "-n", "k8s.io", "images", "import"]),
            };
            output_of(import.arg(dir.join(archive)))?;
        }

        eventually("the Node is schedulable", QUORUM_LIMIT, || {
            let taints = self.kubectl("get node/compare -o=jsonpath={.spec.taints[*].key}")?;
            ensure!(taints.is_empty(), "the node has the taints {taints}");
            Ok(())
        })
    }

    /// Runs kubectl with these space-separated arguments.
    pub(super) fn kubectl(&self, arguments: &str) -> Result<String> {
        let options = ["--kubeconfig=/run/kubeconfig", "--cache-dir=/run/kubectl"];
        output_of(self.inside().arg(&self.kubectl).args(options).args(arguments.split(' ')))
    }

    fn inside(&self) -> Command {
        let pid = self.process.id();
        let mut command = Command::new("nsenter");
        command.args([
            "--net",
            "--mount",
            &format!("--target={pid}"),
            &format!("--pid=/proc/{pid}/ns/pid_for_children"),
        ]);

        // Proxy variables and the settings of the machine's own node must not apply.
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // This closes standard input first.
        let _ = self.process.wait();
        self.cgroups.iter().for_each(|cgroup| remove_cgroup(cgroup));
    }
}

fn write_files(dir: &Path) -> Result<()> {
    output_of(Command::new("cp").arg("-rT").arg(workspace_root().join(DATA)).arg(dir))?;
    // The comparison shortens the kubelet's periods, which would inflate its idle CPU time.
    fs::write(dir.join("kubelet/kubelet.yaml"), include_str!("kubelet.yaml"))?;

    Image::busybox(BUSYBOX)?.write(&dir.join("busybox.tar"))?;
    Ok(Image::busybox(PAUSE)?.set("Cmd", json!(["sleep", "86400"])).write(&dir.join("pause.tar"))?)
}

/// Returns the one hierarchy of cgroup v2, or the hierarchy of each v1 controller.
fn hierarchies() -> Vec<PathBuf> {
    let root = Path::new("/sys/fs/cgroup");
    if root.join("cgroup.controllers").exists() { vec![root.to_owned()] } else { subdirectories(root) }
}

fn remove_cgroup(cgroup: &Path) {
    subdirectories(cgroup).iter().for_each(|child| remove_cgroup(child));
    // A node does not use every hierarchy.
    let _ = fs::remove_dir(cgroup);
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}
