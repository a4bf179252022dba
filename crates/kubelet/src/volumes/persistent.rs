//! Local persistent volume directories: creates them and applies `fsGroup`.
//!
//! Containers may write to them concurrently, so every directory is opened from the volume's root without following
//! symlinks.
//!
//! See
//! <https://kubernetes.io/docs/tasks/configure-pod-container/security-context/#configure-volume-permission-and-ownership-change-policy-for-pods>.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use tracing::warn;

use super::beneath::{open_path, open_plain};
use super::dirs::{self, WORLD_WRITABLE, descriptor_path};

/// Mode bits that `fsGroup` adds to files.
const FILE_BITS: u32 = 0o660;

/// Mode bits that `fsGroup` adds to directories.
pub(super) const DIR_BITS: u32 = 0o2770;

/// Mode of the parent directory of the node's volumes, which only root may enter.
const VOLUMES: u32 = 0o700;

const MISSING: &str = "the volume's data is missing on this node. Run `mesh volume list` to see how to recover it, or create the directory to start with an empty volume";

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
        path.parent().map_or(Ok(()), |parent| dirs::ensure(parent, VOLUMES))?;
        dirs::ensure(path, WORLD_WRITABLE)?;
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

    dirs::ensure(marker, WORLD_WRITABLE)
}

/// Applies `fsGroup` recursively. The root is changed last, so its group shows that the whole tree is done.
///
/// As upstream, a file that cannot be changed does not keep the pod from starting. NFS servers that squash root reject
/// every change, and their volumes still work.
fn apply_fs_group(path: &Path, group: u32) -> io::Result<()> {
    let root = open_path(path)?;
    let mut first_error = None;

    let mut pending = vec![PathBuf::from(".")];
    while let Some(relative) = pending.pop() {
        let Some(dir) = skip_vanished(open_plain(&root, &relative))? else { continue };
        let Some(entries) = skip_vanished(fs::read_dir(descriptor_path(&dir)))? else { continue };

        for entry in entries {
            let entry = entry?;
            let name = PathBuf::from(entry.file_name());
            let Some(file_type) = skip_vanished(entry.file_type())? else { continue };

            let changed = if file_type.is_symlink() {
                lchown(entry.path(), None, Some(group))
            } else {
                open_plain(&dir, &name).and_then(|file| set_group(&file, group))
            };
            first_error = first_error.or(skip_vanished(changed).err());

            if file_type.is_dir() {
                pending.push(relative.join(name));
            }
        }
    }

    if let Some(error) = set_group(&root, group).err().or(first_error) {
        warn!(%error, volume = %path.display(), group, "cannot apply fsGroup to every file");
    }
    Ok(())
}

/// Gives one file or directory to `group`, and adds the permissions that `fsGroup` grants.
fn set_group(file: &File, group: u32) -> io::Result<()> {
    // The mode is read first, because chown clears the setuid and setgid bits.
    let metadata = file.metadata()?;
    let mode = metadata.mode() | if metadata.is_dir() { DIR_BITS } else { FILE_BITS };
    if metadata.gid() == group && metadata.mode() == mode {
        return Ok(());
    }

    let path = descriptor_path(file);
    let owned = chown(&path, None, Some(group));
    fs::set_permissions(&path, Permissions::from_mode(mode)).and(owned)
}

/// Maps the errors of an entry that was removed or replaced meanwhile to `None`.
fn skip_vanished<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    let is_gone = |error: &io::Error| {
        let code = error.raw_os_error().map(Errno::from_raw);
        matches!(code, Some(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP))
    };

    match result {
        Err(error) if is_gone(&error) => Ok(None),
        result => result.map(Some),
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
        let root = dir.path().join("v/pvc");
        let marker = dir.path().join("marker");
        let outside = dir.path().join("outside");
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
    fn fs_group_keeps_setuid_opens_pipes_and_tolerates_unchangeable_files_as_root() {
        use nix::mount::{MsFlags, mount, umount};

        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at("tool"), "").unwrap();
        fs::set_permissions(at("tool"), Permissions::from_mode(0o4755)).unwrap();
        nix::unistd::mkfifo(&at("pipe"), nix::sys::stat::Mode::S_IRUSR).unwrap();
        fs::create_dir(at(".snapshot")).unwrap();
        mount(Some("tmpfs"), &at(".snapshot"), Some("tmpfs"), MsFlags::MS_RDONLY, None::<&str>).unwrap();

        let applied = apply_fs_group(dir.path(), GROUP);
        umount(&at(".snapshot")).unwrap();

        applied.unwrap();
        assert_eq!(gid_and_mode(&at("tool")), (GROUP, 0o4775));
        assert_eq!(gid_and_mode(&at("pipe")), (GROUP, 0o660));
    }

    #[test]
    fn missing_dir_is_an_error_unless_created() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("none");
        let marker = dir.path().join("marker");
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
