//! Creates, lists and removes directories. Removal never follows a symlink or enters a mount.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub(crate) use host_fs::{descriptor_path, if_exists, is_same_file, remove_tree};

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
