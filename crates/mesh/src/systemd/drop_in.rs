//! Corrects installed units with a drop-in, because `mesh upgrade` and manual installations replace only the binary.
//!
//! Up to release 0.4.0, the units had `StateDirectory=` and `RuntimeDirectory=`. If such a directory has another owner
//! or group than the service, systemd changes the owner of every file below it, including those of volumes. These
//! directives also made the directories writable under `ProtectSystem=strict`, which an operator may have added.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use tracing::warn;

use super::{DATA_DIR, DATAPLANE_UNIT, NODE_UNIT, UNIT_DIR, UNITS, Unit, manages, reload};
use crate::telemetry::chain;

/// The command with which `mesh.service` runs [`update`] outside of any sandbox that it has.
const SUBCOMMAND: &str = "update-units";

/// systemd applies drop-ins in the order of their names, so the operator's come later.
const FILE: &str = "10-mesh-directories.conf";

/// The effective settings of a unit that decide whether it needs the drop-in.
#[derive(Debug, Default)]
struct Settings {
    /// Whether systemd changes owners below Mesh's directories.
    changes_owners: bool,
    is_strict: bool,
    can_write_data: bool,
}

impl Settings {
    const PROPERTIES: &str = "StateDirectory,RuntimeDirectory,ProtectSystem,ReadWritePaths";

    /// Parses the output of `systemctl show`. A unit that is not installed has the default values.
    fn parse(properties: &str) -> Self {
        let mut settings = Self::default();
        for (name, value) in properties.lines().filter_map(|line| line.split_once('=')) {
            let mut words = value.split_whitespace();
            match name {
                "StateDirectory" | "RuntimeDirectory" => settings.changes_owners |= words.any(|word| word == "mesh"),
                "ProtectSystem" => settings.is_strict = value == "strict",
                "ReadWritePaths" => {
                    settings.can_write_data = words.any(|path| path.trim_start_matches('-') == DATA_DIR)
                }
                _ => {}
            }
        }
        settings
    }
}

/// Returns the drop-in that a unit needs, if any.
fn plan(unit: Unit, settings: &Settings) -> Option<String> {
    let is_locked_out = settings.is_strict && !settings.can_write_data;
    if !settings.changes_owners && !is_locked_out {
        return None;
    }

    let mut text = format!(
        "# Written by Mesh. With StateDirectory or RuntimeDirectory, systemd can give every file in every volume to root.\n\
         [Unit]\nRequiresMountsFor={DATA_DIR}\n\n\
         [Service]\nStateDirectory=\nRuntimeDirectory=\n"
    );

    // ReadWritePaths creates a mount namespace, which a node that runs pods must not have.
    if settings.is_strict {
        // With a read-only /var/lib, the node keeps its marker in mesh-nodes.
        let other = if unit == NODE_UNIT { "/var/lib/mesh-nodes" } else { "/run/mesh" };
        text += &format!("ExecStartPre=+install -d -m 0700 -o root {DATA_DIR} {other}\n");
        text += &format!("ReadWritePaths=-{DATA_DIR} -{other}\n");
    }

    // The same releases denied the data plane the sockets for ARP.
    if unit == DATAPLANE_UNIT {
        text += "RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK AF_PACKET\n";
    }
    Some(text)
}

/// Returns the path of a unit's drop-in.
pub(crate) fn path(unit: Unit) -> PathBuf {
    Path::new(UNIT_DIR).join(format!("{unit}.d")).join(FILE)
}

/// Writes the drop-ins that the installed units need. They apply from each unit's next start.
pub(crate) fn update() -> Result<()> {
    UNITS.into_iter().try_for_each(update_unit)
}

/// Like [`update`], if this process is `mesh.service`, whose unit may be too old to do that itself.
pub(crate) fn update_if_service() {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let is_service = cgroups.lines().any(|line| line.ends_with(&format!("/{NODE_UNIT}")));

    // A container may share the host's cgroup names, but has no systemd.
    if is_service
        && manages(Path::new(DATA_DIR))
        && let Err(error) = update()
    {
        warn!(error = chain(&error), "cannot correct the systemd units; install those of this release");
    }
}

fn update_unit(unit: Unit) -> Result<()> {
    let current_plan = || unit.show(Settings::PROPERTIES).map(|properties| plan(unit, &Settings::parse(&properties)));
    let Some(text) = current_plan()? else { return Ok(()) };

    let path = path(unit);
    write(&path, &text).with_context(|| format!("cannot write {}", path.display()))?;
    reload()?;

    ensure!(
        current_plan()?.is_none(),
        "another drop-in overrides {}: remove StateDirectory= and RuntimeDirectory= from it (see `systemctl cat {unit}`)",
        path.display()
    );
    Ok(())
}

fn write(path: &Path, text: &str) -> std::io::Result<()> {
    // The modes are set explicitly, because the unit's umask would hide the file from `systemctl cat`.
    if let Some(dir) = path.parent().filter(|dir| !dir.exists()) {
        fs::create_dir(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }

    host_fs::atomic::write(path, text.as_bytes(), 0o644)?;
    fs::set_permissions(path, Permissions::from_mode(0o644))
}

/// Runs [`update`], if the unit has started this process for that.
pub(crate) fn update_main() -> Option<ExitCode> {
    if std::env::args_os().nth(1)? != SUBCOMMAND {
        return None;
    }

    let result = update().inspect_err(|error| eprintln!("error: {error:#}"));
    Some(if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_units_and_locked_out_ones_get_a_drop_in() {
        // The unit's properties, and whether its drop-in has ReadWritePaths.
        for (properties, expected) in [
            ("StateDirectory=\nProtectSystem=no\nReadWritePaths=", None),
            ("StateDirectory=mesh-nodes\nProtectSystem=full", None),
            ("ProtectSystem=strict\nReadWritePaths=/raft -/var/lib/mesh", None),
            ("StateDirectory=mesh mesh-nodes\nRuntimeDirectory=\nProtectSystem=no", Some(false)),
            ("StateDirectory=mesh mesh-nodes\nProtectSystem=strict", Some(true)),
            ("ProtectSystem=strict\nReadWritePaths=/raft", Some(true)),
        ] {
            let text = plan(NODE_UNIT, &Settings::parse(properties));
            assert_eq!(text.map(|text| text.contains("ReadWritePaths=")), expected, "{properties}");
        }
    }

    #[test]
    fn shipped_units_need_no_drop_in_and_have_no_directive_that_changes_owners() {
        let packaging = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging");

        for unit in UNITS {
            let text = fs::read_to_string(packaging.join(unit.to_string())).unwrap();
            assert_eq!(plan(unit, &Settings::parse(&text)), None, "{unit}");

            for kind in ["State", "Runtime", "Cache", "Logs"] {
                assert!(!text.contains(&format!("\n{kind}Directory=")), "{unit} has {kind}Directory");
            }
        }
    }
}
