//! Starts both nodes in namespaces of their own, and waits until they have observed the cases.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, thread};

use anyhow::{Context, Result, anyhow, ensure};

use crate::cgroups::{hierarchies, remove_cgroup};
use crate::kubelet::case::Case;
use crate::kubelet::node::{self, Assignment};
use crate::kubelet::results::{Results, Side};
use crate::kubelet::{Options, SUITE};

/// Observes each case on each node that has not made this attempt yet.
pub(crate) fn observe(options: &Options, results: &Results, cases: &[&Case], attempt: usize) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "running pods needs root");

    thread::scope(|scope| {
        let nodes = Side::BOTH.map(|side| scope.spawn(move || observe_on(side, options, results, cases, attempt)));
        nodes.into_iter().try_for_each(|node| node.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}

fn observe_on(side: Side, options: &Options, results: &Results, cases: &[&Case], attempt: usize) -> Result<()> {
    let data = options.workspace.data(SUITE).canonicalize()?;
    let mut assignment =
        Assignment { side, data, results: results.clone(), parallel: options.parallel, cases: Vec::new() };
    for &case in cases {
        if results.observations(side, &case.name)?.len() > attempt {
            continue;
        }

        match &case.scenario {
            Some(scenario) => {
                with_cgroups(side, || scenario.run(&case.name, isolated_shell(&options.kubelet)?, &assignment))?;
            }
            None => assignment.cases.push(case.clone()),
        }
    }
    if assignment.cases.is_empty() {
        return Ok(());
    }

    with_cgroups(side, || run_node(&options.kubelet, &assignment))
}

/// Runs a node, and removes its cgroups afterwards.
fn with_cgroups(side: Side, node: impl FnOnce() -> Result<()>) -> Result<()> {
    // No namespace separates the cgroups of two runs.
    let lock = File::create(format!("/run/lock/mesh-compare-{}", side.name()))?;
    lock.try_lock().context("another comparison is running on this machine")?;

    let cgroups: Vec<PathBuf> = hierarchies().iter().map(|root| root.join(side.cgroups().0)).collect();
    if side == Side::Reference {
        cgroups.iter().try_for_each(fs::create_dir_all).context("cannot create the kubelet's cgroup")?;
    }

    let outcome = node();
    cgroups.iter().for_each(|cgroup| remove_cgroup(cgroup));
    outcome
}

/// Returns a command for `sh` as the first process of new namespaces.
fn isolated_shell(kubelet: &Path) -> Result<Command> {
    // The kernel shares CPU time equally between sessions. In one session, the node with fewer threads would starve.
    let mut command = Command::new("setsid");
    command.args(["--wait", "unshare"]);
    command.args(["--net", "--mount", "--uts", "--ipc", "--pid", "--mount-proc", "--kill-child", "sh"]);

    // Packages install kube-apiserver beside the kubelet.
    let kubelet = kubelet.canonicalize().with_context(|| format!("--kubelet {}", kubelet.display()))?;
    let path = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths(env::split_paths(&path).chain([kubelet.with_file_name("")]))?;

    // Proxy variables and Mesh's settings must not reach the nodes.
    command.env_clear().env("PATH", path).env("MESH_BIN", cluster::mesh()).env("KUBELET", kubelet);
    Ok(command)
}

fn run_node(kubelet: &Path, assignment: &Assignment) -> Result<()> {
    let side = assignment.side.name();
    let logs = assignment.results.node_dir(assignment.side);

    let mut command = isolated_shell(kubelet)?;
    command.arg(assignment.data.join("node.sh")).arg(side).arg(&logs).arg(env::current_exe()?).arg(node::ARGUMENT);

    // The node stops when this pipe closes, so it cannot outlive this process.
    let mut child = command.stdin(Stdio::piped()).spawn().context("cannot run setsid")?;
    let pipe = child.stdin.take().context("no pipe")?;
    let sent = compare::send(&pipe, assignment);

    ensure!(child.wait()?.success(), "the {side} node failed: see the logs in {}", logs.display());
    Ok(sent?)
}
