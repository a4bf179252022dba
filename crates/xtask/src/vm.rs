//! `cargo xtask vm-test`: tests the Debian package on a stock Debian 13 machine under QEMU's software emulation.
//!
//! The machine has what most users have and the other tests' host may lack: systemd, cgroup v2, AppArmor and loadable
//! modules. Most scenarios share one machine with one node. The machines' files are in `target/vm`.

mod arm64;
mod clusters;
mod containers;
mod desktop;
mod guest;
mod host_services;
mod hosts;
mod image;
mod installer;
mod iscsi;
mod lifecycle;
mod machines;
mod node;
mod selinux;
mod volumes;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use machines::Inputs;
use testkit::host::kubectl;
use testkit::host::packages::{self, RequiredTool};
use testkit::{build, system};

use crate::package;
use crate::workspace::Workspace;

/// Flags of `cargo xtask vm-test`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run only the scenarios whose name contains one of these strings
    filters: Vec<String>,
    /// Install this Debian package instead of building one
    #[arg(long, value_name = "DEB", conflicts_with = "binary")]
    package: Option<PathBuf>,
    /// Package this binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Create the node with this older package, and run the `upgrade` scenario before all others
    #[arg(long, value_name = "DEB")]
    upgrade_from: Option<PathBuf>,
    /// Use this binary of `tests/csi-driver` instead of building one
    #[arg(long, value_name = "FILE")]
    csi_driver: Option<PathBuf>,
    /// The arm64 build of `mesh`. Without it, the `arm64` scenario is left out
    #[arg(long, value_name = "FILE")]
    arm64_binary: Option<PathBuf>,
}

const TOOLS: &[RequiredTool] = &[
    RequiredTool { program: "qemu-system-x86_64", package: "qemu-system-x86", reason: "emulates the machine" },
    RequiredTool { program: "qemu-img", package: "qemu-utils", reason: "creates its disk" },
    RequiredTool { program: "debootstrap", package: "debootstrap", reason: "installs Debian" },
    RequiredTool { program: "mkfs.ext4", package: "e2fsprogs", reason: "creates its filesystem" },
    RequiredTool { program: "busybox", package: "busybox-static", reason: "is the content of a test image" },
    RequiredTool { program: "pebble", package: "pebble", reason: "is the ACME server for the installer's test" },
];

/// Runs the selected scenarios.
///
/// # Errors
/// Fails if the machine cannot be set up or a scenario fails.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut scenarios = select(&options.filters, options.upgrade_from.is_some())?;
    if options.arm64_binary.is_none() && scenarios.contains(&arm64::NAME) {
        ensure!(scenarios.len() > 1, "the arm64 scenario needs --arm64-binary");
        println!("left out: the arm64 scenario, which needs --arm64-binary");
        scenarios.retain(|name| *name != arm64::NAME);
    }

    ensure!(system::is_root(), "vm-test needs root to build the machine's image");
    ensure!(std::env::consts::ARCH == "x86_64", "vm-test needs an x86-64 host");

    let root = Workspace::load()?.root;
    let dir = root.join("target/vm");
    let _lock = lock(&dir)?;

    let kubectl = kubectl::dir(&root.join("target/tools"))?.unwrap_or_default().join("kubectl");
    let package = match &options.package {
        Some(package) => package.clone(),
        None => build_package(&root, options.binary.as_deref(), &dir.join("package"))?,
    };

    if scenarios != [arm64::NAME] {
        packages::install(TOOLS)?;
        image::ensure_built(&dir)?;
    }

    let csi_driver = match &options.csi_driver {
        None if scenarios.contains(&iscsi::NAME) => Some(build_csi_driver(&root)?),
        given => given.clone(),
    };

    let inputs = Inputs {
        root: &root,
        image_dir: &dir,
        kubectl: &kubectl,
        package: &package,
        older_package: options.upgrade_from.as_deref(),
        csi_driver: csi_driver.as_deref(),
    };
    let mut failed = machines::run(&scenarios, &inputs);

    if let Some(arm64_mesh) = &options.arm64_binary
        && scenarios.contains(&arm64::NAME)
    {
        println!("booting an arm64 machine");
        let native_mesh = package::unpack_binary(&package, &dir.join("unpacked"))?;
        let programs = arm64::Programs { native_mesh: &native_mesh, arm64_mesh, kubectl: &kubectl };

        let started = Instant::now();
        failed.extend(machines::report(arm64::NAME, started, arm64::run(&dir.join("arm64"), &programs)));
    }

    ensure!(failed.is_empty(), "{} of {} scenarios failed: {}", failed.len(), scenarios.len(), failed.join(", "));
    println!("{} scenarios passed", scenarios.len());
    Ok(())
}

/// Locks the directory until the result is dropped. A second run would overwrite the disks of running machines.
fn lock(dir: &Path) -> Result<File> {
    fs::create_dir_all(dir)?;

    let lock = File::open(dir)?;
    lock.try_lock().with_context(|| format!("cannot lock {}; is another vm-test running?", dir.display()))?;
    Ok(lock)
}

fn select(filters: &[String], must_upgrade: bool) -> Result<Vec<&'static str>> {
    let mut names = machines::scenario_names();
    names.push(arm64::NAME);

    for filter in filters {
        let is_known = names.iter().any(|name| name.contains(filter));
        ensure!(is_known, "no scenario matches {filter:?}; the scenarios are {}", names.join(", "));
    }

    let matches = |name: &str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter));
    Ok(names.into_iter().filter(|name| matches(name) || (must_upgrade && *name == "upgrade")).collect())
}

fn build_csi_driver(root: &Path) -> Result<PathBuf> {
    let name = iscsi::DRIVER_BINARY;
    build::build(root, "fast", &["-p", name])?.remove(name).context("cargo did not build the driver")
}

fn build_package(root: &Path, binary: Option<&Path>, output: &Path) -> Result<PathBuf> {
    if output.exists() {
        fs::remove_dir_all(output)?;
    }

    system::run(package::packager(root, binary, None)?.args(["--deb-only", "--output"]).arg(output))?;

    let mut files = fs::read_dir(output)?.flatten().map(|entry| entry.path());
    files.find(|path| path.extension().is_some_and(|extension| extension == "deb")).context("no package was built")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_select_scenarios_and_typos_fail() {
        let names = |filter: &str, must_upgrade| select(&[filter.to_owned()], must_upgrade).ok();
        assert_eq!(names("network", false), Some(vec!["networkd", "network-manager"]));
        assert_eq!(names("nfs", true), Some(vec!["upgrade", "nfs"]));
        assert_eq!(names("nsf", true), None);
    }
}
