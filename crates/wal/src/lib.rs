//! A write-ahead log with its metadata, and snapshot files, on top of a [`Disk`] trait.
//!
//! The crate depends on no Raft library, async runtime or clock. A [`Log`] is synced manually ([`Log::sync`]) or by a
//! thread ([`Committer`]). [`Snapshots`] are streamed in chunks. Everything on disk is encrypted (see `envelope.rs`),
//! versioned and checksummed. [`MemoryDisk`] simulates torn writes, ignored syncs, bit rot and a full disk,
//! deterministically from a seed.
//!
//! See [`log`] for how corruption is handled.

pub mod committer;
pub mod damage;
pub mod disk;
mod envelope;
pub mod file_disk;
pub mod keys;
pub mod log;
pub mod memory_disk;
mod names;
pub mod snapshot;

pub use committer::Committer;
pub use damage::{Damage, OpenError};
pub use disk::{Disk, DiskError, OpenFile};
pub use envelope::MAX_PAYLOAD;
pub use file_disk::FileDisk;
pub use keys::{Key, KeyId, KeyRing, Salt, Salts, system_salts};
pub use log::{AppendError, Config, CutTail, Log, Position, ReadError, Record, Recovery, SnapshotSpace, SyncError};
pub use memory_disk::{Faults, MemoryDisk};
pub use snapshot::{SnapshotError, SnapshotReader, SnapshotWriter, Snapshots};
