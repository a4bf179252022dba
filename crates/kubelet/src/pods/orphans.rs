//! Finds the directories and logs that deleted pods left behind. Leftover sandboxes and network attachments are found
//! by listing.
//!
//! An orphaned pod is synced like any other pod and cleaned up by `plan_orphan`. Its logs are moved to the log archive.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::Uid;
use crate::context::KubeletPaths;
use crate::pods::pod_manager::PodManager;
use crate::runtime::runtime_cache::RuntimeCache;
use crate::volumes::dirs::readable_entries;

/// Maximum directories per scan. The rest wait for the next scan.
const DIRS_MAX: usize = 10_000;

/// How long a log stays in place after its pod is gone, so that readers can reach its end.
const LOG_GRACE: Duration = Duration::from_secs(60);

/// The log directory of the ingress proxy, which is named like that of a pod.
pub const INGRESS_LOGS: &str = "kube-system_mesh-ingress_ingress";

/// Returns the UIDs of the pods that have a directory.
pub fn pod_dirs(pods: &Path) -> BTreeSet<Uid> {
    let entries = readable_entries(pods).take(DIRS_MAX);
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    dirs.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Returns the UIDs of the pods that have a directory or an export. After a rollback, only the export may be left.
pub fn pods_on_disk(pods: &Path) -> BTreeSet<Uid> {
    let mut uids = pod_dirs(pods);
    uids.extend(crate::volumes::export::pods(pods).take(DIRS_MAX));
    uids
}

/// Returns the log directories of pods that exist neither in the API nor on the node. Returns `None` until both are
/// known.
pub fn logs(paths: &KubeletPaths, pods: &PodManager, cache: &RuntimeCache) -> Option<BTreeSet<String>> {
    if !pods.synced() || !cache.is_known() {
        return None;
    }

    let mut existing = pods.uids();
    existing.extend(cache.pods().into_iter().map(|pod| pod.uid));
    existing.extend(pod_dirs(&paths.pods));

    let mut orphaned = BTreeSet::new();
    for entry in readable_entries(&paths.logs).take(DIRS_MAX) {
        let Ok(name) = entry.file_name().into_string() else { continue };

        // The name is `<namespace>_<name>_<uid>`.
        let uid = name.rsplit('_').next().unwrap_or_default();
        if !existing.contains(uid) && name != INGRESS_LOGS && is_old(&entry.path()) {
            orphaned.insert(name);
        }
    }

    Some(orphaned)
}

fn is_old(path: &Path) -> bool {
    let Ok(modified) = fs::metadata(path).and_then(|metadata| metadata.modified()) else { return false };

    // A time in the future comes from a clock that was ahead.
    let age = clock::machine().duration_since(modified).unwrap_or_else(|ahead| ahead.duration());
    age > LOG_GRACE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_count_as_pods() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("uid-1")).unwrap();
        fs::write(dir.path().join("pods.sealed"), "").unwrap();
        assert_eq!(pod_dirs(dir.path()), BTreeSet::from(["uid-1".to_owned()]));
        assert!(pod_dirs(Path::new("/no/such/folder")).is_empty());
    }
}
