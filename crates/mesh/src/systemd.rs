//! Queries and controls the units in `packaging/`.

pub(crate) mod drop_in;

use std::fmt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Output};

use anyhow::{Context, Result, ensure};

/// The data directory that the units use.
pub(crate) const DATA_DIR: &str = "/var/lib/mesh";

pub(crate) const NODE_UNIT: Unit = Unit("mesh.service");
pub(crate) const DATAPLANE_UNIT: Unit = Unit("mesh-dataplane.service");
pub(crate) const UNITS: [Unit; 2] = [NODE_UNIT, DATAPLANE_UNIT];

/// Where a manual installation puts the units, and where drop-ins go. Packages install their units elsewhere.
pub(crate) const UNIT_DIR: &str = "/etc/systemd/system";

/// The unit's `RestartPreventExitStatus`, which is `EX_CONFIG` in sysexits.h.
const NO_RESTART: u8 = 78;

/// How many lines of the journal an error quotes. systemd adds several of its own after a failure.
const LOG_LINES: &str = "15";

/// An error that a restart of the node cannot fix.
#[derive(Debug)]
pub(crate) struct Permanent(pub(crate) anyhow::Error);

impl fmt::Display for Permanent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::telemetry::chain(&self.0))
    }
}

impl std::error::Error for Permanent {}

/// Returns the exit status for an error.
pub(crate) fn exit_code(error: &anyhow::Error) -> ExitCode {
    if error.is::<Permanent>() { NO_RESTART.into() } else { ExitCode::FAILURE }
}

/// Returns whether systemd is running, and the units would use this data directory.
pub(crate) fn manages(data_dir: &Path) -> bool {
    data_dir == Path::new(DATA_DIR) && Path::new("/run/systemd/system").is_dir()
}

/// Makes systemd read the units' files again.
pub(crate) fn reload() -> Result<()> {
    check(&["daemon-reload"]).map(drop)
}

/// Runs systemctl, and returns its standard output if it succeeds.
fn check(arguments: &[&str]) -> Result<String> {
    let output = systemctl(arguments)?;
    ensure!(
        output.status.success(),
        "`systemctl {}` failed ({}): {}",
        arguments.join(" "),
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn systemctl(arguments: &[&str]) -> Result<Output> {
    // A terminal sends Ctrl-C to the whole process group. A second one must not stop the undoing of a start.
    Command::new("systemctl").args(arguments).process_group(0).output().context("cannot run systemctl")
}

/// A systemd unit, which need not be installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unit(&'static str);

impl Unit {
    /// Runs `systemctl VERB` on the unit.
    pub(crate) fn run(self, verb: &str) -> Result<()> {
        check(&[verb, self.0]).map(drop)
    }

    /// Returns a line `NAME=VALUE` for each of these comma-separated properties.
    fn show(self, properties: &str) -> Result<String> {
        check(&["show", "--property", properties, self.0])
    }

    pub(crate) fn is_installed(self) -> bool {
        self.run("cat").is_ok()
    }

    pub(crate) fn is_enabled(self) -> bool {
        self.run("is-enabled").is_ok()
    }

    /// Returns whether the unit's process is running.
    pub(crate) fn is_active(self) -> bool {
        self.run("is-active").is_ok()
    }

    /// Returns whether the unit is active, or is waiting for its next restart.
    pub(crate) fn is_started(self) -> bool {
        systemctl(&["is-active", self.0])
            .is_ok_and(|output| matches!(output.stdout.trim_ascii(), b"active" | b"activating"))
    }

    /// Returns the end of the unit's log, or nothing if the journal is unavailable.
    pub(crate) fn recent_log(self) -> String {
        let output =
            Command::new("journalctl").args(["--unit", self.0, "--output", "cat", "--lines", LOG_LINES]).output();
        output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}
