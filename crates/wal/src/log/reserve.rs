//! Disk space reserved for what must be written when the disk is full.
//!
//! One file holds two shares. The log's share is for votes, a new leader's first entry, and entries that were accepted
//! before the disk filled up. New work is rejected while any of it is in use. It is restored as soon as there is space,
//! which is also how freed space is detected. The snapshot's share guarantees that the log can be compacted.

use crate::disk::{Disk, DiskError};
use crate::names;

/// Extra space released for a new segment's header and file system overhead.
const MARGIN: u64 = 64 << 10;

/// All sizes are in bytes.
#[derive(Debug)]
pub(super) struct Reserve {
    /// The full size of the log's share.
    whole: u64,
    /// The current size of the log's share.
    left: u64,
    /// The current size of the snapshot's share.
    snapshot: u64,
    /// While a snapshot is written into the released space: the two sizes from before.
    before_snapshot: Option<(u64, u64)>,
}

impl Reserve {
    /// Reserves the log's share if there is space. Space reserved before a restart stays reserved.
    pub(super) fn open(disk: &dyn Disk, whole: u64) -> Result<Self, DiskError> {
        let target = || disk.length(names::RESERVE).unwrap_or(0).max(whole);
        let total = if whole == 0 { 0 } else { disk.reserve(target())? };
        Ok(Self { whole, left: total.min(whole), snapshot: total.saturating_sub(whole), before_snapshot: None })
    }

    /// Whether a part of the log's share is in use.
    pub(super) fn is_short(&self) -> bool {
        self.left < self.whole
    }

    /// Whether more than half of the log's share is in use. The rest is reserved for writes that no other node can
    /// make.
    pub(super) fn is_low(&self) -> bool {
        self.left < self.whole / 2
    }

    /// Changes both shares, or neither. After a failure the caller continues as on a full disk.
    fn resize(&mut self, disk: &dyn Disk, left: u64, snapshot: u64) -> bool {
        let resized = disk.reserve(left + snapshot).is_ok_and(|total| total == left + snapshot);
        if resized {
            (self.left, self.snapshot) = (left, snapshot);
        }
        resized
    }

    /// Releases this many bytes for the log's files, if its share is large enough.
    pub(super) fn lend(&mut self, disk: &dyn Disk, bytes: u64) -> bool {
        self.left.checked_sub(bytes + MARGIN).is_some_and(|rest| self.resize(disk, rest, self.snapshot))
    }

    /// Restores the log's share if there is space again.
    pub(super) fn restore(&mut self, disk: &dyn Disk) {
        if self.is_short() && self.before_snapshot.is_none() {
            self.resize(disk, self.whole, self.snapshot);
        }
    }

    /// Sets the snapshot's share to this size, if there is space for all of it.
    pub(super) fn reserve_for_snapshot(&mut self, disk: &dyn Disk, bytes: u64) {
        if self.whole > 0 && bytes != self.snapshot && self.before_snapshot.is_none() {
            self.resize(disk, self.left, bytes);
        }
    }

    /// Releases the snapshot's share. On a full disk most of the log's share goes with it, because the state may have
    /// outgrown its own share and only a snapshot can free space.
    pub(super) fn begin_snapshot(&mut self, disk: &dyn Disk, is_full: bool) {
        self.before_snapshot = Some((self.left, self.snapshot));
        let left = if is_full { self.left.min(self.whole / 8) } else { self.left };
        if (left, 0) != (self.left, self.snapshot) {
            self.resize(disk, left, 0);
        }
    }

    /// Takes back what was released. A snapshot that was written may use its share until the log has been purged.
    pub(super) fn end_snapshot(&mut self, disk: &dyn Disk) {
        if let Some((left, snapshot)) = self.before_snapshot.take().filter(|sizes| *sizes != (self.left, self.snapshot))
            && !self.resize(disk, left, snapshot)
        {
            self.resize(disk, left, 0);
        }
    }
}
