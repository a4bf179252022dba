//! Freezes cgroups for a limited time.
//!
//! A helper process does the freezing. It thaws the cgroups when its input closes or its time is up, so they do not
//! stay frozen if Mesh dies or hangs.
//!
//! See <https://docs.kernel.org/admin-guide/cgroup-v1/freezer-subsystem.html> and `cgroup.freeze` in
//! <https://docs.kernel.org/admin-guide/cgroup-v2.html>.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use nix::sys::signal::SigSet;

use crate::linux::cgroup::Cgroups;

/// The subcommand of the helper. Its arguments are the limit in milliseconds and the cgroups' directories.
pub(crate) const SUBCOMMAND: &str = "freezer";

/// The interval between checks of whether all processes have stopped. Cgroup v1 has no notification for it.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The reason why the helper process fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelperError {
    #[error(transparent)]
    BlockSignals(nix::Error),
    #[error("the time limit is missing")]
    NoTimeLimit,
    #[error("pausing pods for a backup: {0}")]
    Freeze(io::Error),
}

/// Returns the directory that controls the freezing of a cgroup, or `None` if the cgroup does not exist.
///
/// # Errors
/// Fails if the host has no freezer.
pub fn directory(cgroup: &Path) -> io::Result<Option<PathBuf>> {
    let root = match Cgroups::detect() {
        Cgroups::Unified(root) => root,
        Cgroups::PerController(root) => root.join("freezer"),
    };
    if !root.join("cgroup.procs").exists() {
        return Err(io::Error::other("this host has no cgroup freezer"));
    }

    let dir = root.join(cgroup.strip_prefix("/").unwrap_or(cgroup));
    Ok(dir.exists().then_some(dir))
}

/// Cgroups that are frozen. Dropping it thaws them.
#[derive(Debug)]
pub struct Frozen {
    helper: Child,
    directories: Vec<PathBuf>,
}

impl Frozen {
    /// Freezes the cgroups with these directories for at most `limit`, and returns once all their processes have stopped.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::TimedOut`] if they do not stop in time.
    pub fn freeze(directories: &[PathBuf], limit: Duration) -> io::Result<Self> {
        let mut command = Command::new("/proc/self/exe");
        // In its own process group, the helper does not get the signals that a terminal sends to Mesh.
        command.arg0("mesh").arg(SUBCOMMAND).arg(limit.as_millis().to_string()).args(directories).process_group(0);
        let helper = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut frozen = Self { helper, directories: directories.to_vec() };

        // The helper prints one byte once all processes have stopped.
        match frozen.helper.stdout.as_mut().map(|output| output.read(&mut [0])).transpose()? {
            Some(1) => Ok(frozen),
            _ => Err(io::Error::new(io::ErrorKind::TimedOut, "the processes did not stop")),
        }
    }

    /// Thaws the cgroups.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::TimedOut`] if they had been thawed already.
    pub fn thaw(mut self) -> io::Result<()> {
        // Waiting closes the helper's input.
        if !self.helper.wait()?.success() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the processes resumed before the copy was complete"));
        }

        Ok(())
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // The helper may have been killed.
        if !self.helper.wait().is_ok_and(|status| status.success()) {
            thaw(&self.directories);
        }
    }
}

/// Thaws the cgroups with these directories. Those that no longer exist are skipped.
pub fn thaw(directories: &[PathBuf]) {
    for dir in directories {
        let _ = set(dir, false);
    }
}

/// Freezes or thaws a cgroup, through the control file of cgroup v2 or else that of v1.
fn set(dir: &Path, is_frozen: bool) -> io::Result<()> {
    let (file, value) = if dir.join("cgroup.freeze").exists() {
        ("cgroup.freeze", if is_frozen { "1" } else { "0" })
    } else {
        ("freezer.state", if is_frozen { "FROZEN" } else { "THAWED" })
    };

    fs::OpenOptions::new().write(true).open(dir.join(file))?.write_all(value.as_bytes())
}

fn is_frozen(dir: &Path) -> bool {
    let has_line = |file: &str, expected: &str| {
        fs::read_to_string(dir.join(file)).is_ok_and(|text| text.lines().any(|line| line == expected))
    };
    has_line("freezer.state", "FROZEN") || has_line("cgroup.events", "frozen 1")
}

/// Runs the helper. It succeeds only if the cgroups stayed frozen until its input closed.
pub(crate) fn run_helper(mut arguments: impl Iterator<Item = OsString>) -> Result<(), HelperError> {
    // A service manager signals every process of the service, and this one must still thaw.
    SigSet::all().thread_block().map_err(HelperError::BlockSignals)?;

    let millis = arguments.next().and_then(|text| text.to_str()?.parse().ok()).ok_or(HelperError::NoTimeLimit)?;
    let deadline = Instant::now() + Duration::from_millis(millis);
    let directories: Vec<PathBuf> = arguments.map(PathBuf::from).collect();

    let result = hold(&directories, deadline);
    thaw(&directories);
    result.map_err(HelperError::Freeze)
}

/// Freezes the cgroups, reports that on stdout, and waits until stdin closes.
fn hold(directories: &[PathBuf], deadline: Instant) -> io::Result<()> {
    let (closed, on_close) = std::sync::mpsc::channel();
    // A read from stdin has no timeout, so a thread waits for it.
    thread::Builder::new().spawn(move || closed.send(io::stdin().read(&mut [0]).is_ok()))?;

    while !directories.iter().all(|dir| is_frozen(dir)) {
        if Instant::now() >= deadline || on_close.try_recv().is_ok() {
            return Err(io::ErrorKind::TimedOut.into());
        }

        // On cgroup v1, a process that was forking can be missed until the state is written again.
        directories.iter().try_for_each(|dir| set(dir, true))?;
        thread::sleep(POLL_INTERVAL);
    }

    writeln!(io::stdout())?;
    on_close.recv_timeout(deadline.saturating_duration_since(Instant::now())).map_err(|_| io::ErrorKind::TimedOut)?;

    if !directories.iter().all(|dir| is_frozen(dir)) {
        return Err(io::Error::other("another process thawed them"));
    }

    Ok(())
}
