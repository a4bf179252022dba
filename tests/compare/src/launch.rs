//! Moves a suite onto a node in namespaces of its own.

use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::files::Workspace;

/// Replaces this process with the suite's `node.sh`, which runs it again. Succeeds only in that second run.
pub(crate) fn isolate(workspace: &Workspace, suite: &str, logs: &Path) -> Result<()> {
    if env::var_os("COMPARE_ISOLATED").is_some() && parent_id() == 1 {
        return Ok(());
    }

    ensure!(nix::unistd::geteuid().is_root(), "running a node needs root");
    fs::create_dir_all(logs).with_context(|| format!("cannot create {}", logs.display()))?;

    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--mount-proc", "--kill-child", "sh"]);
    command.arg(workspace.data(suite).join("node.sh")).arg(logs);
    command.arg(env::current_exe()?).args(env::args_os().skip(1));

    // Proxy variables, a kubeconfig and Mesh's settings must not reach the node.
    command.env_clear().env("PATH", env::var_os("PATH").unwrap_or_default());
    command.env("MESH_BIN", cluster::mesh()).env("COMPARE_WORKSPACE", &workspace.root);

    Err(command.exec()).context("cannot run unshare")
}
