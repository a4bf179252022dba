//! Updates a volume's files atomically, like upstream's atomic writer. Files go into a new directory `..<time>`, and
//! then the symlink `..data` is switched to it. Each top-level path is a symlink to `..data/<element>`.
//!
//! See <https://pkg.go.dev/k8s.io/kubernetes/pkg/volume/util#AtomicWriter>.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, symlink};
use std::path::{Component, Path};

use super::Payload;

/// The symlink to the current data directory.
pub const DATA: &str = "..data";

/// The temporary symlink that is renamed to `..data`.
const NEXT: &str = "..data_tmp";

/// Writes files into a volume's directory, unless they are already up to date. Blocking.
///
/// # Errors
/// Returns the I/O error. The previous contents are kept.
pub fn write(root: &Path, files: &[Payload], group: Option<u32>) -> io::Result<()> {
    files.iter().try_for_each(|file| check(&file.path))?;
    let old = fs::read_link(root.join(DATA)).ok();
    if old.is_some() && files.iter().all(|file| same(root, file, group)) && count(&root.join(DATA))? == files.len() {
        return link_all(root, files);
    }
    let name = format!("..{}.{}", clock::now().strftime("%Y_%m_%d_%H_%M_%S"), rand::random::<u32>());
    let dir = root.join(&name);
    make_dir(&dir, group)?;
    for file in files {
        write_one(&dir, file, group)?;
    }
    let next = root.join(NEXT);
    forget(&next)?;
    symlink(&name, &next)?;
    fs::rename(&next, root.join(DATA))?;
    link_all(root, files)?;
    match old {
        // Remove the old target only if it is directly inside the volume.
        Some(old) if old.components().count() == 1 => fs::remove_dir_all(root.join(old)).or_else(ignore_not_found),
        _ => Ok(()),
    }
}

fn ignore_not_found(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}

fn forget(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(ignore_not_found)
}

/// Checks that a path is relative, has only normal components, and cannot collide with the `..` entries.
fn check(path: &str) -> io::Result<()> {
    let parts = Path::new(path).components();
    let plain = parts.clone().all(|part| matches!(part, Component::Normal(_))) && parts.clone().next().is_some();
    match plain && !path.starts_with("..") {
        true => Ok(()),
        false => Err(io::Error::other(format!("invalid path {path:?}: must be relative, without '..'"))),
    }
}

/// Returns whether a file already has the desired contents and mode.
fn same(root: &Path, file: &Payload, group: Option<u32>) -> bool {
    let path = root.join(DATA).join(&file.path);
    let Ok(metadata) = fs::metadata(&path) else { return false };
    metadata.is_file()
        && metadata.permissions().mode() & 0o7777 == mode(file, group)
        && metadata.len() == file.bytes.len() as u64
        && fs::read(&path).is_ok_and(|bytes| bytes == file.bytes)
}

/// Counts the files under a directory without following symlinks.
fn count(dir: &Path) -> io::Result<usize> {
    let mut files = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        files += if entry.file_type()?.is_dir() { count(&entry.path())? } else { 1 };
    }
    Ok(files)
}

/// Returns a file's mode. With `fsGroup`, it is readable by the group.
fn mode(file: &Payload, group: Option<u32>) -> u32 {
    if group.is_some() { file.mode | 0o440 } else { file.mode }
}

fn make_dir(path: &Path, group: Option<u32>) -> io::Result<()> {
    DirBuilder::new().mode(0o755).create(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
    match group {
        Some(group) => {
            chown(path, None, Some(group))?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o2775))
        }
        None => Ok(()),
    }
}

fn write_one(dir: &Path, file: &Payload, group: Option<u32>) -> io::Result<()> {
    let path = dir.join(&file.path);
    let mut at = dir.to_owned();
    for part in Path::new(&file.path).parent().into_iter().flat_map(Path::components) {
        at.push(part);
        if !at.is_dir() {
            make_dir(&at, group)?;
        }
    }
    let mut to = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    to.write_all(&file.bytes)?;
    let (owner, metadata) = (file.owner, to.metadata()?);
    if group.is_some() || owner.is_some_and(|owner| owner != metadata.uid()) {
        chown(&path, owner, group)?;
    }
    to.set_permissions(fs::Permissions::from_mode(mode(file, group)))
}

/// Creates the user-visible symlinks and removes stale ones.
fn link_all(root: &Path, files: &[Payload]) -> io::Result<()> {
    let visible: BTreeSet<&str> = files.iter().filter_map(|file| file.path.split('/').next()).collect();
    for name in &visible {
        let (link, to) = (root.join(name), Path::new(DATA).join(name));
        if fs::read_link(&link).is_ok_and(|points| points == to) {
            continue;
        }
        symlink(&to, &link)?;
    }
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let name = entry.file_name();
        let ours = fs::read_link(entry.path()).is_ok_and(|points| points == Path::new(DATA).join(&name));
        if ours && name.to_str().is_some_and(|name| !visible.contains(name)) {
            fs::remove_file(entry.path())?;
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
    fn rejects_path_traversal() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["/etc/passwd", "../x", "a/../../x", "", "..data/x"] {
            assert!(write(dir.path(), &[file(path, "")], None).is_err(), "{path}");
        }
    }
}
