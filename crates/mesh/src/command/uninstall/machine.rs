//! Removes the node's systemd units and explains how to remove the binary. Only a node in the default data directory
//! has units.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::report::UninstallReport;
use crate::systemd::{self, DATA_DIR, DATAPLANE_UNIT, NODE_UNIT, Unit};

/// The units. A manual installation copies them to `/etc/systemd/system`; packages install theirs elsewhere.
const UNITS: [Unit; 2] = [NODE_UNIT, DATAPLANE_UNIT];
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
        unit.run("disable")?;
        unit.run("stop")?;
        report.note(format!("stopped {unit}"));
    }
    Ok(())
}

/// Removes the units of a manual installation.
pub(super) fn remove_units(data_dir: &Path, report: &mut UninstallReport) -> Result<()> {
    let mut removed = false;
    for path in UNITS.map(|unit| Path::new(DIR).join(unit.to_string())) {
        if data_dir == Path::new(DATA_DIR) && path.is_file() {
            fs::remove_file(&path).with_context(|| path.display().to_string())?;
            report.removed("unit", path.display().to_string());
            removed = true;
        }
    }

    if removed && systemd::manages(data_dir) {
        Command::new("systemctl").arg("daemon-reload").status().context("cannot run systemctl")?;
    }
    Ok(())
}

/// Returns the units that are enabled or started.
pub(super) fn known_units(data_dir: &Path) -> Vec<Unit> {
    UNITS.into_iter().filter(|unit| systemd::manages(data_dir) && (unit.is_enabled() || unit.is_started())).collect()
}

/// Describes what is left to remove by hand, including this binary. Returns `None` during a package purge, which
/// removes the rest.
pub(super) fn leftovers_note() -> Option<String> {
    let program = std::env::current_exe().unwrap_or_default();
    if program.starts_with(PURGING) {
        return None;
    }

    let settings = if Path::new("/etc/mesh").exists() { "your settings in /etc/mesh, " } else { "" };
    let command = match (program == Path::new(PACKAGED), Path::new(DPKG).exists()) {
        (true, true) => "apt-get purge mesh".to_owned(),
        (true, false) => "rpm -e mesh".to_owned(),
        (false, _) => format!("rm {}", program.display()),
    };
    Some(format!("done; not removed: {settings}the mesh binary ({command})"))
}
