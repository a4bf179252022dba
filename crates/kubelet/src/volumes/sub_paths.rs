//! `subPath` mounts. The path is resolved once inside the volume and pinned with a bind mount, so containers cannot
//! redirect what the runtime mounts.
//!
//! The pins are at `<pod>/volume-subpaths/<volume>/<container>/<mount index>`.
//!
//! See <https://kubernetes.io/docs/concepts/storage/volumes/#using-subpath>.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::beneath;

/// The directory of a pod's pins.
const PINS: &str = "volume-subpaths";

/// Directory levels between [`PINS`] and a pin: the volume and the container.
const DEPTH: usize = 2;

/// Bind-mounts a path inside a volume at `at`, creating missing directories. Blocking.
///
/// # Errors
/// Fails if the path escapes `root` or the mount fails.
pub fn pin(root: &Path, path: &Path, at: &Path) -> io::Result<()> {
    let found = File::from(beneath::open_or_create(root, path)?);
    let metadata = found.metadata()?;
    // The same inode means that it is already mounted.
    if fs::symlink_metadata(at).is_ok_and(|there| (there.dev(), there.ino()) == (metadata.dev(), metadata.ino())) {
        return Ok(());
    }
    release(at)?;
    at.parent().map_or(Ok(()), fs::create_dir_all)?;
    if metadata.is_dir() {
        fs::create_dir(at)?
    } else {
        drop(File::create_new(at)?)
    }
    // This path refers to the open file, even if the original path was changed.
    let source = format!("/proc/self/fd/{}", found.as_raw_fd());
    let (none, bind) = (None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC);
    Ok(mount(Some(source.as_str()), at, none, bind, none)?)
}

/// Removes a pin. It never descends into the target, which may be a host directory.
fn release(at: &Path) -> io::Result<()> {
    let none = None::<&str>;
    // Make the mount private first, or the unmount would propagate to the source's submounts.
    match mount(none, at, none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none) {
        Ok(()) => umount2(at, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?,
        // The path does not exist or is not a mount point.
        Err(Errno::ENOENT | Errno::EINVAL) => {}
        Err(error) => return Err(error.into()),
    }
    let removed = match fs::symlink_metadata(at) {
        Ok(there) if there.is_dir() => fs::remove_dir(at),
        Ok(_) => fs::remove_file(at),
        Err(error) => Err(error),
    };
    ignore_not_found(removed)
}

fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Removes all of a pod's pins. Blocking.
///
/// # Errors
/// Fails if one cannot be removed.
pub fn remove(pod_dir: &Path) -> io::Result<()> {
    remove_below(&pod_dir.join(PINS), DEPTH)
}

fn remove_below(dir: &Path, depth: usize) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        if depth == 0 { release(&path)? } else { remove_below(&path, depth - 1)? }
    }
    fs::remove_dir(dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn pin_is_unaffected_by_later_path_changes_as_root() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root to mount file systems");
        let dir = tempfile::tempdir().unwrap();
        let (pod, root, outside) = (dir.path().join("pod"), dir.path().join("volume"), dir.path().join("outside"));
        let at = |name: &str| pod.join(PINS).join("v/c").join(name);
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
        assert!(!pod.join(PINS).exists() && root.join("old/b/kept").exists() && root.join("file").exists());
    }
}
