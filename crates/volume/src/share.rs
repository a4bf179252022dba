//! Limits automatic backups to a share of their peer's disk.

use std::fs::File;
use std::io;

use volume_core::ShareExceeded;
use volume_data::job::Job;

use crate::disk::{BACKUPS, Disk};

/// An automatic backup stops once all backups on its peer take this fraction of the space that is free without them.
const SHARE_DIVISOR: u64 = 4;

/// The limit for one automatic backup. It is a level of free space, so that concurrent backups cannot exceed it either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The bytes that must stay available.
    floor: u64,
}

impl Share {
    /// Measures a peer's disk.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn of(disk: &Disk) -> io::Result<Self> {
        let backups = disk.0.join(BACKUPS);
        let used = if backups.exists() { volume_data::disk_usage(&backups, &Job::default())? } else { 0 };

        Ok(Self::new(available(disk)?, used))
    }

    fn new(available: u64, used: u64) -> Self {
        let without_backups = available.saturating_add(used);
        Self { floor: without_backups - without_backups / SHARE_DIVISOR }
    }

    /// Checks that this many more bytes fit.
    ///
    /// # Errors
    /// Fails if they do not.
    pub fn check(self, disk: &Disk, bytes: u64) -> io::Result<()> {
        self.check_against(available(disk)?, bytes)
    }

    fn check_against(self, available: u64, bytes: u64) -> io::Result<()> {
        if available >= self.floor.saturating_add(bytes) {
            return Ok(());
        }

        let exceeded = ShareExceeded { left_mebibytes: available.saturating_sub(self.floor) >> 20 };
        Err(io::Error::other(exceeded.to_string()))
    }
}

fn available(disk: &Disk) -> io::Result<u64> {
    // The directory may be a disk of its own, or may not exist yet.
    volume_data::available_bytes(File::open(disk.0.join(BACKUPS)).or_else(|_| File::open(&disk.0))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_take_a_quarter_of_the_space_that_is_free_without_them() {
        for (available, used, bytes, fits) in
            [(100, 0, 25, true), (100, 0, 26, false), (80, 20, 5, true), (80, 20, 6, false), (40, 20, 0, false)]
        {
            let result = Share::new(available, used).check_against(available, bytes);
            assert_eq!(result.is_ok(), fits, "{bytes} with {available} available and {used} used");
        }
    }
}
