//! `cargo xtask release`: runs the release checks, and writes the files of a release to `target/dist`.
//!
//! It publishes nothing. That directory appears only after every step has succeeded.

mod artifacts;
mod text;

use std::env;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testkit::build::cargo;
use testkit::system;
use text::Stage;

use crate::package::unpack_binary;
use crate::{package, prerequisites, workspace};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Flags of `cargo xtask release`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Skip the tests, and allow uncommitted changes and an unfinished changelog. The notes then say so
    #[arg(long)]
    draft: bool,
    /// The HTTPS URL under which the files will be served. Without it, install.sh needs --from
    #[arg(long)]
    url: Option<String>,
    /// Fail unless this Git tag is `v` and the workspace's version
    #[arg(long)]
    tag: Option<String>,
    /// Package this `mesh` binary instead of building one
    #[arg(long, conflicts_with = "packages")]
    binary: Option<PathBuf>,
    /// Use the output of `cargo xtask package` in these directories, one for each architecture. A directory can also
    /// hold `kubectl-mesh-VERSION-PLATFORM` for another system, with its SHA256SUMS
    #[arg(long, value_name = "DIR", num_args = 1..)]
    packages: Vec<PathBuf>,
}

/// Makes the release.
///
/// # Errors
/// Fails if the checkout is not ready for a release, or if a build or a check fails.
pub(crate) fn run(options: &Options) -> Result<()> {
    let root = workspace::root()?;
    let stage = if options.draft { Stage::Draft } else { Stage::Final };

    // Report these mistakes before the checks, which take hours.
    if let Some(tag) = &options.tag {
        ensure!(*tag == format!("v{VERSION}"), "the tag is {tag}, but the version in Cargo.toml needs v{VERSION}");
    }
    let notes = text::notes(&fs::read_to_string(root.join("CHANGELOG.md"))?, VERSION, stage)?;
    let installer = text::installer(options.url.as_deref())?;
    if stage == Stage::Final {
        ensure_checks_can_run(&root)?;
    }

    let output = root.join("target/dist");
    let staging = root.join("target/dist.partial");
    for dir in [&output, &staging].into_iter().filter(|dir| dir.exists()) {
        fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    fs::create_dir_all(&staging)?;

    if options.packages.is_empty() {
        package::write_all(&root, options.binary.as_deref(), None, &staging)?;
    }
    for dir in &options.packages {
        artifacts::collect(dir, VERSION, &staging).with_context(|| format!("cannot use {}", dir.display()))?;
    }
    artifacts::check_glibc(&staging)?;

    if stage == Stage::Final {
        run_checks(&root, &staging)?;
    }

    let clients = text::client_list(&artifacts::clients(&staging)?);
    fs::write(staging.join("NOTES.md"), notes + &clients)?;
    fs::write(staging.join("install.sh"), installer)?;
    fs::set_permissions(staging.join("install.sh"), fs::Permissions::from_mode(0o755))?;
    artifacts::write_checksums(&staging)?;

    fs::rename(&staging, &output)?;
    println!("Wrote Mesh {VERSION} to {}. Nothing was published.", output.display());
    Ok(())
}

fn ensure_checks_can_run(root: &Path) -> Result<()> {
    ensure!(system::is_root(), "the release checks need root: {}", prerequisites::ROOT_ADVICE);
    ensure!(env::consts::ARCH == "x86_64", "the release checks need an x86-64 host; --draft skips them");

    let changes = system::output(Command::new("git").args(["status", "--porcelain"]).current_dir(root))?;
    ensure!(changes.is_empty(), "commit these changes, or pass --draft:\n{changes}");
    Ok(())
}

fn run_checks(root: &Path, packages: &Path) -> Result<()> {
    let package = packages.join(format!("mesh_{VERSION}_amd64.deb"));
    ensure!(package.is_file(), "the release checks need the x86-64 packages; add their directory to --packages");

    // Without this database, `verify` leaves out the advisories.
    system::run(&mut cargo(&["deny", "fetch", "db"]))?;

    system::run(&mut strict_xtask(&["verify", "--all"]))?;

    // Some tests install the binary in Debian 12, where one that was built with a newer glibc does not start.
    let binary = unpack_binary(&package, &root.join("target/unpacked-amd64"))?;
    // This includes `upgrade-test`.
    system::run(strict_xtask(&["test", "--all", "--binary"]).arg(binary))?;

    let mut vm_test = strict_xtask(&["vm-test"]);
    let arm64_package = packages.join(format!("mesh_{VERSION}_arm64.deb"));
    if arm64_package.is_file() {
        vm_test.arg("--arm64-binary").arg(unpack_binary(&arm64_package, &root.join("target/unpacked-arm64"))?);
    }
    system::run(vm_test.arg("--package").arg(package))
}

/// Returns an xtask command that fails if a prerequisite is missing, instead of skipping a check.
fn strict_xtask(arguments: &[&str]) -> Command {
    let mut command = cargo(&["xtask"]);
    command.args(arguments).env("CI", "true");
    command
}
