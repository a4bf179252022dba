//! Writes files atomically, reads the mount table, removes directories without entering a mount (ADR 120), and reclaims
//! disk space.

pub mod atomic;
pub mod cleanup;
pub mod mount_table;
pub mod reclaim;
mod remove;
mod rename;

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

pub use remove::{find_mount, remove_around_mounts, remove_tree};
pub use rename::{exchange, repair_exchange};

/// Maps "not found" to `None`.
///
/// # Errors
/// Returns any other error.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns a path that refers to an open file, even after the file was renamed or replaced.
#[must_use]
pub fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns whether both describe the same inode.
#[must_use]
pub fn is_same_file(left: &Metadata, right: &Metadata) -> bool {
    left.dev() == right.dev() && left.ino() == right.ino()
}
