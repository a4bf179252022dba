//! Disk space reserved for what must be written when the disk is full.
//!
//! One file holds two shares. The log's share is for votes, a new leader's first entry, and entries that were accepted
//! before the disk filled up. New work is rejected while any of it is in use. It is restored as soon as there is space,
//! which is also how freed space is detected. The snapshot's share guarantees that the log can be compacted.

use crate::disk::{Disk, DiskError};
use crate::names;

/// Extra space released for a new segment's header and file system overhead.
const MARGIN: u64 = 64 << 10;

/// The reserved space of one log.
#[derive(Debug)]
pub(super) struct Reserve {
    /// The full size of the log's share, in bytes. Zero disables both shares.
    full_size: u64,
    held: Shares,
    /// While a snapshot is written into the released space: the shares from before.
    before_snapshot: Option<Shares>,
}

/// The sizes of the two shares, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shares {
    log: u64,
    snapshot: u64,
}

impl Reserve {
    /// Reserves the log's share if there is space. Space reserved before a restart stays reserved.
    pub(super) fn open(disk: &dyn Disk, full_size: u64) -> Result<Self, DiskError> {
        let target = || disk.length(names::RESERVE).unwrap_or(0).max(full_size);
        let total = if full_size == 0 { 0 } else { disk.reserve(target())? };

        // The file does not record how it was divided. The log's share is filled first.
        let held = Shares { log: total.min(full_size), snapshot: total.saturating_sub(full_size) };
        Ok(Self { full_size, held, before_snapshot: None })
    }

    /// Whether a part of the log's share is in use.
    pub(super) fn is_short(&self) -> bool {
        self.held.log < self.full_size
    }

    /// Whether more than half of the log's share is in use. The rest is reserved for writes that no other node can
    /// make.
    pub(super) fn is_low(&self) -> bool {
        self.held.log < self.full_size / 2
    }

    /// Changes both shares, or neither. After a failure the caller continues as on a full disk.
    fn resize(&mut self, disk: &dyn Disk, shares: Shares) -> bool {
        let total = shares.log + shares.snapshot;
        let resized = disk.reserve(total).is_ok_and(|reserved| reserved == total);
        if resized {
            self.held = shares;
        }
        resized
    }

    /// Releases this many bytes for the log's files, if its share is large enough.
    pub(super) fn lend(&mut self, disk: &dyn Disk, bytes: u64) -> bool {
        let Some(log) = self.held.log.checked_sub(bytes + MARGIN) else { return false };
        self.resize(disk, Shares { log, ..self.held })
    }

    /// Restores the log's share if there is space again.
    pub(super) fn restore(&mut self, disk: &dyn Disk) {
        // While a snapshot is written, the free space is what was released for it.
        if self.is_short() && self.before_snapshot.is_none() {
            self.resize(disk, Shares { log: self.full_size, ..self.held });
        }
    }

    /// Sets the snapshot's share to this size, if there is space for all of it.
    pub(super) fn reserve_for_snapshot(&mut self, disk: &dyn Disk, bytes: u64) {
        if self.full_size > 0 && bytes != self.held.snapshot && self.before_snapshot.is_none() {
            self.resize(disk, Shares { snapshot: bytes, ..self.held });
        }
    }

    /// Releases the snapshot's share. On a full disk most of the log's share goes with it, because the state may have
    /// outgrown its own share and only a snapshot can free space.
    pub(super) fn begin_snapshot(&mut self, disk: &dyn Disk, is_full: bool) {
        self.before_snapshot = Some(self.held);

        let log = if is_full { self.held.log.min(self.full_size / 8) } else { self.held.log };
        let remaining = Shares { log, snapshot: 0 };
        if remaining != self.held {
            self.resize(disk, remaining);
        }
    }

    /// Takes back what was released. A snapshot that was written may use its share until the log has been purged.
    pub(super) fn end_snapshot(&mut self, disk: &dyn Disk) {
        let Some(before) = self.before_snapshot.take() else { return };

        if before != self.held && !self.resize(disk, before) {
            self.resize(disk, Shares { snapshot: 0, ..before });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Faults, MemoryDisk};

    const LOG: u64 = 8 * MARGIN;
    const SNAPSHOT: u64 = 1000;

    fn limit(disk: &MemoryDisk, bytes: u64) {
        disk.set_faults(Faults { capacity: Some(bytes), ..Faults::default() });
    }

    fn both_shares(disk: &MemoryDisk) -> Reserve {
        let mut reserve = Reserve::open(disk, LOG).unwrap();
        reserve.reserve_for_snapshot(disk, SNAPSHOT);
        assert_eq!(disk.used(), LOG + SNAPSHOT);
        reserve
    }

    #[test]
    fn lends_only_from_the_logs_share() {
        // The bytes to write, what remains of the log's share, and whether that is low.
        let cases = [
            (3 * MARGIN, LOG / 2, false),
            (3 * MARGIN + 1, LOG / 2 - 1, true),
            (7 * MARGIN, 0, true),
            (7 * MARGIN + 1, LOG, false),
        ];

        for (bytes, remaining, is_low) in cases {
            let disk = MemoryDisk::new(1);
            let mut reserve = both_shares(&disk);

            assert_eq!(reserve.lend(&disk, bytes), remaining < LOG, "{bytes}");
            assert_eq!(disk.used(), remaining + SNAPSHOT, "{bytes}");
            assert_eq!((reserve.is_short(), reserve.is_low()), (remaining < LOG, is_low), "{bytes}");
        }
    }

    #[test]
    fn space_released_for_a_snapshot_stays_free_until_it_ends() {
        for (is_full, held_meanwhile) in [(false, LOG), (true, LOG / 8)] {
            let disk = MemoryDisk::new(1);
            let mut reserve = both_shares(&disk);

            reserve.begin_snapshot(&disk, is_full);
            reserve.restore(&disk);
            reserve.reserve_for_snapshot(&disk, SNAPSHOT);
            assert_eq!(disk.used(), held_meanwhile, "full: {is_full}");

            reserve.end_snapshot(&disk);
            assert_eq!(disk.used(), LOG + SNAPSHOT, "full: {is_full}");
        }
    }

    #[test]
    fn logs_share_comes_back_first_after_a_snapshot() {
        for (available, held) in [(LOG + SNAPSHOT, LOG + SNAPSHOT), (LOG + SNAPSHOT - 1, LOG), (LOG - 1, LOG / 8)] {
            let disk = MemoryDisk::new(1);
            let mut reserve = both_shares(&disk);

            reserve.begin_snapshot(&disk, true);
            limit(&disk, available);
            reserve.end_snapshot(&disk);

            assert_eq!(disk.used(), held, "{available} available");
            assert_eq!(reserve.is_short(), held < LOG, "{available} available");
        }
    }
}
