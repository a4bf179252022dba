//! `cargo xtask compare`: gives Mesh and an upstream program the same input, and prints every difference.
//!
//! This builds `mesh` and `tests/compare`, which defines the options and does the work.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};
use testkit::build::build;
use testkit::host::packages::{self, NGINX, PACKAGES};
use testkit::host::traefik;
use testkit::system;

use crate::test::TARGETS;
use crate::workspace;

/// Builds the comparison tool and replaces this process with it, so that its exit code is kept.
///
/// # Errors
/// Fails if the build fails or the tool cannot be started.
pub(crate) fn run(arguments: &[OsString]) -> Result<()> {
    let root = workspace::root()?;
    let mut traefik_dir = None;

    if arguments.iter().any(|argument| argument == "--ingress") {
        packages::install(&[NGINX])?;
        traefik_dir = traefik::dir(&root.join("target/tools"))?;
    }

    packages::install(PACKAGES)?;
    let built = build(&root, "fast", &TARGETS)?;
    let program = |name: &str| built.get(name).with_context(|| format!("cargo did not build {name}"));

    let mut command = Command::new(program("compare")?);
    command.args(arguments).env("MESH_BIN", program("mesh")?).env("COMPARE_WORKSPACE", &root);
    command.env("PATH", std::env::join_paths(traefik_dir.into_iter().chain(system::search_path()))?);
    Err(command.exec().into())
}
