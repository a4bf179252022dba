//! A node's durable storage for the Raft log and snapshots.

use std::sync::Arc;
use std::{fmt, io};

use wal::{Disk, KeyRing, Log, Salts, system_salts};

use crate::config::Config;
use crate::disk::log::LogStore;
use crate::disk::snapshot::Snapshots;
use crate::disk::sync::SyncMode;
use crate::elections::timers::Timers;
use crate::rollback::PositionStore;
use crate::timings::Timings;

/// Size of one log segment. Purging frees whole segments, so an idle node's log takes about this much.
const SEGMENT_BYTES: u64 = 16 << 20;

/// Zeros written ahead of the log's end: enough for a hundred renewals of a Lease.
const PREWRITE_BYTES: usize = 128 << 10;

/// The same in simulations, whose disks are small.
const SIMULATED_PREWRITE_BYTES: usize = 8 << 10;

/// Maximum unsynced bytes: a one-second disk stall at 64 MB/s.
const PENDING_BYTES: usize = 64 << 20;

/// Disk space reserved for votes and for entries accepted before the disk filled up. Half of it holds one second of a
/// busy cluster's writes.
const RESERVE_BYTES: u64 = 8 << 20;

/// The reserve in simulations, small enough to be exhausted.
const SIMULATED_RESERVE_BYTES: u64 = 256 << 10;

/// A disk with its encryption keys and sync strategy.
#[derive(Clone)]
pub struct Media {
    /// Holds only the log and snapshots.
    pub disk: Arc<dyn Disk>,
    /// The encryption keys.
    pub keys: KeyRing,
    /// Creates sources of random salts.
    pub salts: Arc<dyn Fn() -> Salts + Send + Sync>,
    /// How the log is synced.
    pub syncing: SyncMode,
    /// Persists the other nodes' durable log positions. Without it they are lost on restart.
    pub position_store: Option<Arc<dyn PositionStore>>,
}

impl fmt::Debug for Media {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Media").field("disk", &self.disk).finish_non_exhaustive()
    }
}

impl Media {
    /// Creates storage for a real disk, synced by a thread and with salts from the operating system.
    pub fn new(disk: Arc<dyn Disk>, keys: KeyRing) -> Self {
        Self { disk, keys, salts: Arc::new(system_salts), syncing: SyncMode::Thread, position_store: None }
    }

    /// Returns whether disk calls really block, and so must not run on the async runtime.
    pub(crate) fn blocks(&self) -> bool {
        matches!(self.syncing, SyncMode::Thread)
    }

    /// Opens the log and the snapshots.
    pub(crate) fn open(
        &self,
        config: &Config,
        timings: &Timings,
        timers: &Arc<Timers>,
    ) -> io::Result<(LogStore, Snapshots)> {
        let log = self.log(config)?;
        let snapshots = Snapshots::new(self.snapshots()?, log.clone(), self.blocks(), timings.snapshot.clone())?;
        let store = LogStore::new(log, self.syncing.clone(), timings.clone(), timers.clone())?;
        Ok((store, snapshots))
    }

    /// Opens the log.
    pub(crate) fn log(&self, config: &Config) -> io::Result<Arc<Log>> {
        let bounds = wal::Config {
            segment_bytes: SEGMENT_BYTES,
            cache_bytes: config.cache_bytes,
            pending_bytes: PENDING_BYTES,
            reserve_bytes: if self.blocks() { RESERVE_BYTES } else { SIMULATED_RESERVE_BYTES },
            prewrite_bytes: if self.blocks() { PREWRITE_BYTES } else { SIMULATED_PREWRITE_BYTES },
        };
        let opened = Log::open(self.disk.clone(), self.keys.clone(), (self.salts)(), bounds);
        let (log, recovery) = opened.map_err(io::Error::other)?;

        // A new node has nothing to report.
        if recovery.segments > 0 {
            tracing::info!(?recovery, "opened the Raft log");
        }
        Ok(log)
    }

    /// Opens the snapshot store.
    pub(crate) fn snapshots(&self) -> io::Result<wal::Snapshots> {
        wal::Snapshots::open(self.disk.clone(), self.keys.clone(), (self.salts)()).map_err(io::Error::other)
    }
}
