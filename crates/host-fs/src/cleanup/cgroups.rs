//! Removes the cgroups of pods that were killed together with their shims, as a reboot would.

use std::fs;
use std::path::{Path, PathBuf};

/// The cgroup mount point, for both v1 and v2.
const ROOT: &str = "/sys/fs/cgroup";

/// Maximum search depth. Covers the controller (in v1), `mesh`, the node, `pods` and the QoS class above a pod's
/// cgroup.
const DEPTH: usize = 7;

/// Removes the cgroups of these pods. A cgroup that still contains a process stays.
pub fn remove(pods: &[String]) {
    if !pods.is_empty() {
        remove_matching(Path::new(ROOT), pods, DEPTH);
    }
}

/// Removes a node's cgroup tree. Returns the number of hierarchies that had one.
pub fn remove_node(name: &str) -> usize {
    // cgroup v2 has one hierarchy, and v1 has one per controller.
    let roots = dirs(Path::new(ROOT)).into_iter().chain([PathBuf::from(ROOT)]);
    let groups: Vec<PathBuf> = roots.map(|root| root.join("mesh")).filter(|group| group.join(name).is_dir()).collect();

    for group in &groups {
        remove_tree(&group.join(name), DEPTH);
        // This fails harmlessly while another node's cgroups exist.
        let _ = fs::remove_dir(group);
    }
    groups.len()
}

/// Searches up to `depth` levels below `group` for cgroups named `pod<UID>`, and removes those of these pods.
fn remove_matching(group: &Path, pods: &[String], depth: usize) {
    for child in dirs(group) {
        let name = child.file_name().unwrap_or_default().to_string_lossy();
        // The parent of all pods is named `pods`.
        match name.strip_prefix("pod").filter(|_| name != "pods") {
            Some(uid) if pods.iter().any(|pod| pod == uid) => remove_tree(&child, DEPTH),
            None if depth > 0 => remove_matching(&child, pods, depth - 1),
            _ => {}
        }
    }
}

fn remove_tree(group: &Path, depth: usize) {
    if depth > 0 {
        dirs(group).iter().for_each(|child| remove_tree(child, depth - 1));
    }
    // A cgroup with a process that is still exiting stays behind. It is empty afterwards and harmless.
    let _ = fs::remove_dir(group);
}

fn dirs(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    dirs.map(|entry| entry.path()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_cgroups_of_given_pods() {
        let root = tempfile::tempdir().unwrap();
        let pods = root.path().join("memory/mesh/node-1/pods");
        let all = ["poda", "burstable/podb", "burstable/podc"].map(|pod| pods.join(pod));
        for pod in &all {
            fs::create_dir_all(pod.join("container")).unwrap();
        }
        remove_matching(root.path(), &["a".to_owned(), "b".to_owned()], DEPTH);
        assert_eq!(all.map(|pod| pod.exists()), [false, false, true]);
    }
}
