//! Removes pod directories. They contain mounts of persistent data, so they must never be deleted in any other way.

use std::io;
use std::path::Path;

use super::{dirs, export, mounts, sub_paths};
use crate::pods::checkpoint;

/// Unmounts and removes a pod's export and everything in its directory, except for its history and the volumes of CSI
/// drivers.
pub(crate) fn remove_volumes(pods_dir: &Path, uid: &str) -> io::Result<()> {
    let pod_dir = pods_dir.join(uid);

    sub_paths::remove(&pod_dir)?;
    mounts::unmount_below(&pod_dir)?;
    export::remove(pods_dir, uid)?;

    for path in dirs::list(&pod_dir)? {
        if !path.ends_with(checkpoint::NAME) {
            dirs::remove_tree(&path)?;
        }
    }

    Ok(())
}

/// Removes the directories and exports of all pods, after the node has left the cluster.
///
/// # Errors
/// Fails if something stays mounted or cannot be removed.
pub fn remove_all_pods(data_dir: &Path) -> io::Result<()> {
    let pods_dir = data_dir.join("pods");

    for uid in crate::pods::orphans::pods_on_disk(&pods_dir) {
        remove_volumes(&pods_dir, &uid)?;
        dirs::remove_tree(&pods_dir.join(uid))?;
    }

    Ok(())
}
