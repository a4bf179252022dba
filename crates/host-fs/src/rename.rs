//! The operations of renameat2(2), also on file systems that reject its flags: NFS, ZFS before 2.2, and many FUSE mounts.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use crate::if_exists;

/// Durably exchanges two entries of one directory.
///
/// If the file system cannot do that atomically, `current` is missing for a moment. Code that opens it after a possible
/// crash must call [`repair_exchange`] first.
///
/// # Errors
/// Returns the I/O error. Neither entry is lost.
pub fn exchange(staged: &Path, current: &Path) -> io::Result<()> {
    if try_rename(staged, current, RenameFlags::RENAME_EXCHANGE)? {
        return sync_parent(current);
    }

    let replaced = rename_durably(current, &displaced_path(staged)).and_then(|()| rename_durably(staged, current));
    // The repair is also the last step of a successful exchange, which gives the former entry the staged name.
    let repaired = repair_exchange(staged, current);
    replaced.and(repaired)
}

/// Completes an interrupted [`exchange`] if `current` was already replaced, and undoes it otherwise.
///
/// # Errors
/// Returns the I/O error.
pub fn repair_exchange(staged: &Path, current: &Path) -> io::Result<()> {
    let displaced = displaced_path(staged);
    if !exists(&displaced)? {
        return Ok(());
    }

    let vacant = if exists(current)? { staged } else { current };
    rename_durably(&displaced, vacant)
}

/// Returns where an exchange keeps the former current entry.
fn displaced_path(staged: &Path) -> PathBuf {
    let mut path = staged.as_os_str().to_owned();
    path.push("-displaced");
    path.into()
}

/// Renames a file unless `to` exists.
pub(crate) fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    if try_rename(from, to, RenameFlags::RENAME_NOREPLACE)? {
        return Ok(());
    }

    // Creating a hard link also fails atomically if the name exists.
    if fs::hard_link(from, to).is_ok() {
        return fs::remove_file(from);
    }

    // File systems without hard links report that with various errors. Only a check is left there, which misses a file
    // that appears at this very moment.
    if exists(to)? {
        return Err(Errno::EEXIST.into());
    }

    fs::rename(from, to)
}

/// Returns `false` if the flags are unsupported.
fn try_rename(from: &Path, to: &Path, flags: RenameFlags) -> io::Result<bool> {
    match renameat2(AT_FDCWD, from, AT_FDCWD, to, flags) {
        Ok(()) => Ok(true),
        Err(Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}

fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Makes the directory entry of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());

    match File::open(parent.unwrap_or(Path::new(".")))?.sync_all() {
        // Some network and shared-folder file systems cannot sync a directory.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        result => result,
    }
}

/// Also counts a dangling symlink.
fn exists(path: &Path) -> io::Result<bool> {
    Ok(if_exists(path.symlink_metadata())?.is_some())
}
