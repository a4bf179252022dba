//! Removes the node's systemd units and explains how to remove the binary. Only a node in the default data directory
//! has units.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::report::UninstallReport;

/// The data directory that the units use.
const DATA_DIR: &str = "/var/lib/mesh";

/// The units. A manual installation copies them to `/etc/systemd/system`; packages install theirs elsewhere.
const UNITS: [&str; 2] = ["mesh.service", "mesh-dataplane.service"];
const DIR: &str = "/etc/systemd/system";

/// The path of the binary when it was installed from a package.
const PACKAGED: &str = "/usr/bin/mesh";

/// Where a package keeps the binary while it is being purged. See `packaging/package/keeping.sh`.
const PURGING: &str = "/var/lib/mesh-nodes";

/// dpkg's file list for the package. It exists only if the Debian package is installed.
const DPKG: &str = "/var/lib/dpkg/info/mesh.list";

/// Stops and disables the units.
pub(super) fn stop_units(data_dir: &Path, report: &mut UninstallReport) -> Result<()> {
    for unit in known_units(data_dir) {
        let ended = Command::new("systemctl").args(["disable", "--quiet", "--now", unit]).status();
        ensure!(ended.context("cannot run systemctl")?.success(), "systemctl disable --now {unit} failed");
        report.note(format!("stopped {unit}"));
    }
    Ok(())
}

/// Removes the units of a manual installation.
pub(super) fn remove_units(data_dir: &Path, report: &mut UninstallReport) -> Result<()> {
    stop_units(data_dir, report)?;
    let mut removed = false;
    for path in UNITS.map(|unit| Path::new(DIR).join(unit)) {
        if data_dir == Path::new(DATA_DIR) && path.is_file() {
            fs::remove_file(&path).with_context(|| path.display().to_string())?;
            report.removed("unit", path.display().to_string());
            removed = true;
        }
    }
    if removed && has_systemd() {
        Command::new("systemctl").arg("daemon-reload").status().context("cannot run systemctl")?;
    }
    Ok(())
}

/// Returns the units that are enabled or active.
fn known_units(data_dir: &Path) -> Vec<&'static str> {
    let is = |unit: &str, verb: &str| {
        // systemctl prints an error for units that do not exist.
        let outcome = Command::new("systemctl").args([verb, "--quiet", unit]).stderr(Stdio::null()).status();
        outcome.is_ok_and(|status| status.success())
    };
    let ours = data_dir == Path::new(DATA_DIR) && has_systemd();
    UNITS.into_iter().filter(|unit| ours && (is(unit, "is-enabled") || is(unit, "is-active"))).collect()
}

fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Describes what is left to remove by hand, including this binary. Returns `None` during a package purge, which
/// removes the rest.
pub(super) fn leftovers_note() -> Option<String> {
    let program = std::env::current_exe().unwrap_or_default();
    if program.starts_with(PURGING) {
        return None;
    }
    let settings = match Path::new("/etc/mesh").exists() {
        true => "your settings in /etc/mesh, ",
        false => "",
    };
    let how = match (program == Path::new(PACKAGED), Path::new(DPKG).exists()) {
        (true, true) => "apt-get purge mesh".to_owned(),
        (true, false) => "rpm -e mesh".to_owned(),
        (false, _) => format!("rm {}", program.display()),
    };
    Some(format!("done; not removed: {settings}the mesh binary ({how})"))
}
