//! Finds and removes the nodes' cgroups, which outlive their namespaces.

use std::fs;
use std::path::{Path, PathBuf};

const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// Returns the one hierarchy of cgroup v2, or the hierarchy of each v1 controller.
pub(crate) fn hierarchies() -> Vec<PathBuf> {
    let root = Path::new(CGROUP_ROOT);
    if root.join("cgroup.controllers").exists() { vec![root.to_owned()] } else { subdirectories(root) }
}

pub(crate) fn remove_cgroup(cgroup: &Path) {
    subdirectories(cgroup).iter().for_each(|child| remove_cgroup(child));
    // A node does not use every hierarchy.
    let _ = fs::remove_dir(cgroup);
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()).collect()
}
