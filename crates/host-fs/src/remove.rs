//! Removes trees. Removal never follows a symlink or enters a mount.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

use crate::{descriptor_path, if_exists, is_same_file, mount_table};

/// A directory above the one that [`remove_tree`] is emptying.
struct Ancestor {
    metadata: Metadata,
    /// The subdirectory that the removal has entered.
    entered: OsString,
    /// The subdirectories that are still to be removed.
    remaining: Vec<OsString>,
}

/// Removes a file, or a directory with its contents. A missing path is not an error.
///
/// Unlike [`fs::remove_dir_all`], this fails at a mount point, even at a bind mount of the same file system that appears
/// meanwhile. It keeps one directory open and does not recurse, because a container chooses the tree's depth.
///
/// # Errors
/// Fails at a mount point or on an I/O error. Other parts of the tree may be gone by then.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let Some(metadata) = if_exists(fs::symlink_metadata(path))? else { return Ok(()) };
    let removed = if metadata.is_dir() { remove_directory(path) } else { fs::remove_file(path) };

    removed.map_err(|error| io::Error::new(error.kind(), format!("cannot remove {}: {error}", path.display())))
}

/// Removes a tree, except for its mounts and the directories that lead to them. Returns those mount points.
///
/// # Errors
/// Fails on an I/O error.
pub fn remove_around_mounts(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut kept = Vec::new();
    let mut remaining = vec![path.to_owned()];

    while let Some(path) = remaining.pop() {
        match find_mount(&path)? {
            None => remove_tree(&path)?,
            Some(mount) if mount == path => kept.push(mount),
            Some(_) => {
                for entry in fs::read_dir(&path)? {
                    remaining.push(entry?.path());
                }
            }
        }
    }

    kept.sort();
    Ok(kept)
}

/// Returns the first mount point at or below a path, starting with that path. A missing path or a symlink has none.
///
/// It reads the mount table, so its cost does not depend on the size of the tree.
///
/// # Errors
/// Fails on an I/O error.
pub fn find_mount(path: &Path) -> io::Result<Option<PathBuf>> {
    if if_exists(fs::symlink_metadata(path))?.is_none_or(|metadata| metadata.is_symlink()) {
        return Ok(None);
    }

    let canonical = fs::canonicalize(path)?;
    let table = mount_table::read()?;
    let first = table.iter().filter_map(|entry| entry.point.strip_prefix(&canonical).ok()).min();

    // Joining an empty path would append a slash.
    Ok(first.map(|below| path.iter().chain(below).collect()))
}

fn remove_directory(path: &Path) -> io::Result<()> {
    let parent = path.parent().ok_or(ErrorKind::InvalidInput)?;
    let name = path.file_name().ok_or(ErrorKind::InvalidInput)?;

    // The parent of a bare name is empty.
    let mut current = File::open(Path::new(".").join(parent))?;
    let mut remaining = vec![name.to_owned()];
    let mut ancestors = Vec::new();

    loop {
        if let Some(name) = remaining.pop() {
            let child = open_on_same_mount(&current, &name)?;
            ancestors.push(Ancestor { metadata: current.metadata()?, entered: name, remaining });
            remaining = remove_files(&child)?;
            current = child;
            continue;
        }

        let Some(ancestor) = ancestors.pop() else { return Ok(()) };
        // The parent was closed on the way down. `..` leads back to it unless this directory has been moved.
        current = open_on_same_mount(&current, OsStr::new(".."))?;
        if !is_same_file(&current.metadata()?, &ancestor.metadata) {
            return Err(io::Error::other("a directory was moved meanwhile"));
        }

        fs::remove_dir(descriptor_path(&current).join(ancestor.entered))?;
        remaining = ancestor.remaining;
    }
}

fn open_on_same_mount(dir: &File, name: &OsStr) -> io::Result<File> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_NO_SYMLINKS);

    match openat2(dir, name, how) {
        Err(Errno::EXDEV) => Err(io::Error::other(format!("{name:?} is still a mount point"))),
        opened => Ok(opened?.into()),
    }
}

/// Removes everything in a directory except its subdirectories, whose names it returns.
fn remove_files(dir: &File) -> io::Result<Vec<OsString>> {
    let mut subdirectories = Vec::new();

    for entry in fs::read_dir(descriptor_path(dir))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            subdirectories.push(entry.file_name());
        } else {
            if_exists(fs::remove_file(entry.path()))?;
        }
    }

    Ok(subdirectories)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::mount::{MntFlags, MsFlags, mount, umount2};

    use super::*;

    struct BindMount(PathBuf);

    impl Drop for BindMount {
        fn drop(&mut self) {
            let _ = umount2(&self.0, MntFlags::MNT_DETACH);
        }
    }

    fn sample() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in ["disk/film", "tree/a b/media/file", "tree/rows", "tre/rows"] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, name).unwrap();
        }
        dir
    }

    #[test]
    fn stops_at_bind_mounts_as_root() {
        for (source, target) in [("disk", "tree"), ("disk", "tree/a b/media"), ("disk/film", "tree/a b/media/file")] {
            let dir = sample();
            symlink(".", dir.path().join("alias")).unwrap();
            let root = dir.path().join("alias");
            let tree = root.join("tree");
            let bound = BindMount(root.join(target));
            mount(Some(&root.join(source)), &bound.0, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();

            assert_eq!(find_mount(&tree).unwrap(), Some(root.join(target)));
            assert_eq!(find_mount(&root.join("tre")).unwrap(), None);

            assert_eq!(remove_around_mounts(&tree).unwrap(), [root.join(target)]);
            assert!(!tree.join("rows").exists());

            remove_tree(&tree).unwrap_err();
            assert_eq!(fs::read_to_string(root.join("disk/film")).unwrap(), "disk/film");
        }
    }

    #[test]
    fn removes_through_a_descriptor_but_not_through_a_symlink() {
        let dir = sample();
        symlink("../disk", dir.path().join("tree/link")).unwrap();
        let parent = File::open(dir.path()).unwrap();
        let tree = descriptor_path(&parent).join("tree");

        remove_tree(&tree).unwrap();
        assert!(!tree.exists() && dir.path().join("disk/film").exists());

        remove_tree(&tree).unwrap();
        assert_eq!(find_mount(&tree).unwrap(), None);
    }
}
