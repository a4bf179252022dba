//! Starts one cluster in namespaces of its own, and waits until it has been observed.

use std::env;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testkit::image::Image;

use super::plan::{IMAGE, NODES};
use super::{Options, SUITE};
use crate::cgroups::{hierarchies, remove_cgroup};

pub(super) fn observe(options: &Options, side: &str, logs: &Path, results: &Path) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "running a cluster needs root");
    fs::create_dir_all(logs).with_context(|| format!("cannot create {}", logs.display()))?;

    // No namespace separates the cgroups of two runs.
    let lock = File::create("/run/lock/mesh-compare-services")?;
    lock.try_lock().context("another comparison is running on this machine")?;

    let program = env::current_exe()?;
    let image = logs.join("image.tar");
    Image::program(IMAGE, &program.with_file_name("echo-server"))?.write(&image)?;

    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--mount-proc", "--kill-child", "sh"]);
    command.arg(options.workspace.data(SUITE).canonicalize()?.join("cluster.sh")).arg(side).arg(logs);
    command.arg(program).args(["--services", "--seed", &options.seed.to_string(), "--observe"]).arg(results);

    // Proxy variables and Mesh's settings must not reach the nodes.
    command.env_clear().env("PATH", env::var_os("PATH").unwrap_or_default());
    command.env("MESH_BIN", cluster::mesh()).env("IMAGE", image).env("COMPARE_WORKSPACE", &options.workspace.root);

    let prefix = if side == "mesh" { "mesh/" } else { "mesh-compare-" };
    let names = NODES.map(|node| format!("{prefix}{node}"));
    let cgroups: Vec<_> = hierarchies().iter().flat_map(|root| names.each_ref().map(|name| root.join(name))).collect();
    if side != "mesh" {
        cgroups.iter().try_for_each(fs::create_dir_all).context("cannot create the kubelets' cgroups")?;
    }

    let status = command.status().context("cannot run unshare");
    cgroups.iter().for_each(|cgroup| remove_cgroup(cgroup));

    ensure!(status?.success(), "the {side} cluster failed: see the logs in {}", logs.display());
    Ok(())
}
