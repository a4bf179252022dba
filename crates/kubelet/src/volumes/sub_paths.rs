//! `subPath` mounts. The path is resolved once inside the volume and pinned with a bind mount, so containers cannot
//! redirect what the runtime mounts.
//!
//! The pins are at `<pod>/volume-subpaths/<volume>/<container>/<mount index>`.
//!
//! See <https://kubernetes.io/docs/concepts/storage/volumes/#using-subpath>.

use std::path::Path;
use std::{fs, io};

use kubelet_core::volume::SUB_PATHS;

use super::{beneath, dirs, mounts};

/// Bind-mounts a path inside a volume at `pin`, creating missing directories. Fails if the path escapes `root`.
pub(super) fn pin(root: &Path, path: &Path, pin: &Path) -> io::Result<()> {
    let source = beneath::open_or_create(root, path)?;

    pin.parent().map_or(Ok(()), fs::create_dir_all)?;
    mounts::bind(&source, pin)
}

/// Removes all of a pod's pins, the bind mounts that hold its resolved subPaths.
pub(super) fn remove(pod_dir: &Path) -> io::Result<()> {
    let pins_dir = pod_dir.join(SUB_PATHS);

    for volume in dirs::list(&pins_dir)? {
        for container in dirs::list(&volume)? {
            for pin in dirs::list(&container)? {
                mounts::unbind(&pin)?;
            }
        }
    }

    dirs::remove_tree(&pins_dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// CVE-2021-25741: a container swapped in a symlink between the check of a `subPath` and its mount.
    #[test]
    fn mounts_what_was_checked_despite_a_swap_as_root() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root to mount file systems");
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("volume");
        let outside = dir.path().join("outside");
        let pin = dir.path().join("pin");
        for (parent, text) in [(root.join("sub"), "volume"), (outside.clone(), "host")] {
            fs::create_dir_all(&parent).unwrap();
            fs::write(parent.join("file"), text).unwrap();
        }

        let source = beneath::open_or_create(&root, Path::new("sub")).unwrap();
        fs::rename(root.join("sub"), root.join("moved")).unwrap();
        symlink(&outside, root.join("sub")).unwrap();
        mounts::bind(&source, &pin).unwrap();

        let seen = fs::read_to_string(pin.join("file"));
        mounts::unbind(&pin).unwrap();
        assert_eq!(seen.unwrap(), "volume");
    }

    #[test]
    fn pin_is_unaffected_by_later_path_changes_as_root() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root to mount file systems");
        let dir = tempfile::tempdir().unwrap();
        let pod = dir.path().join("pod");
        let root = dir.path().join("volume");
        let outside = dir.path().join("outside");
        let at = |name: &str| pod.join(SUB_PATHS).join("v/c").join(name);
        for dir in [&root, &outside] {
            fs::create_dir(dir).unwrap();
            fs::write(dir.join("file"), dir.to_str().unwrap()).unwrap();
        }
        let seen = |name: &str| fs::read_to_string(at(name)).unwrap();
        pin(&root, Path::new("a/b"), &at("0")).unwrap();
        fs::write(root.join("a/b/kept"), "").unwrap();
        fs::rename(root.join("a"), root.join("old")).unwrap();
        symlink(&outside, root.join("a")).unwrap();
        assert!(at("0").join("kept").exists());
        assert!(pin(&root, Path::new("a/b"), &at("1")).is_err());
        assert!(!outside.join("b").exists());
        pin(&root, Path::new("file"), &at("2")).unwrap();
        pin(&root, Path::new("file"), &at("2")).unwrap();
        assert_eq!(seen("2"), root.to_str().unwrap());
        fs::rename(root.join("file"), root.join("other")).unwrap();
        fs::write(root.join("file"), "new").unwrap();
        pin(&root, Path::new("file"), &at("2")).unwrap();
        assert_eq!(seen("2"), "new");
        remove(&pod).unwrap();
        remove(&pod).unwrap();
        assert!(!pod.join(SUB_PATHS).exists() && root.join("old/b/kept").exists() && root.join("file").exists());
    }
}
