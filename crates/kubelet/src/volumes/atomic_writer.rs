//! Updates a volume's files atomically, like upstream's atomic writer. Files go into a new directory `..<time>`, and
//! then the symlink `..data` is switched to it. Each top-level path is a symlink to `..data/<element>`.
//!
//! See <https://pkg.go.dev/k8s.io/kubernetes/pkg/volume/util#AtomicWriter>.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown, symlink};
use std::path::{Component, Path, PathBuf};

use super::dirs::{self, WORLD_READABLE, if_exists};

/// The symlink to the current data directory.
pub(crate) const DATA: &str = "..data";

/// The temporary symlink that is renamed to `..data`.
const NEXT: &str = "..data_tmp";

/// Mode bits that `fsGroup` adds to a read-only file.
const GROUP_BITS: u32 = 0o440;

/// A file and its contents, which may be secret.
pub(crate) struct Payload {
    /// A clean relative path.
    pub(crate) path: String,
    pub(crate) mode: u32,
    /// `None` means root.
    pub(crate) owner: Option<u32>,
    pub(crate) bytes: Vec<u8>,
}

impl Payload {
    fn mode_with(&self, fs_group: Option<u32>) -> u32 {
        if fs_group.is_some() { self.mode | GROUP_BITS } else { self.mode }
    }
}

/// Creates directories for nested mounts. This precedes the first write: a mount point that lay behind a symlink would be
/// deleted by the next update, and the mount with it.
pub(crate) fn reserve(root: &Path, mount_points: &BTreeSet<PathBuf>) -> io::Result<()> {
    for path in mount_points {
        match dirs::create_all(&root.join(path), WORLD_READABLE) {
            // A file is in the way. If that matters, it fails the container and not the volume.
            Err(error) if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotADirectory) => {}
            created => created?,
        }
    }

    Ok(())
}

/// Writes files into a volume's directory, unless they are up to date. On failure, the previous contents stay.
///
/// With an `fs_group`, `root` must be setgid, so that new directories and symlinks inherit the group.
pub(crate) fn write(root: &Path, files: &[Payload], fs_group: Option<u32>) -> io::Result<()> {
    files.iter().try_for_each(|file| check_path(&file.path))?;

    let data = root.join(DATA);
    let previous = if_exists(fs::read_link(&data))?;
    let has_all = previous.is_some() && files.iter().all(|file| is_current(&data, file, fs_group));
    if has_all && count_files(&data)? == files.len() {
        return update_links(root, files);
    }

    let name = format!("..{}.{}", clock::now().strftime("%Y_%m_%d_%H_%M_%S"), rand::random::<u32>());
    if let Err(error) = publish(root, &name, files, fs_group) {
        dirs::remove_tree(&root.join(name))?;
        return Err(error);
    }
    update_links(root, files)?;

    match previous.as_deref().and_then(Path::file_name) {
        Some(name) => dirs::remove_tree(&root.join(name)),
        None => Ok(()),
    }
}

/// Checks that a path stays inside the volume, and cannot collide with the `..` entries.
fn check_path(path: &str) -> io::Result<()> {
    let is_plain = Path::new(path).components().all(|component| matches!(component, Component::Normal(_)));
    if !is_plain || path.is_empty() || path.starts_with("..") {
        return Err(io::Error::other(format!("invalid path {path:?}: must be a relative file name, without '..'")));
    }

    Ok(())
}

/// Returns whether the file under `data` already has the payload's mode and contents.
fn is_current(data: &Path, file: &Payload, fs_group: Option<u32>) -> bool {
    let path = data.join(&file.path);
    let Ok(metadata) = fs::metadata(&path) else { return false };

    metadata.is_file()
        && metadata.mode() & 0o7777 == file.mode_with(fs_group)
        && metadata.len() == file.bytes.len() as u64
        && fs::read(&path).is_ok_and(|bytes| bytes == file.bytes)
}

fn count_files(dir: &Path) -> io::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        count += if entry.file_type()?.is_dir() { count_files(&entry.path())? } else { 1 };
    }

    Ok(count)
}

/// Writes the files into the new directory `name`, and points `..data` to it.
fn publish(root: &Path, name: &str, files: &[Payload], fs_group: Option<u32>) -> io::Result<()> {
    let dir = root.join(name);
    dirs::create_all(&dir, WORLD_READABLE)?;
    for file in files {
        let written = write_file(&dir, file, fs_group);
        written.map_err(|error| io::Error::new(error.kind(), format!("cannot write {:?}: {error}", file.path)))?;
    }

    let next = root.join(NEXT);
    if_exists(fs::remove_file(&next))?;
    symlink(name, &next)?;
    fs::rename(&next, root.join(DATA))
}

fn write_file(dir: &Path, payload: &Payload, fs_group: Option<u32>) -> io::Result<()> {
    let path = dir.join(&payload.path);
    dirs::create_all(path.parent().unwrap_or(dir), WORLD_READABLE)?;

    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    file.write_all(&payload.bytes)?;

    fchown(&file, payload.owner, fs_group)?;
    file.set_permissions(Permissions::from_mode(payload.mode_with(fs_group)))
}

/// Creates the user-visible symlinks and removes stale ones.
fn update_links(root: &Path, files: &[Payload]) -> io::Result<()> {
    let visible: BTreeSet<&str> = files.iter().filter_map(|file| file.path.split('/').next()).collect();
    for name in &visible {
        match symlink(Path::new(DATA).join(name), root.join(name)) {
            // The link exists, or a mount point or subPath has taken the name.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created?,
        }
    }

    for path in dirs::list(root)? {
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
        if !visible.contains(name) && fs::read_link(&path).is_ok_and(|target| target == Path::new(DATA).join(name)) {
            fs::remove_file(&path)?;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, text: &str) -> Payload {
        Payload { path: path.into(), mode: 0o640, owner: None, bytes: text.into() }
    }

    #[test]
    fn updates_atomically_and_skips_unchanged_files() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let points = || fs::read_link(root.join(DATA)).unwrap();
        write(root, &[file("a", "1"), file("sub/b", "2")], None).unwrap();
        let first = points();
        assert_eq!(fs::read_to_string(root.join("sub/b")).unwrap(), "2");
        assert_eq!(fs::read_link(root.join("a")).unwrap(), Path::new("..data/a"));
        assert_eq!(fs::metadata(root.join("a")).unwrap().permissions().mode() & 0o7777, 0o640);
        write(root, &[file("a", "1"), file("sub/b", "2")], None).unwrap();
        assert_eq!(points(), first);
        write(root, &[file("a", "3")], None).unwrap();
        assert_ne!(points(), first);
        assert_eq!(fs::read_to_string(root.join("a")).unwrap(), "3");
        assert!(!root.join("sub").exists() && !root.join(&first).exists());
        write(root, &[], None).unwrap();
        assert!(fs::read_link(root.join("a")).is_err() && root.join(DATA).is_dir());
    }

    #[test]
    fn failed_update_keeps_the_old_files_and_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &[file("a", "1")], None).unwrap();

        assert!(write(dir.path(), &[file("a", "2"), file("a/b", "3")], None).is_err());
        assert_eq!(fs::read_to_string(dir.path().join("a")).unwrap(), "1");
        assert_eq!(dirs::list(dir.path()).unwrap().len(), 3);
    }

    #[test]
    fn rejects_path_traversal() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["/etc/passwd", "../x", "a/../../x", "", "..data/x"] {
            assert!(write(dir.path(), &[file(path, "")], None).is_err(), "{path}");
        }
    }

    /// CVE-2017-1002102: an update followed a container's symlinks, and deleted files of the host.
    #[test]
    fn update_deletes_nothing_through_symlinks() {
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("b"), "host").unwrap();

        for replaced in ["sub", "..data/sub", DATA] {
            let volume = tempfile::tempdir().unwrap();
            write(volume.path(), &[file("sub/b", "1")], None).unwrap();
            let link = volume.path().join(replaced);
            dirs::remove_tree(&link).unwrap();
            symlink(outside.path(), &link).unwrap();

            write(volume.path(), &[file("a", "2")], None).unwrap();
            dirs::remove_tree(volume.path()).unwrap();

            assert_eq!(fs::read_to_string(outside.path().join("b")).unwrap(), "host", "{replaced}");
        }
    }
}
