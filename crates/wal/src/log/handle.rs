//! An open log. Changes are encrypted into memory immediately, then written and synced in groups.
//!
//! There are two locks, so that readers and appenders never wait for a sync: `inner` guards memory only, and `writer`
//! is held during disk I/O. Lock order: `writer`, then `inner`.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::durable_mark::{self, Mark};
use super::pending::{Chunk, Inner, ReserveLevel};
use super::recover::{self, Recovery};
use super::reserve::Reserve;
use super::wire::kind;
use super::{AppendError, Config, Position, Record, SyncError};
use crate::damage::OpenError;
use crate::disk::{Disk, DiskError};
use crate::keys::{KeyRing, Salts};
use crate::names;

/// Zeros are written ahead only if they last for this many syncs like the current one.
const PREWRITTEN_SYNCS_MIN: usize = 16;

/// Called on the syncing thread with the duration of each file sync.
type Observer = Box<dyn Fn(Duration) + Send + Sync>;

/// A log in one directory, shared between threads. See [`super`].
pub struct Log {
    pub(super) disk: Arc<dyn Disk>,
    config: Config,
    writer: Mutex<Writer>,
    pub(super) inner: Mutex<Inner>,
    observer: OnceLock<Observer>,
    /// Counts the steps of all syncs.
    sync_steps: AtomicU64,
}

impl std::fmt::Debug for Log {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Log").field("config", &self.config).field("inner", &self.inner).finish_non_exhaustive()
    }
}

/// State that only the syncing thread needs.
#[derive(Debug)]
struct Writer {
    /// Number of durable marks written.
    generation: u64,
    /// Whether the durable mark's file exists at its full size.
    mark_prepared: bool,
    reserve: Reserve,
    /// The size of the last attempt to reserve space for a snapshot. A failed attempt is repeated only when the size
    /// changes or files were removed, because it fills the disk for a moment.
    attempted: Option<u64>,
    /// The end of the zeros that were last written ahead.
    prewritten: Mark,
}

/// The work of one sync, taken from the log under one lock.
struct SyncBatch {
    chunks: VecDeque<Chunk>,
    /// The position of the last change in `chunks`.
    position: Position,
    /// The segments that can be deleted once `chunks` are durable. A purge that arrives during the sync is not written
    /// by it, so the segments that such a purge empties must stay.
    dead_segments: Vec<u64>,
}

/// Space released for a snapshot. The log reserves it again when this is dropped.
#[derive(Debug)]
pub struct SnapshotSpace<'a>(&'a Log);

impl Drop for SnapshotSpace<'_> {
    fn drop(&mut self) {
        let mut writer = self.0.writer.lock();
        writer.reserve.end_snapshot(self.0.disk.as_ref());

        // The snapshot has replaced or removed files, so a reservation that failed before may now succeed.
        writer.attempted = None;
        self.0.inner.lock().space = reserve_level(&writer.reserve);
    }
}

impl Log {
    /// Opens the log in this directory, or creates an empty one.
    ///
    /// # Errors
    /// See [`OpenError`]. Nothing was changed.
    pub fn open(
        disk: Arc<dyn Disk>,
        keys: KeyRing,
        salts: Salts,
        config: Config,
    ) -> Result<(Arc<Self>, Recovery), OpenError> {
        let recovered = recover::run(disk.as_ref(), &keys, config.cache_bytes)?;
        let generation = recovered.generation;
        let report = recovered.report.clone();

        // Only after recovery, so that a directory that fails verification stays untouched.
        let reserve = Reserve::open(disk.as_ref(), config.reserve_bytes)?;
        let mut inner = Inner::new(recovered, keys, salts);
        inner.space = reserve_level(&reserve);

        let log = Self {
            disk,
            config,
            writer: Mutex::new(Writer {
                generation,
                mark_prepared: false,
                reserve,
                attempted: None,
                prewritten: Mark::default(),
            }),
            inner: Mutex::new(inner),
            observer: OnceLock::new(),
            sync_steps: AtomicU64::default(),
        };
        Ok((Arc::new(log), report))
    }

    /// Returns the number of the step that a running sync is at. It stays the same only while the disk does not respond.
    pub fn sync_step(&self) -> Option<u64> {
        self.writer.is_locked().then(|| self.sync_steps.load(Ordering::Relaxed))
    }

    fn next_sync_step(&self) {
        self.sync_steps.fetch_add(1, Ordering::Relaxed);
    }

    /// Registers an observer of sync durations. Only the first call has an effect.
    pub fn observe_syncs(&self, observer: impl Fn(Duration) + Send + Sync + 'static) {
        let _ = self.observer.set(Box::new(observer));
    }

    /// Appends all of `records` or none. They must follow the last record; an empty log may start at any index after
    /// the purged ones. They are readable on return, and durable once [`Self::durable`] reaches the returned position.
    ///
    /// # Errors
    /// See [`AppendError`]. Nothing was appended.
    pub fn append(&self, records: Vec<Record>) -> Result<Position, AppendError> {
        let is_empty = records.is_empty();
        let mut inner = self.inner.lock();
        inner.append(records, self.config)?;

        // An empty batch writes no frame, so no sync would reach a position of its own.
        Ok(if is_empty { inner.position } else { inner.advance() })
    }

    /// Drops all records after `last`, or all records if it is `None`. The truncation is ordered and synced like a
    /// record.
    ///
    /// # Errors
    /// See [`AppendError`]. Nothing was dropped.
    pub fn truncate_after(&self, last: Option<u64>) -> Result<Position, AppendError> {
        let mut inner = self.inner.lock();
        let from = last.map_or(0, |last| last.saturating_add(1));
        if from >= inner.state.next() {
            // Earlier changes may not be durable yet, such as the truncation that made this one unnecessary.
            return Ok(inner.position);
        }

        // The frame comes first, here and for all metadata. It can be rejected, and it can start a segment, whose
        // checkpoint must hold the state from before the change.
        inner.append_meta(self.config, kind::TRUNCATE, from, &[])?;
        inner.state.truncate(from);
        Ok(inner.advance())
    }

    /// Drops all records up to `index`, and stores `mark`, such as that record's ID. If `index` is beyond the last
    /// record, the log continues after it. Files are deleted at the next sync. Purging an already purged index does
    /// nothing.
    ///
    /// # Errors
    /// See [`AppendError`]. Nothing was dropped.
    pub fn purge_to(&self, index: u64, mark: Bytes) -> Result<Position, AppendError> {
        let mut inner = self.inner.lock();
        if inner.state.meta.purged.as_ref().is_some_and(|(purged, _)| *purged >= index) {
            return Ok(inner.position);
        }

        inner.append_meta(self.config, kind::PURGE, index, &mark)?;
        inner.state.purge(index, mark);
        Ok(inner.advance())
    }

    /// Sets the vote. Wait until it is durable before responding to any peer.
    ///
    /// # Errors
    /// See [`AppendError`]. The vote is unchanged.
    pub fn set_vote(&self, vote: Bytes) -> Result<Position, AppendError> {
        let mut inner = self.inner.lock();
        inner.append_meta(self.config, kind::VOTE, 0, &vote)?;
        inner.state.meta.vote = Some(vote);
        Ok(inner.advance())
    }

    /// Sets the committed mark. It is written with the next sync, and callers need not wait for it.
    ///
    /// # Errors
    /// See [`AppendError`]. The mark is unchanged.
    pub fn set_committed(&self, committed: Bytes) -> Result<Position, AppendError> {
        let mut inner = self.inner.lock();
        inner.append_meta(self.config, kind::COMMITTED, 0, &committed)?;
        inner.state.meta.committed = Some(committed);
        Ok(inner.advance())
    }

    /// Returns the latest vote.
    #[must_use]
    pub fn vote(&self) -> Option<Bytes> {
        self.inner.lock().state.meta.vote.clone()
    }

    /// Returns the latest committed mark.
    #[must_use]
    pub fn committed(&self) -> Option<Bytes> {
        self.inner.lock().state.meta.committed.clone()
    }

    /// Returns the last purged index and its mark.
    #[must_use]
    pub fn purged(&self) -> Option<(u64, Bytes)> {
        self.inner.lock().state.meta.purged.clone()
    }

    /// Returns the index range of the records. If there are none, the empty range starts at the next index.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        let inner = self.inner.lock();
        inner.state.first()..inner.state.next()
    }

    /// Returns the position up to which changes are durable.
    #[must_use]
    pub fn durable(&self) -> Position {
        self.inner.lock().durable
    }

    /// Returns whether every change is durable.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let inner = self.inner.lock();
        inner.durable == inner.position
    }

    /// Returns whether the disk is full or the log is using its reserve. Callers should reject new work until it is
    /// false. Each [`Log::sync`] checks again.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let inner = self.inner.lock();
        inner.full || inner.space != ReserveLevel::Intact
    }

    /// Returns whether the remaining space is needed for votes and other metadata. Callers should then reject even
    /// replicated records.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        let inner = self.inner.lock();
        inner.full || inner.space == ReserveLevel::Low
    }

    /// Sets how many bytes are reserved for the next snapshot, from the next sync on. Without them a log that fills its
    /// disk could never be compacted.
    pub fn reserve_for_snapshot(&self, bytes: u64) {
        self.inner.lock().snapshot_bytes = bytes;
    }

    /// Releases the reserved space while a snapshot is written. Blocks while a sync is running, and so does dropping the
    /// result.
    #[must_use]
    pub fn release_for_snapshot(&self) -> SnapshotSpace<'_> {
        let mut writer = self.writer.lock();
        let is_full = self.is_full();
        // This is disk I/O, so `inner` is locked only afterwards.
        writer.reserve.begin_snapshot(self.disk.as_ref(), is_full);

        let mut inner = self.inner.lock();
        inner.space = reserve_level(&writer.reserve);
        if is_full {
            // Only whole segments are freed, and never the newest one.
            inner.close_segment();
        }

        SnapshotSpace(self)
    }

    /// Returns the first index of the longest suffix with at most `records` records and `bytes` bytes. Takes about 1 ns
    /// per record.
    #[must_use]
    pub fn start_of_newest(&self, records: u64, bytes: u64) -> u64 {
        self.inner.lock().state.start_of_newest(records, bytes)
    }

    /// Writes and syncs all pending changes, and returns the durable position. Concurrent calls are serialized. Also
    /// detects freed disk space.
    ///
    /// # Errors
    /// See [`SyncError`].
    pub fn sync(&self) -> Result<Position, SyncError> {
        let mut writer = self.writer.lock();
        self.next_sync_step();
        let synced = self.sync_pending(&mut writer);
        self.next_sync_step();

        // Also after a failed or empty sync, because this is how freed space is noticed. The log's share comes first:
        // new work is rejected until it is complete.
        writer.reserve.restore(self.disk.as_ref());
        let snapshot_bytes = self.inner.lock().snapshot_bytes;
        writer.try_reserve_for_snapshot(self.disk.as_ref(), snapshot_bytes);
        self.inner.lock().space = reserve_level(&writer.reserve);

        synced
    }

    fn sync_pending(&self, writer: &mut Writer) -> Result<Position, SyncError> {
        // `inner` is released before the disk is used. Changes that arrive from here on belong to the next sync.
        let batch = {
            let mut inner = self.inner.lock();

            // After a failed sync the kernel may have marked the pages clean, so a later success would prove nothing.
            if let Some(failed) = &inner.failed {
                return Err(SyncError::Failed(failed.clone()));
            }
            if inner.chunks.is_empty() {
                return Ok(inner.durable);
            }

            SyncBatch {
                chunks: std::mem::take(&mut inner.chunks),
                position: inner.position,
                dead_segments: inner.state.dead_segments(inner.end.number),
            }
        };

        let needed = batch.chunks.iter().map(|chunk| chunk.bytes.len() as u64).sum();
        let mut written = self.write(writer, &batch.chunks);
        if matches!(written, Err(DiskError::Full { .. })) && writer.reserve.lend(self.disk.as_ref(), needed) {
            written = self.write(writer, &batch.chunks);
        }
        self.next_sync_step();

        match written {
            Ok(()) => Ok(self.finish_sync(writer, batch)),
            Err(error) => Err(self.inner.lock().requeue(batch.chunks, &error)),
        }
    }

    /// Writes the chunks in order. A segment is durable before the next one's file appears. Safe to repeat.
    fn write(&self, writer: &mut Writer, chunks: &VecDeque<Chunk>) -> Result<(), DiskError> {
        for (index, chunk) in chunks.iter().enumerate() {
            self.next_sync_step();
            let file = names::segment(chunk.segment);

            // Recovery treats a segment without a readable checkpoint as corruption, so it must never appear half
            // written.
            if chunk.offset == 0 {
                create_atomically(self.disk.as_ref(), &file, &chunk.bytes)?;
                continue;
            }

            self.disk.write_at(&file, chunk.offset, &chunk.bytes)?;
            if index + 1 == chunks.len() {
                self.prewrite(writer, &file, chunk)?;
            }

            // One sync covers all chunks of a segment. It cannot wait until the end, because the next segment's
            // checkpoint declares this one durable.
            let is_last_of_segment = chunks.get(index + 1).is_none_or(|next| next.segment != chunk.segment);
            if is_last_of_segment {
                self.sync_segment(&file)?;
            }
        }
        Ok(())
    }

    /// Writes zeros after the newest chunk, if it has used up the earlier ones.
    fn prewrite(&self, writer: &mut Writer, file: &str, newest: &Chunk) -> Result<(), DiskError> {
        let bytes = self.config.prewrite_bytes;
        let end = Mark { segment: newest.segment, offset: newest.offset + newest.bytes.len() as u64 };

        // The zeros cost as much as the frames that replace them, so only small writes gain.
        let is_small = newest.bytes.len() < bytes / PREWRITTEN_SYNCS_MIN;
        if !is_small || end <= writer.prewritten || self.is_full() {
            return Ok(());
        }

        writer.prewritten = Mark { offset: end.offset + bytes as u64, ..end };
        match self.disk.write_at(file, end.offset, &vec![0; bytes]) {
            Err(DiskError::Full { .. }) => Ok(()),
            written => written,
        }
    }

    fn sync_segment(&self, file: &str) -> Result<(), DiskError> {
        let began = Instant::now();
        self.disk.sync(file)?;

        if let Some(observer) = self.observer.get() {
            observer(began.elapsed());
        }
        Ok(())
    }

    /// Publishes a batch that is on disk, and does the work that had to wait for that. Returns its position.
    fn finish_sync(&self, writer: &mut Writer, batch: SyncBatch) -> Position {
        let SyncBatch { mut chunks, position, dead_segments } = batch;

        let mut inner = self.inner.lock();
        let mark = inner.mark_durable(&chunks, position, self.config.cache_bytes);
        if let Some(last) = chunks.pop_back() {
            inner.keep_buffer(last.bytes);
        }
        let is_idle = inner.chunks.is_empty();
        drop(inner);

        // The mark follows the sync, so it never overstates. A busy log saves the write, because the frames of its next
        // syncs record how much is durable.
        if is_idle {
            writer.mark(self.disk.as_ref(), mark);
        }

        // Only now are the purges and truncations durable that emptied these segments. Deleting a file earlier would
        // look like a lost segment after a crash.
        for number in dead_segments {
            // Skipping one would leave a gap. The next sync that writes anything retries.
            if self.drop_segment(number).is_err() {
                break;
            }
            writer.attempted = None;
        }
        position
    }

    /// Deletes a segment durably before the next one, so that a crash never leaves a gap.
    fn drop_segment(&self, number: u64) -> Result<(), DiskError> {
        names::remove_if_exists(self.disk.as_ref(), &names::segment(number))?;
        self.disk.sync_directory()?;

        // The segment is forgotten last, so that it is still listed as dead if a step above fails.
        let mut inner = self.inner.lock();
        inner.state.remove_segment(number);
        inner.file_keys.remove(&number);
        Ok(())
    }
}

fn reserve_level(reserve: &Reserve) -> ReserveLevel {
    match (reserve.is_low(), reserve.is_short()) {
        (true, _) => ReserveLevel::Low,
        (false, true) => ReserveLevel::Short,
        (false, false) => ReserveLevel::Intact,
    }
}

impl Writer {
    /// Writes the durable mark. A failure only weakens the distinction between corruption and a torn tail.
    fn mark(&mut self, disk: &dyn Disk, mark: Mark) {
        self.mark_prepared = self.mark_prepared || durable_mark::prepare(disk).is_ok();
        if self.mark_prepared {
            self.generation += 1;
            let _ = durable_mark::write(disk, self.generation, mark);
        }
    }

    /// Reserves space for the next snapshot, unless the log's own share is short or this size was already tried.
    fn try_reserve_for_snapshot(&mut self, disk: &dyn Disk, bytes: u64) {
        if bytes == 0 || self.reserve.is_short() || self.attempted == Some(bytes) {
            return;
        }

        self.attempted = Some(bytes);
        self.reserve.reserve_for_snapshot(disk, bytes);
    }
}

/// Creates a file atomically and durably.
fn create_atomically(disk: &dyn Disk, file: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let temporary = names::temporary(file);

    // An attempt that ran out of space may have left the file behind.
    names::remove_if_exists(disk, &temporary)?;
    disk.create(&temporary)?;
    disk.write_at(&temporary, 0, bytes)?;

    // The content is synced before the rename. Otherwise a crash could leave the final name on an incomplete file.
    disk.sync(&temporary)?;
    disk.rename(&temporary, file)?;

    // The rename itself is durable only once the directory is synced.
    disk.sync_directory()
}
