//! Removes the node's systemd units and explains how to remove the binary. Only a node in the default data directory
//! has units.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::report::UninstallReport;
use crate::systemd::{self, DATA_DIR, UNIT_DIR, UNITS, Unit, drop_in};

/// Where a package keeps the binary while it is being purged. See `packaging/package/keeping.sh`.
const PURGING: &str = "/var/lib/mesh-nodes";

/// Where the packages and the tarball put the binary.
const INSTALLED: &str = "/usr/bin/mesh";

/// Stops and disables the units.
pub(super) fn stop_units(data_dir: &Path, report: &mut UninstallReport) -> Result<()> {
    for unit in known_units(data_dir) {
        unit.run("disable")?;
        unit.run("stop")?;
        report.note(format!("stopped {unit}"));
    }
    Ok(())
}

/// Removes the units of a manual installation, and Mesh's own drop-ins.
pub(super) fn remove_units(data_dir: &Path, report: &mut UninstallReport) -> Result<()> {
    if data_dir != Path::new(DATA_DIR) {
        return Ok(());
    }

    // The unit goes first, so that an old one is never left without its drop-in.
    let paths = UNITS.into_iter().flat_map(|unit| [Path::new(UNIT_DIR).join(unit.to_string()), drop_in::path(unit)]);
    let paths: Vec<_> = paths.filter(|path| path.is_file()).collect();
    for path in &paths {
        fs::remove_file(path).with_context(|| path.display().to_string())?;
        report.removed("unit", path.display().to_string());
    }

    for unit in UNITS {
        // This fails if the operator has drop-ins too.
        let _ = drop_in::path(unit).parent().map(fs::remove_dir);
    }

    if !paths.is_empty() && systemd::manages(data_dir) {
        systemd::reload()?;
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
    let command = removal_command(&program, |command| {
        command.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
    });
    Some(format!("done; not removed: {settings}the mesh binary ({command})"))
}

/// Returns how to remove a binary. `succeeds` runs a package manager's query for the package that owns it.
fn removal_command(program: &Path, succeeds: impl Fn(&mut Command) -> bool) -> String {
    if succeeds(Command::new("dpkg-query").arg("--search").arg(program)) {
        "apt-get purge mesh".to_owned()
    } else if succeeds(Command::new("rpm").args(["--query", "--file"]).arg(program)) {
        "rpm -e mesh".to_owned()
    } else if program == Path::new(INSTALLED) {
        format!("rm {INSTALLED}; for the tarball's other files, see docs/install/uninstall.md")
    } else {
        format!("rm {}", program.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advises_only_the_package_manager_that_owns_the_binary() {
        for (owner, expected) in [("dpkg-query", "apt-get purge"), ("rpm", "rpm -e"), ("", "rm /usr/bin/mesh")] {
            let advice = removal_command(Path::new(INSTALLED), |command| command.get_program() == owner);
            assert!(advice.starts_with(expected), "{owner}: {advice}");
        }
    }
}
