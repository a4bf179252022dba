//! Finds the directories and logs that deleted pods left behind. Leftover sandboxes and network attachments are found
//! by listing.
//!
//! An orphaned pod is synced like any other pod and cleaned up by `plan_orphan`. Its logs are moved to the log archive.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use api::meta;

use crate::Uid;
use crate::context::KubeletContext;

/// Maximum directories per scan. The rest wait for the next scan.
const DIRS_MAX: usize = 10_000;

/// How long a log stays in place after its pod is gone, so that readers can reach its end.
const LOG_GRACE: Duration = Duration::from_secs(60);

/// The log directory of the ingress proxy, which is named like that of a pod.
pub const INGRESS_LOGS: &str = "kube-system_mesh-ingress_ingress";

/// Returns the UIDs of the pods that have a directory.
pub fn pod_dirs(pods: &Path) -> BTreeSet<Uid> {
    let entries = fs::read_dir(pods).into_iter().flatten().flatten().take(DIRS_MAX);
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
pub fn logs(kubelet: &KubeletContext) -> Option<BTreeSet<String>> {
    if !kubelet.pods.synced() || !kubelet.cache.is_known() {
        return None;
    }
    let mut known: BTreeSet<Uid> = kubelet.pods.list().iter().map(|pod| meta::uid(pod).to_owned()).collect();
    known.extend(kubelet.cache.pods().into_iter().map(|pod| pod.uid));
    known.extend(pod_dirs(&kubelet.paths.pods));
    let entries = fs::read_dir(&kubelet.paths.logs).into_iter().flatten().flatten().take(DIRS_MAX);
    let gone = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        // `<namespace>_<name>_<uid>`
        let uid = name.rsplit('_').next().unwrap_or_default();
        (!known.contains(uid) && name != INGRESS_LOGS && is_old(&entry.path())).then_some(name)
    });
    Some(gone.collect())
}

fn is_old(path: &Path) -> bool {
    let changed = fs::metadata(path).and_then(|known| known.modified());
    // A time in the future comes from a clock that was ahead.
    changed.is_ok_and(|at| clock::machine().duration_since(at).unwrap_or_else(|ahead| ahead.duration()) > LOG_GRACE)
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
