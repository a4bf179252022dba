//! Builds the previous release from git, for the upgrade test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testkit::build::{self, cargo};
use testkit::system;

/// The latest release. Update both when the workspace's version changes.
const VERSION: &str = "0.4.0";
const COMMIT: &str = "6e17931c4c7f3b2985163d74eb49be9ccb46717f";

/// With these targets, the dependencies have the same features as in the tests, so most are already compiled.
const TARGETS: &[&str] = &["--workspace", "--bin", "mesh", "--example", "soak"];

/// Returns the previous release's `mesh`, which is cached under `target/releases`.
///
/// # Errors
/// Fails if the clone lacks the release's commit, or if the build fails.
pub(crate) fn binary(root: &Path) -> Result<PathBuf> {
    let dir = root.join("target/releases").join(COMMIT);
    let binary = dir.join("mesh");
    if binary.is_file() {
        return Ok(binary);
    }

    // Only their versions keep the crates of the two trees apart in the shared build directory.
    ensure!(VERSION != env!("CARGO_PKG_VERSION"), "the workspace still has the version of the previous release");

    println!("Building release {VERSION} into {}. This happens once.", dir.display());
    let source = dir.join("source");
    check_out(root, &source)?;

    // A separate target directory keeps the release from replacing the binary under test.
    let mut command = cargo(&["build", "--profile", "fast", "--target-dir", "target"]);
    command.args(TARGETS).current_dir(&source);
    command.env("CARGO_BUILD_BUILD_DIR", root.join("target")).env("CARGO_INCREMENTAL", "0");
    let built = build::run(&mut command)?.remove("mesh").context("cargo did not build mesh")?;

    fs::rename(built, &binary)?;
    fs::remove_dir_all(source)?;
    Ok(binary)
}

fn check_out(root: &Path, source: &Path) -> Result<()> {
    fs::create_dir_all(source).with_context(|| format!("cannot create {}", source.display()))?;

    let archive = source.join("source.tar");
    let mut git = Command::new("git");
    git.args(["archive", "--output"]).arg(&archive).arg(COMMIT).current_dir(root);
    system::output(&mut git)
        .with_context(|| format!("cannot read release {VERSION}; in a shallow clone, run `git fetch --unshallow`"))?;

    system::run(Command::new("tar").arg("-xf").arg(archive).current_dir(source))
}
