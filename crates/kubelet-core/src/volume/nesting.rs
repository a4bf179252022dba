//! Finds the mounts that lie inside other mounts. Volumes with generated files are mounted read-only, so the runtime
//! cannot create a mount point in them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use api_views::Pod;
use container_types::container_path;

use crate::pod_spec::PodContainers;

/// Returns the index of the mount that contains the mount point for `target`, and the path relative to that mount. Of
/// several mounts at the same path, the last is visible.
pub(super) fn enclosing<'a>(targets: &[PathBuf], target: &'a Path) -> Option<(usize, &'a Path)> {
    target.ancestors().skip(1).find_map(|ancestor| {
        let index = targets.iter().rposition(|candidate| candidate == ancestor)?;
        Some((index, target.strip_prefix(ancestor).ok()?))
    })
}

/// Returns the paths inside a volume at which any container mounts another volume.
pub(super) fn mount_points(pod: &Pod, volume: &str) -> BTreeSet<PathBuf> {
    let mut points = BTreeSet::new();

    for (_, container) in pod.all_containers() {
        let mounts = container.volume_mounts();
        let targets: Vec<PathBuf> = mounts.iter().map(|mount| container_path(mount.mount_path())).collect();

        for (index, path) in targets.iter().filter_map(|target| enclosing(&targets, target)) {
            let outer = &mounts[index];
            // A mount point under a subPath is created with the container, once the subPath is resolved.
            if outer.name() == volume && outer.sub_path().is_empty() && outer.sub_path_expr().is_empty() {
                points.insert(path.to_owned());
            }
        }
    }

    points
}
