//! Joins an emulated arm64 machine with 16 KiB pages, like a Raspberry Pi 5, to a node that runs natively.
//!
//! The scenario is a shell script, because all of its commands must run in one network namespace without a route out.

use std::fs;
use std::path::{Path, absolute};
use std::process::Command;

use anyhow::{Context, Result};
use testkit::host::packages::{self, RequiredTool};
use testkit::system;

use super::image;

pub(super) const NAME: &str = "arm64";

const TOOLS: &[RequiredTool] = &[
    RequiredTool { program: "qemu-system-aarch64", package: "qemu-system-arm", reason: "emulates the arm64 machine" },
    RequiredTool { program: "depmod", package: "kmod", reason: "indexes its kernel modules" },
    RequiredTool { program: "xz", package: "xz-utils", reason: "unpacks its kernel modules" },
    RequiredTool { program: "cpio", package: "cpio", reason: "packs its initramfs" },
    RequiredTool { program: "mkfs.ext4", package: "e2fsprogs", reason: "creates its filesystem" },
];

const FILES: [(&str, &str); 3] = [
    ("scenario.sh", include_str!("arm64/scenario.sh")),
    ("init.sh", include_str!("arm64/init.sh")),
    ("workloads.yaml", include_str!("arm64/workloads.yaml")),
];

/// The programs that the scenario runs.
pub(super) struct Programs<'a> {
    pub(super) native_mesh: &'a Path,
    pub(super) arm64_mesh: &'a Path,
    pub(super) kubectl: &'a Path,
}

/// Runs the scenario, with the machine's files in `dir`.
pub(super) fn run(dir: &Path, programs: &Programs<'_>) -> Result<()> {
    packages::install(&[packages::PACKAGES, TOOLS].concat())?;
    image::run_stages(dir, &[("unpack", include_str!("arm64/unpack.sh"))])?;
    for (name, content) in FILES {
        fs::write(dir.join(name), content)?;
    }

    let mut command = Command::new("unshare");
    command.args(["--net", "bash", "-euo", "pipefail", "scenario.sh"]).current_dir(dir);
    command.arg(absolute(programs.native_mesh)?).arg(absolute(programs.arm64_mesh)?).arg(programs.kubectl);
    system::run(&mut command).with_context(|| format!("see {}", dir.join("console.log").display()))
}
