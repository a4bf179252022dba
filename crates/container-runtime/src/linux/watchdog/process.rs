//! The watchdog's helper process.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use super::{Groups, cgroups, has_deadline, now, read, try_lock};
use crate::helper::close_inherited;

/// The helper's subcommand. Its argument is the watchdog's directory, and its input is the lock on that directory.
pub(crate) const SUBCOMMAND: &str = "watchdog";

/// The longest that a process outlives its deadline. Polling also covers a machine that resumes from suspend, and
/// containers that start late.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Enforces the deadlines until none is left.
pub(crate) fn run(dir: &Path) -> io::Result<()> {
    // No signal except SIGKILL may end this process while pods depend on it. SIGTERM is read from a descriptor.
    SigSet::all().thread_block()?;
    close_inherited()?;
    progress::start_in_helper(progress::Role::Watchdog);

    let termination = SignalFd::with_flags(&SigSet::from(Signal::SIGTERM), SfdFlags::SFD_NONBLOCK)?;
    let lock = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut groups = read(dir)?.groups;

    // If Mesh has died in the meantime, the deadlines matter all the more.
    let _ = writeln!(io::stdout());

    let mut watched = progress::WatchedThread::new("watchdog");
    let mut is_terminating = false;
    loop {
        let _busy = watched.busy();
        for group in groups.values().filter(|group| group.deadline.is_some_and(|deadline| deadline <= now())) {
            group.pods.values().for_each(|cgroup| cgroups::kill(cgroup));
        }

        // SIGTERM must not leave a pod unguarded, but ignoring it would delay the machine's shutdown.
        is_terminating |= matches!(termination.read_signal(), Ok(Some(_)));
        if is_terminating && !guards_processes(&groups) {
            return Ok(());
        }

        thread::sleep(POLL_INTERVAL);
        reload(dir, &mut groups);

        if !has_deadline(&groups) {
            // Mesh may just have written a deadline and found the lock taken, so read again after releasing it.
            lock.unlock()?;
            reload(dir, &mut groups);
            if !has_deadline(&groups) || !try_lock(&lock)? {
                return Ok(());
            }
        }
    }
}

fn reload(dir: &Path, groups: &mut Groups) {
    match read(dir) {
        Ok(contents) => *groups = contents.groups,
        Err(error) if error.kind() == io::ErrorKind::NotFound => groups.clear(),
        // The last deadlines stay in force.
        Err(_) => {}
    }
}

/// Returns whether any pod with a deadline still has a process.
fn guards_processes(groups: &Groups) -> bool {
    let guarded = groups.values().filter(|group| group.deadline.is_some());
    guarded.flat_map(|group| group.pods.values()).any(|cgroup| cgroups::has_processes(cgroup))
}
