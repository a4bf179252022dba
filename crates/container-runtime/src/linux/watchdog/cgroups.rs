//! Finds and kills the processes of a pod's cgroup, without the container runtime.

use std::fs;
use std::path::{Path, PathBuf};

use crate::linux::cgroup::{Cgroups, kill_all, relative};
use crate::linux::freezer;

/// The cgroup v1 hierarchies that are searched. Each lists every process, but a host may lack some.
const HIERARCHIES: [&str; 3] = ["freezer", "pids", "memory"];

/// Returns whether a pod's cgroup or any of its descendants has a process.
#[must_use]
pub fn has_processes(cgroup: &Path) -> bool {
    directories(cgroup).iter().any(|dir| fs::read(dir.join("cgroup.procs")).is_ok_and(|pids| !pids.is_empty()))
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
