//! Keeps copies from filling a disk that also holds the Raft log and running pods' data.

use std::io;
use std::os::fd::AsFd;

/// A copy leaves this fraction of the file system free, which is where pods start to be evicted.
const RESERVE_DIVISOR: u64 = 10;

/// The most that is left free on a large file system, in bytes.
const RESERVE_MAX: u64 = 5 << 30;

/// Returns how much a copy may write to the file system of an open file.
///
/// # Errors
/// Fails if the file system does not report its size.
pub fn available_bytes(file: impl AsFd) -> io::Result<u64> {
    let stat = rustix::fs::fstatvfs(file)?;
    Ok((stat.f_bavail * stat.f_frsize).saturating_sub(reserve(&stat)))
}

fn reserve(stat: &rustix::fs::StatVfs) -> u64 {
    (stat.f_blocks * stat.f_frsize / RESERVE_DIVISOR).min(RESERVE_MAX)
}

/// Checks that `bytes` can be written to the file system of an open file.
pub(crate) fn ensure(file: impl AsFd, bytes: u64) -> io::Result<()> {
    let stat = rustix::fs::fstatvfs(file)?;
    let free = stat.f_bavail * stat.f_frsize;
    let reserve = reserve(&stat);
    if free >= reserve.saturating_add(bytes) {
        return Ok(());
    }

    let message =
        format!("the disk is full: {} MiB are free, and {} MiB are reserved for the node", free >> 20, reserve >> 20);
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}
