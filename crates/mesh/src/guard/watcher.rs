//! The steps that the guard and the control process share, to watch each other.

use std::io::{ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use progress::{HeartbeatFile, Process};
use tracing::warn;

use super::activity;
use super::verdict::History;

/// Finds and kills hung processes.
pub(super) struct Watcher<'a> {
    file: &'a HeartbeatFile,
    chaos_hooks: Option<PathBuf>,
    history: History,
}

impl<'a> Watcher<'a> {
    pub(super) fn new(file: &'a HeartbeatFile, chaos_hooks: Option<PathBuf>) -> Self {
        Self { file, chaos_hooks, history: History::default() }
    }

    /// Runs one round. Rounds must be at least [`progress::PERIOD`] apart.
    pub(super) fn find_hung(&mut self, is_watched: impl Fn(&Process) -> bool) -> Vec<Process> {
        if self.chaos_hooks.as_deref().is_some_and(node_base::chaos::is_paused) {
            self.history = History::default();
            return Vec::new();
        }

        let mut heartbeats = self.file.read();
        heartbeats.retain(|process, _| is_watched(process));
        self.history.update(&heartbeats, |process| activity::observe(process.pid))
    }

    pub(super) fn is_running(&self, process: Process) -> bool {
        self.file.read().contains_key(&process)
    }

    /// Kills a process, unless it has exited since the round began. Returns whether it was killed.
    pub(super) fn kill(&self, process: Process) -> bool {
        if !self.is_running(process) {
            return false;
        }

        warn!(process = ?process.role, pid = process.pid, "killing a process that hangs");
        let killed = kill(Pid::from_raw(process.pid), Signal::SIGKILL);
        killed.inspect_err(|error| warn!(%error, pid = process.pid, "failed to kill a process")).is_ok()
    }
}

/// Waits for `duration`. Returns `false` as soon as the other end of the link is closed.
pub(super) fn stays_open(mut link: &UnixStream, duration: Duration) -> bool {
    // `read_exact` starts again after the interruption that follows a SIGCONT.
    let read = link.set_read_timeout(Some(duration)).and_then(|()| link.read_exact(&mut [0]));
    read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}
