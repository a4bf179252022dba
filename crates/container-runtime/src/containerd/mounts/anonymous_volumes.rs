//! Volumes for the paths that an image declares with `VOLUME`. All functions block.
//!
//! Each starts as a copy of the image's directory, and lasts as long as its container. Images rely on them for a
//! directory that is writable in a read-only root filesystem, or that is not on overlayfs.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use container_types::container_path;

use crate::image::layers;
use crate::{Mount, oci};

/// Maximum volumes per image. Each can be a copy of most of the image.
const VOLUMES_MAX: usize = 256;

/// Creates the declared volumes in `dir` and returns their mounts. `mounts` are the container's other mounts.
pub(crate) fn create(dir: &Path, declared: &[String], layers: &[PathBuf], mounts: &[Mount]) -> io::Result<Vec<Mount>> {
    if declared.len() > VOLUMES_MAX {
        return Err(io::Error::other(format!("the image declares more than {VOLUMES_MAX} volumes")));
    }

    // An interrupted attempt may have left a partial copy.
    remove(dir)?;
    // The copies can contain setuid programs, which the host's users must not reach.
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;

    let targets: BTreeSet<PathBuf> = declared.iter().map(container_path).collect();
    let mut volumes = Vec::new();
    for target in targets.into_iter().filter(|target| needs_volume(target, mounts)) {
        let source = dir.join(volumes.len().to_string());
        if !layers::copy(layers, &target, &source)? {
            fs::create_dir(&source)?;
            fs::set_permissions(&source, Permissions::from_mode(0o755))?;
        }

        volumes.push(Mount { source, target, relabel: true, ..Mount::default() });
    }

    Ok(volumes)
}

/// Deletes a container's volumes, if it has any.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns whether a volume that the image declares at `target` must be created, given the container's other `mounts`.
fn needs_volume(target: &Path, mounts: &[Mount]) -> bool {
    if target == Path::new("/") {
        return false;
    }

    let Some((mount, host_path)) = oci::enclosing_mount(mounts, target) else { return true };
    if container_path(&mount.target) == target {
        return false;
    }

    // Inside a persistent volume, writes must reach that volume. containerd would add an anonymous volume there, and so
    // lose the data of a database whose claim is mounted one level too high.
    if !mount.read_only {
        return !mount.persistent;
    }

    // The enclosing mount is read-only, so the OCI runtime cannot create the mount point and it must already exist. It
    // must also be empty in a persistent volume, whose data the new volume would hide.
    fs::read_dir(host_path).is_ok_and(|mut entries| !mount.persistent || entries.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_never_hides_persistent_data() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("full/empty")).unwrap();

        let mount = |target: &str| Mount { source: dir.path().into(), target: target.into(), ..Mount::default() };
        let mounts = [
            mount("/scratch"),
            Mount { read_only: true, ..mount("/config") },
            Mount { persistent: true, ..mount("/data/") },
            Mount { persistent: true, read_only: true, ..mount("/shared") },
        ];

        for target in ["/database", "/scratch/new", "/scratch/full", "/config/full", "/shared/full/empty"] {
            assert!(needs_volume(Path::new(target), &mounts), "{target}");
        }
        for target in ["/", "/scratch", "/data/new", "/data/full/empty", "/config/new", "/shared/full"] {
            assert!(!needs_volume(Path::new(target), &mounts), "{target}");
        }
    }
}
