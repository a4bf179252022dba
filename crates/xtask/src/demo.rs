//! `cargo xtask demo`: builds and runs the demo in `tests/cluster/examples/demo`. Only the demo itself runs as root.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use testkit::host::packages::{self, PACKAGES};
use testkit::{build, system};

use crate::workspace;

/// The targets to build. Selecting the whole workspace and an example gives the dependencies the features that they
/// have in `cargo xtask test`, so the two commands share one build.
const TARGETS: &[&str] = &["--workspace", "--bin", "mesh", "--bin", "hello", "--example", "demo"];

/// Runs the demo, or removes a previous one.
///
/// # Errors
/// Fails if the build or a step of the demo fails.
pub(crate) fn run(down: bool) -> Result<()> {
    ensure!(cfg!(target_os = "linux"), "nodes run only on Linux; docs/install/containers.md runs them in Docker");
    ensure!(system::can_become_root(), "nodes need network namespaces: run this as root, or install sudo");

    // Cleaning up must work even if the tree no longer compiles.
    let root = workspace::root()?;
    let last_built = root.join("target/fast/mesh");
    if down && last_built.is_file() {
        return remove(&last_built);
    }

    packages::install(PACKAGES)?;

    println!("Building Mesh. The first build takes up to 20 minutes on two cores.");
    let built = build::build(&root, "fast", TARGETS)?;
    let program = |name: &str| built.get(name).with_context(|| format!("cargo did not build {name}"));

    if down {
        return remove(program("mesh")?);
    }

    let status = system::as_root(program("demo")?).arg(program("mesh")?).arg(program("hello")?).status()?;
    ensure!(status.success(), "the demo failed; `cargo xtask demo --down` removes its nodes");
    Ok(())
}

fn remove(mesh: &Path) -> Result<()> {
    system::run(system::as_root(mesh).args(["dev", "down", "--name", "demo"]))
}
