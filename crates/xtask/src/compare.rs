//! `cargo xtask compare`: gives Mesh and an upstream program the same input, and prints every difference.
//!
//! This builds `mesh` and the tool that defines the options and does the work: `tests/compare-kubelet` for `--kubelet`,
//! and otherwise `tests/compare`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};

use crate::build::build;
use crate::host::packages::{self, PACKAGES};
use crate::workspace::{Features, Workspace};

/// Builds the comparison tool and replaces this process with it, so that its exit code is kept.
///
/// # Errors
/// Fails if the build fails or the tool cannot be started.
pub(crate) fn run(arguments: &[OsString]) -> Result<()> {
    let compares_kubelet = arguments.iter().any(|argument| argument.as_encoded_bytes().starts_with(b"--kubelet"));
    let tool = if compares_kubelet { "compare-kubelet" } else { "compare" };

    packages::install(PACKAGES)?;
    let workspace = Workspace::load(Features::Default)?;
    let built = build(&workspace.root, "fast", &["-p", "mesh", "-p", tool, "--bins"])?;
    let program = |name: &str| built.get(name).with_context(|| format!("cargo did not build {name}"));

    let mut command = Command::new(program(tool)?);
    command.args(arguments).env("MESH_BIN", program("mesh")?).env("COMPARE_WORKSPACE", &workspace.root);
    Err(command.exec().into())
}
