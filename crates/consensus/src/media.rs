//! Where a node keeps what it must not forget. Main type: [`Media`].

use std::{fmt, io, sync::Arc};

use wal::{Disk, KeyRing, Log, Salts, system_salts};

use crate::{
    config::Config, log::LogStore, snapshot::Snapshots, standing::Notes, sync::Syncing, timers::Timers,
    timings::Timings,
};

/// Bytes of one file of the log. Purging frees whole files, so this is about what an idle node's log occupies.
const SEGMENT_BYTES: u64 = 16 << 20;

/// Bytes that may wait to be synced: a disk that stalls for a second at 64 MB/s.
const PENDING_BYTES: usize = 64 << 20;

/// Set aside for votes and what was accepted before the disk was full: half of it holds a second of a busy cluster.
const RESERVE_BYTES: u64 = 8 << 20;

/// The same in simulations, where it is to come to its end.
const SIMULATED_RESERVE_BYTES: u64 = 256 << 10;

/// A disk, the keys it is sealed with, and the way it is synced.
#[derive(Clone)]
pub struct Media {
    /// Holds log and snapshots, and nothing else.
    pub disk: Arc<dyn Disk>,
    /// What they are sealed with.
    pub keys: KeyRing,
    /// Makes sources of salts.
    pub salts: Arc<dyn Fn() -> Salts + Send + Sync>,
    /// Who syncs.
    pub syncing: Syncing,
    /// Where it is written down how far other nodes' disks have come; without, a restart forgets it.
    pub notes: Option<Arc<dyn Notes>>,
}

impl fmt::Debug for Media {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Media").field("disk", &self.disk).finish_non_exhaustive()
    }
}

impl Media {
    /// A real disk: synced by a thread, salted by the operating system.
    pub fn new(disk: Arc<dyn Disk>, keys: KeyRing) -> Self {
        Self { disk, keys, salts: Arc::new(system_salts), syncing: Syncing::Thread, notes: None }
    }

    /// Whether blocking calls may hold up the runtime: only where nothing really blocks.
    pub(crate) fn blocks(&self) -> bool {
        matches!(self.syncing, Syncing::Thread)
    }

    /// Opens what the disk holds.
    pub(crate) fn open(
        &self,
        config: &Config,
        timings: &Timings,
        timers: &Arc<Timers>,
    ) -> io::Result<(LogStore, Snapshots)> {
        let log = self.log(config)?;
        let snapshots = Snapshots::new(self.snapshots()?, log.clone(), self.blocks(), timings.snapshot.clone())?;
        Ok((LogStore::new(log, self.syncing.clone(), timings.clone(), timers.clone())?, snapshots))
    }

    /// The log's files.
    pub(crate) fn log(&self, config: &Config) -> io::Result<Arc<Log>> {
        let bounds = wal::Config {
            segment_bytes: SEGMENT_BYTES,
            cache_bytes: config.cache_bytes,
            pending_bytes: PENDING_BYTES,
            reserve_bytes: if self.blocks() { RESERVE_BYTES } else { SIMULATED_RESERVE_BYTES },
        };
        let opened = Log::open(self.disk.clone(), self.keys.clone(), (self.salts)(), bounds);
        let (log, recovery) = opened.map_err(io::Error::other)?;
        // Of a new node there is nothing to tell.
        if recovery.segments > 0 {
            tracing::info!(?recovery, "log opened");
        }
        Ok(log)
    }

    /// The snapshots' files.
    pub(crate) fn snapshots(&self) -> io::Result<wal::Snapshots> {
        wal::Snapshots::open(self.disk.clone(), self.keys.clone(), (self.salts)()).map_err(io::Error::other)
    }
}
