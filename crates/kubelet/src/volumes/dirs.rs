//! Creates, lists and removes directories. Removal never follows a symlink or enters a mount.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

/// The mode of a new volume's directory.
pub(super) const WORLD_WRITABLE: u32 = 0o777;

pub(super) const WORLD_READABLE: u32 = 0o755;

/// Creates a missing directory with exactly this mode, regardless of the umask.
pub(super) fn ensure(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }

    create_all(path, WORLD_READABLE)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Creates a directory and its missing parents.
pub(super) fn create_all(path: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// Returns the paths in a directory. A missing directory is empty.
pub(super) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = if_exists(fs::read_dir(dir))?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// Returns a directory's entries and ignores errors. A directory that cannot be read is empty.
pub(crate) fn readable_entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

/// Maps "not found" to `None`.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns a path that refers to an open file, even after the file was renamed or replaced.
pub(super) fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

pub(super) fn is_same_file(left: &Metadata, right: &Metadata) -> bool {
    left.dev() == right.dev() && left.ino() == right.ino()
}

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
pub(crate) fn remove_tree(path: &Path) -> io::Result<()> {
    let Some(metadata) = if_exists(fs::symlink_metadata(path))? else { return Ok(()) };
    let removed = if metadata.is_dir() { remove_directory(path) } else { fs::remove_file(path) };

    removed.map_err(|error| io::Error::new(error.kind(), format!("cannot remove {}: {error}", path.display())))
}

fn remove_directory(path: &Path) -> io::Result<()> {
    let parent = path.parent().ok_or(ErrorKind::InvalidInput)?;
    let name = path.file_name().ok_or(ErrorKind::InvalidInput)?;

    let mut current = File::open(parent)?;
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
