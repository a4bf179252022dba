//! Local persistent volume directories: creates them and applies `fsGroup`.
//!
//! Containers may write to them concurrently, so every directory is opened from the volume's root without following
//! symlinks.
//!
//! See
//! <https://kubernetes.io/docs/tasks/configure-pod-container/security-context/#configure-volume-permission-and-ownership-change-policy-for-pods>.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{Mode, fchmod};

use super::{WORLD_WRITABLE, ensure_dir};

/// Mode bits that `fsGroup` adds to files.
const FILE_BITS: u32 = 0o660;

/// Mode bits that `fsGroup` adds to directories.
const DIR_BITS: u32 = 0o2770;

/// Mode of the parent directory of the node's volumes, which only root may enter.
const VOLUMES: u32 = 0o700;

const MISSING: &str = "the volume's data is missing on this node. Restore it with `mesh volume restore`, or create the directory to start with an empty volume";

/// Creates a volume's directory if `create` is set, and applies `fsGroup` recursively. This happens once per pod:
/// `marker` is a directory in the pod's directory that is created afterwards. Blocking.
///
/// # Errors
/// Fails if the volume's directory does not exist, or on an I/O error.
pub fn prepare(path: &Path, marker: &Path, create: bool, on_root_mismatch: bool, group: Option<u32>) -> io::Result<()> {
    if marker.is_dir() && path.is_dir() {
        return Ok(());
    }
    // If the marker exists, this pod used the directory before and its data was lost.
    if create && !marker.is_dir() {
        path.parent().map_or(Ok(()), |parent| ensure_dir(parent, VOLUMES))?;
        ensure_dir(path, WORLD_WRITABLE)?;
    }
    let metadata = fs::metadata(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::other(format!("path {path:?} does not exist: {MISSING}")),
        _ => io::Error::other(format!("path {path:?} cannot be read: {error}")),
    })?;
    if !metadata.is_dir() {
        return Err(io::Error::other(format!("path {path:?} is not a directory")));
    }
    if let Some(group) = group {
        let has_group = metadata.gid() == group && metadata.permissions().mode() & DIR_BITS == DIR_BITS;
        if !(on_root_mismatch && has_group) {
            apply_fs_group(path, group)?;
        }
    }
    ensure_dir(marker, WORLD_WRITABLE)
}

/// Applies `fsGroup` recursively. The root is changed last, so its group shows that the whole tree is done.
fn apply_fs_group(root: &Path, group: u32) -> io::Result<()> {
    let top = fs::OpenOptions::new().read(true).custom_flags(OFlag::O_DIRECTORY.bits()).open(root)?;
    let mut waiting = vec![PathBuf::from(".")];
    while let Some(at) = waiting.pop() {
        apply_to_entries(&top, &at, group, &mut waiting)?;
    }
    set_group(&top, Path::new("."), group, DIR_BITS)
}

/// Applies `fsGroup` to a directory's entries and queues its subdirectories.
fn apply_to_entries(top: &File, at: &Path, group: u32, waiting: &mut Vec<PathBuf>) -> io::Result<()> {
    let Some(dir) = skip_vanished(open(top, at, OFlag::O_DIRECTORY))? else { return Ok(()) };
    // This path refers to the open directory, even if it was renamed.
    let opened = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
    for entry in fs::read_dir(&opened)? {
        let entry = entry?;
        let path = at.join(entry.file_name());
        match skip_vanished(entry.file_type())? {
            Some(kind) if kind.is_dir() => {
                set_group(top, &path, group, DIR_BITS)?;
                waiting.push(path);
            }
            Some(kind) if kind.is_file() => set_group(top, &path, group, FILE_BITS)?,
            // The mode of symlinks, pipes, devices and sockets does not matter here.
            Some(_) => _ = skip_vanished(lchown(opened.join(entry.file_name()), None, Some(group)))?,
            None => {}
        }
    }
    Ok(())
}

/// Applies `fsGroup` to one file or directory.
fn set_group(top: &File, path: &Path, group: u32, bits: u32) -> io::Result<()> {
    let Some(file) = skip_vanished(open(top, path, OFlag::O_NONBLOCK))? else { return Ok(()) };
    fchown(&file, None, Some(group))?;
    let mode = file.metadata()?.permissions().mode() & 0o7777;
    Ok(fchmod(file.as_fd(), Mode::from_bits_truncate(mode | bits))?)
}

fn open(top: &File, path: &Path, flags: OFlag) -> io::Result<File> {
    let how = OpenHow::new().flags(OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW | flags);
    let how = how.resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
    Ok(openat2(top.as_fd(), path, how)?.into())
}

/// Maps the errors of an entry that was removed or replaced meanwhile to `None`.
fn skip_vanished<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    let is_gone = |error: &io::Error| {
        let code = error.raw_os_error().map(Errno::from_raw);
        matches!(code, Some(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP))
    };
    match found {
        Err(error) if is_gone(&error) => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group that the files do not have initially.
    const GROUP: u32 = 4711;

    fn gid_and_mode(path: &Path) -> (u32, u32) {
        let metadata = fs::symlink_metadata(path).unwrap();
        (metadata.gid(), metadata.permissions().mode() & 0o7777)
    }

    #[test]
    fn applies_fs_group_only_inside_volume_as_root() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root to change the owner of files");
        let dir = tempfile::tempdir().unwrap();
        let (root, marker, outside) = (dir.path().join("v/pvc"), dir.path().join("marker"), dir.path().join("outside"));
        prepare(&root, &marker, true, false, None).unwrap();
        assert_eq!((gid_and_mode(&root).1, gid_and_mode(dir.path().join("v").as_path()).1), (0o777, 0o700));
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::write(root.join("a/b/file"), "").unwrap();
        fs::write(&outside, "").unwrap();
        fs::set_permissions(&outside, fs::Permissions::from_mode(0o600)).unwrap();
        fs::set_permissions(root.join("a/b/file"), fs::Permissions::from_mode(0o600)).unwrap();
        std::os::unix::fs::symlink(&outside, root.join("a/out")).unwrap();
        prepare(&root, &marker, true, false, Some(GROUP)).unwrap();
        assert_ne!(gid_and_mode(&root.join("a")).0, GROUP, "fsGroup is applied only once per pod");
        fs::remove_dir(&marker).unwrap();
        prepare(&root, &marker, true, false, Some(GROUP)).unwrap();
        assert_eq!(gid_and_mode(&root.join("a/b/file")), (GROUP, 0o660));
        assert_eq!((gid_and_mode(&root.join("a")).0, gid_and_mode(&root).1), (GROUP, 0o2777));
        assert_eq!((gid_and_mode(&outside).1, gid_and_mode(&root.join("a/out")).0), (0o600, GROUP));
        assert_ne!(gid_and_mode(&outside).0, GROUP);
    }

    #[test]
    fn missing_dir_is_an_error_unless_created() {
        let dir = tempfile::tempdir().unwrap();
        let (path, marker) = (dir.path().join("none"), dir.path().join("marker"));
        let error = prepare(&path, &marker, false, false, None).unwrap_err();
        assert_eq!(error.to_string(), format!("path {path:?} does not exist: {MISSING}"));
        assert!(!marker.exists());
        prepare(&path, &marker, true, false, None).unwrap();
        fs::remove_dir(&path).unwrap();
        assert!(
            prepare(&path, &marker, true, false, None).is_err() && !path.exists(),
            "a missing volume directory was recreated empty"
        );
    }
}
