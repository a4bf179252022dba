//! An append-only log of indexed records, with a vote and marks, stored in encrypted segment files.
//!
//! It holds the persistent state of the Raft paper (section 5.1, figure 2), but votes, marks and payloads are opaque
//! bytes. The caller decides when to purge, and [`crate::Committer`] provides the sync thread.
//!
//! **Everything is one sequence of frames.** Records, truncations, purges, votes and marks are appended to the same
//! file in call order. One sync therefore makes all of them durable, and a crash leaves a prefix, which may end within
//! a batch. Data in use is never overwritten or truncated. Each segment starts with a checkpoint of all state other
//! than records, so earlier segments without live records can be deleted. A segment file appears atomically, after its
//! predecessor is durable, and its checkpoint says where that one ends.
//!
//! **Corruption** is handled by where it occurs:
//!
//! - In a segment with a successor: the data was acknowledged, so opening fails.
//! - In the last segment before the *durable mark*: opening fails. The mark is the maximum of `log.mark`, which is
//!   written after each sync that leaves nothing pending, and the `synced` field of every valid frame in the segment,
//!   including frames after the corruption.
//! - In the last segment after the durable mark: as far as can be known, this tail was never acknowledged. It is
//!   discarded with everything after it, and reported as [`CutTail`].
//!
//! A segment may end in zeros; see [`Config::prewrite_bytes`]. These rules never use a file's length, so zeros in place
//! of acknowledged frames are corruption like any other.
//!
//! A corrupted or lost acknowledged record is thus mistaken for a torn tail only if the file has no frame from a later
//! sync *and* `log.mark` is older than the record. That requires a record from the last sync before a power cut, a mark
//! that had not reached the disk, and corruption of that record. A disk that ignores syncs is detected if the mark or a
//! later frame survives, but not if they are all lost together.

mod durable_mark;
mod handle;
mod pending;
mod read;
mod recover;
mod reserve;
mod state;
mod wire;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
pub use handle::{Log, SnapshotSpace};
pub use recover::{CutTail, Recovery};

use crate::damage::Damage;
use crate::disk::DiskError;

/// Maximum size of a vote or mark, in bytes. They are IDs of a few dozen bytes, and every segment's checkpoint holds
/// three.
pub const MAX_MARK: usize = 64 << 10;

/// One log record.
#[derive(Clone, PartialEq, Eq)]
pub struct Record {
    /// The record's index, one more than that of the previous record.
    pub index: u64,
    /// Up to [`crate::MAX_PAYLOAD`] bytes.
    pub payload: Bytes,
}

impl fmt::Debug for Record {
    /// Shows only the size, because payloads contain secrets.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Record({}, {} bytes)", self.index, self.payload.len())
    }
}

/// A sequence number of changes since the log was opened. A change is durable once [`Log::durable`] has reached the
/// position that it returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(pub u64);

/// Size limits of a log.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// A segment that exceeds this size is closed before the next batch, so it may be larger by one batch. Opening
    /// reads one segment at a time into memory. Purging frees whole segments.
    pub segment_bytes: u64,
    /// Size of the cache of recent payloads, so that replication does not read from disk.
    pub cache_bytes: usize,
    /// Maximum unsynced bytes, not counting the last batch. Further changes are rejected.
    pub pending_bytes: usize,
    /// Disk space reserved for what must be written on a full disk; see [`Log::is_full`].
    pub reserve_bytes: u64,
    /// How far the newest segment is filled with zeros ahead of small writes, or 0 for not at all. A sync that does not
    /// extend its file needs no commit of the file system's journal, which is two thirds of what it would write.
    pub prewrite_bytes: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            segment_bytes: 32 << 20,
            cache_bytes: 16 << 20,
            pending_bytes: 64 << 20,
            reserve_bytes: 0,
            prewrite_bytes: 0,
        }
    }
}

/// The reason why a change was rejected. No part of it is in the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The record's index does not follow the last one.
    #[error("record {index} does not follow the log, which expects {expected}")]
    Gap {
        /// The rejected index.
        index: u64,
        /// The expected index.
        expected: u64,
    },
    /// The record, vote or mark exceeds its size limit.
    #[error("{bytes} bytes exceed the log's limit of {limit} per record")]
    TooLarge {
        /// The actual size.
        bytes: usize,
        /// The size limit.
        limit: usize,
    },
    /// The disk is full and the unsynced data is at its limit. Retry once there is space.
    #[error("no space is left on the disk, and {waiting} bytes are waiting to be written")]
    Full {
        /// Unsynced bytes.
        waiting: usize,
    },
    /// Changes arrive faster than they are synced. Retry after a sync.
    #[error("{waiting} bytes are already waiting to be synced")]
    Backlog {
        /// Unsynced bytes.
        waiting: usize,
    },
    /// No random salt is available for a new segment.
    #[error("no random bytes are available for a new log segment")]
    NoSalt,
    /// An earlier write failed; see [`SyncError::Failed`].
    #[error("the log failed earlier: {0}")]
    Failed(Arc<str>),
}

/// A failed sync.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyncError {
    /// The disk is full. The changes stay readable, and the next sync writes the same bytes at the same offset.
    #[error("no space is left on the disk")]
    Full,
    /// The device failed. The disk's contents are unknown until the log is reopened. Reads still work.
    #[error("the log cannot be written: {0}; replace the disk or restart to read what it holds")]
    Failed(Arc<str>),
}

/// A failed read of records.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The records were purged. Use a snapshot instead.
    #[error("record {index} was purged, the log begins at {first}")]
    Purged {
        /// The requested index.
        index: u64,
        /// The first available index.
        first: u64,
    },
    /// The file is corrupted.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The disk failed.
    #[error("the log cannot be read")]
    Disk(#[from] DiskError),
}
