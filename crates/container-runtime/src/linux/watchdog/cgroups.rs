//! Finds and kills the processes of a pod's cgroup, without the container runtime.

use std::fs;
use std::path::{Path, PathBuf};

use crate::linux::cgroup::{Cgroups, kill_all, relative};
use crate::linux::freezer;

/// The cgroup v1 hierarchies that are searched. Each lists every process, but a host may lack some.
const HIERARCHIES: [&str; 3] = ["freezer", "pids", "memory"];

/// The indexes of `flags`, `num_threads` and `signal` among the fields after the command name. See `proc_pid_stat(5)`.
const FLAGS: usize = 6;
const THREADS: usize = 17;
const PENDING_SIGNALS: usize = 28;

/// The kernel's flags of a thread that is exiting, and of one that a signal has killed.
const PF_EXITING: u64 = 0x4;
const PF_SIGNALED: u64 = 0x400;

const SIGKILL_BIT: u64 = 1 << 8;

/// Returns whether a pod's cgroup or any of its descendants has a process.
#[must_use]
pub fn has_processes(cgroup: &Path) -> bool {
    directories(cgroup).iter().any(|dir| fs::read(dir.join("cgroup.procs")).is_ok_and(|pids| !pids.is_empty()))
}

/// Returns whether no process of a pod can run its own code again. A killed process that waits for a hung disk stays in
/// its cgroup until the disk recovers.
#[must_use]
pub fn is_killed(cgroup: &Path) -> bool {
    // A cgroup or a process that cannot be read has just been removed.
    let lists = directories(cgroup).into_iter().filter_map(|dir| fs::read_to_string(dir.join("cgroup.procs")).ok());
    let pids: Vec<String> = lists.flat_map(|list| list.lines().map(str::to_owned).collect::<Vec<_>>()).collect();

    pids.iter().filter_map(|pid| fs::read(format!("/proc/{pid}/stat")).ok()).all(|stat| is_dying(&stat) == Some(true))
}

/// Reads from `/proc/PID/stat` whether a process is past its last instruction. Returns `None` if the text is invalid.
fn is_dying(stat: &[u8]) -> Option<bool> {
    // A process chooses its command name, which may be any bytes.
    let stat = String::from_utf8_lossy(stat);
    let (_, fields) = stat.rsplit_once(") ")?;
    let field = |index| fields.split(' ').nth(index)?.parse::<u64>().ok();

    let is_signaled = field(FLAGS)? & PF_SIGNALED != 0 || field(PENDING_SIGNALS)? & SIGKILL_BIT != 0;
    let is_exiting = field(FLAGS)? & PF_EXITING != 0 && field(THREADS)? == 1;
    Some(is_signaled || is_exiting)
}

/// Sends SIGKILL to all processes of a pod.
pub(super) fn kill(cgroup: &Path) {
    if !has_processes(cgroup) {
        return;
    }

    let directories = directories(cgroup);
    for dir in &directories {
        // No fork escapes this file, but it needs cgroup v2 and Linux 5.14.
        if fs::write(dir.join("cgroup.kill"), "1").is_err() {
            kill_all(dir);
        }
    }

    // On cgroup v1, a frozen process dies only once it is thawed.
    freezer::thaw(&directories);
}

/// Returns the directories of a pod's cgroup and of its descendants.
fn directories(cgroup: &Path) -> Vec<PathBuf> {
    // A wrong path, such as an empty one, must not select the machine's other processes.
    if !cgroup.file_name().is_some_and(|name| name != "pods" && name.to_string_lossy().starts_with("pod")) {
        return Vec::new();
    }

    let mut pending = match Cgroups::detect() {
        Cgroups::Unified(root) => vec![root.join(relative(cgroup))],
        Cgroups::PerController(root) => HIERARCHIES.map(|name| root.join(name).join(relative(cgroup))).to_vec(),
    };

    let mut found = Vec::new();
    while let Some(dir) = pending.pop() {
        let Ok(entries) = fs::read_dir(&dir) else { continue };
        let children = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        pending.extend(children.map(|entry| entry.path()));
        found.push(dir);
    }

    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_dying_only_if_no_thread_can_run() {
        for (flags, threads, pending, expected) in [
            (0, 1, 0, false),
            (0, 1, 1 << 14, false),
            (0, 3, 256, true),
            (0x404, 3, 0, true),
            (4, 1, 0, true),
            (4, 3, 0, false),
        ] {
            let stat = format!(
                "7 (a) b) D 1 7 7 0 -1 {flags} 0 0 0 0 0 0 0 0 20 0 {threads} 0 9 0 0 0 0 0 0 0 0 {pending} 0 0"
            );
            assert_eq!(is_dying(stat.as_bytes()), Some(expected), "{stat}");

            // No part of the text may make a running process count as killed.
            for length in 0..stat.len() {
                assert!(expected || is_dying(&stat.as_bytes()[..length]) != Some(true), "{}", &stat[..length]);
            }
        }

        assert_eq!(is_dying(&fs::read("/proc/self/stat").unwrap()), Some(false));
    }

    proptest::proptest! {
        #[test]
        fn command_name_never_changes_the_result(name: Vec<u8>, forged in "(\\) [0-9 ]{0,80}){0,3}", is_killed: bool) {
            let pending = if is_killed { SIGKILL_BIT } else { 0 };
            let fields = format!(") D 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 9 0 0 0 0 0 0 0 0 {pending} 0 0");

            let stat = [b"7 (", name.as_slice(), forged.as_bytes(), fields.as_bytes()].concat();
            proptest::prop_assert_eq!(is_dying(&stat), Some(is_killed));
        }

        #[test]
        fn only_complete_input_has_a_result(start: Vec<u8>, fields in proptest::collection::vec("-?[0-9]{0,21}|[a-z]", 0..40)) {
            let stat = [start.as_slice(), b") ", fields.join(" ").as_bytes()].concat();

            // A flag in the first field that is read decides alone.
            let needed = if is_dying(&stat) == Some(false) { PENDING_SIGNALS } else { FLAGS };
            proptest::prop_assert!(is_dying(&stat).is_none() || fields.len() > needed);
        }
    }
}
