//! `cargo xtask compare`: sends the same requests to Mesh and to a kube-apiserver, and prints every difference.
//!
//! This builds `mesh` and `tests/compare`, which defines the options and does the work.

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
    packages::install(PACKAGES)?;
    let workspace = Workspace::load(Features::Default)?;
    let built = build(&workspace.root, "fast", &["-p", "mesh", "-p", "compare", "--bins"])?;
    let program = |name: &str| built.get(name).with_context(|| format!("cargo did not build {name}"));
    Err(Command::new(program("compare")?).args(arguments).env("MESH_BIN", program("mesh")?).exec().into())
}
