//! Finds and kills the processes in a set of network namespaces by scanning `/proc`.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{PidfdFlags, pidfd_open, pidfd_send_signal};

/// How long killed processes may take to exit. The kernel first releases their memory and mounts.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A process found in `/proc`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    /// The process ID.
    pub(crate) pid: i32,
    /// The command line.
    pub(crate) args: Vec<String>,
}

/// Identifies a namespace by the device and inode of its file.
pub(crate) type NamespaceId = (u64, u64);

/// Returns the namespace that a file such as `/run/netns/NAME` or `/proc/PID/ns/net` refers to.
pub(crate) fn namespace(path: &Path) -> Option<NamespaceId> {
    fs::metadata(path).ok().map(|file| (file.dev(), file.ino()))
}

/// Returns all processes in these network namespaces.
pub(crate) fn within(namespaces: &BTreeSet<NamespaceId>) -> Result<Vec<Process>> {
    let mut processes = Vec::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };

        let is_inside = namespace(&entry.path().join("ns/net")).is_some_and(|id| namespaces.contains(&id));
        if is_inside && i64::from(pid) != i64::from(std::process::id()) {
            let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let args = line.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned());
            processes.push(Process { pid, args: args.filter(|word| !word.is_empty()).collect() });
        }
    }
    Ok(processes)
}

/// Sends a signal to each process, ignoring those that have already exited.
pub(crate) fn signal(processes: &[Process], signal: Signal) {
    for process in processes {
        let _ = kill(Pid::from_raw(process.pid), signal);
    }
}

/// Kills the processes that `find` returns until there are none, and returns how many were killed.
///
/// Waits on a pidfd for each, so that all its threads are gone and its files and locks are released. `/proc` stops
/// showing a process's namespace earlier than that.
pub(super) fn kill_until_gone(find: impl Fn() -> Result<Vec<Process>>) -> Result<usize> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    let mut killed = BTreeSet::new();

    // Search again after each round, because a process may have forked before it was killed.
    loop {
        let alive = find()?;
        if alive.is_empty() {
            return Ok(killed.len());
        }

        // Signal all of them before waiting, so that they exit in parallel.
        let pidfds = alive.iter().map(kill_process).collect::<Result<Vec<_>, _>>()?;

        // On cgroup v1 a frozen process does not die. runc freezes a container while it signals or updates it, and may
        // just have been killed.
        for process in &alive {
            let cgroups = fs::read_to_string(format!("/proc/{}/cgroup", process.pid)).unwrap_or_default();
            container_runtime::freezer::thaw(&container_freezers(&cgroups));
        }

        for (process, pidfd) in alive.iter().zip(pidfds) {
            ensure!(pidfd.is_none_or(|pidfd| wait_for_exit(&pidfd, deadline)), "{process:?} did not exit");
            killed.insert(process.pid);
        }
    }
}

/// Returns the cgroup v1 freezer directories of a process in a pod or in the container of a node's host check, given the
/// text of `/proc/PID/cgroup`.
fn container_freezers(cgroups: &str) -> Vec<PathBuf> {
    let own = cgroups.lines().find_map(|line| line.split_once(":freezer:/")).map_or("", |(_, path)| path);
    let is_container = |path: &str| path.contains("/pods/") || path.starts_with("mesh-check-");

    let containers = Path::new(own).ancestors().take_while(|path| is_container(&path.to_string_lossy()));
    containers.map(|path| Path::new("/sys/fs/cgroup/freezer").join(path)).collect()
}

/// Kills a process and returns its pidfd, or `None` if it is already gone.
fn kill_process(process: &Process) -> rustix::io::Result<Option<OwnedFd>> {
    let Some(pid) = rustix::process::Pid::from_raw(process.pid) else { return Ok(None) };
    match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(pidfd) => {
            // This fails harmlessly if the process is already exiting.
            let _ = pidfd_send_signal(&pidfd, rustix::process::Signal::KILL);
            Ok(Some(pidfd))
        }
        Err(Errno::SRCH) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns whether the process behind a pidfd exits before the deadline.
fn wait_for_exit(process: &OwnedFd, deadline: Instant) -> bool {
    loop {
        let remaining = Timespec::try_from(deadline.saturating_duration_since(Instant::now())).ok();
        match poll(&mut [PollFd::new(process, PollFlags::IN)], remaining.as_ref()) {
            Err(Errno::INTR) => {}
            result => return result.is_ok_and(|ready| ready > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cgroups_of_containers_are_thawed() {
        let expected =
            ["mesh/a/pods/pod1/c", "mesh/a/pods/pod1"].map(|path| Path::new("/sys/fs/cgroup/freezer").join(path));
        assert_eq!(container_freezers("7:cpu:/other\n6:freezer:/mesh/a/pods/pod1/c\n"), expected);
        assert_eq!(container_freezers("6:freezer:/mesh-check-1-2/container\n").len(), 2);
        for cgroups in ["6:freezer:/user.slice\n", "0::/mesh/a/pods/pod1/c\n", ""] {
            assert!(container_freezers(cgroups).is_empty(), "{cgroups}");
        }
    }
}
