//! The in-memory part of a log, including the encrypted frames that wait to be written, in order. Performs no disk I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::durable_mark::Mark;
use super::recover::{End, RecoveredLog};
use super::state::{Location, State};
use super::wire::{Checkpoint, kind};
use super::{AppendError, Config, MAX_MARK, Position, Record, SyncError};
use crate::disk::DiskError;
use crate::envelope::{FRAME_OVERHEAD, FileHeader, FileKey, FileKind, FrameMeta, MAX_PAYLOAD};
use crate::keys::{KeyRing, Salts};

/// Maximum size of a write buffer that is reused. Larger ones are freed.
const MAX_REUSED_BUFFER: usize = 1 << 20;

/// How much of the log's disk reserve is left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReserveLevel {
    #[default]
    Intact,
    /// Part of it is in use.
    Short,
    /// More than half is in use.
    Low,
}

/// The state behind the log's `inner` lock.
pub(super) struct Inner {
    pub(super) state: State,
    keys: KeyRing,
    salts: Salts,
    /// The key of each existing segment, by number.
    pub(super) file_keys: BTreeMap<u64, Arc<FileKey>>,
    /// The end of the newest segment, including unwritten frames.
    pub(super) end: End,
    /// Whether the newest segment may be appended to, which requires that this process created it.
    is_appendable: bool,
    /// Durable bytes of the newest segment.
    synced: u64,
    /// The segment and offset up to which data is durable.
    written: Mark,
    /// The frames that no sync has taken yet, in write order.
    pub(super) chunks: VecDeque<Chunk>,
    /// The size of all unsynced chunks, including those of a running sync.
    pending_bytes: usize,
    /// An empty buffer for the next chunk.
    spare: Vec<u8>,
    /// The position of the latest change.
    pub(super) position: Position,
    pub(super) durable: Position,
    /// Whether the last sync failed because the disk is full.
    pub(super) full: bool,
    pub(super) space: ReserveLevel,
    /// The space that the next snapshot needs, in bytes.
    pub(super) snapshot_bytes: u64,
    /// The error of a failed write or sync. It is returned until the log is reopened.
    pub(super) failed: Option<Arc<str>>,
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let records = self.state.first()..self.state.next();
        formatter.debug_struct("Inner").field("records", &records).field("end", &self.end).finish_non_exhaustive()
    }
}

/// Encrypted bytes to write at one offset of a segment.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) bytes: Vec<u8>,
}

impl Inner {
    /// Creates the state from a recovered log, with no pending changes.
    pub(super) fn new(recovered: RecoveredLog, keys: KeyRing, salts: Salts) -> Self {
        let end = recovered.end;
        Self {
            state: recovered.state,
            keys,
            salts,
            file_keys: recovered.file_keys,
            synced: end.offset,
            written: Mark { segment: end.number, offset: end.offset },
            end,
            // A crash may have torn the last segment's tail. Appending there would reuse the nonces of the lost frames.
            is_appendable: false,
            chunks: VecDeque::new(),
            pending_bytes: 0,
            spare: Vec::new(),
            position: Position(0),
            durable: Position(0),
            full: false,
            space: ReserveLevel::default(),
            snapshot_bytes: 0,
            failed: None,
        }
    }

    /// Appends all of `records` or none.
    pub(super) fn append(&mut self, records: Vec<Record>, config: Config) -> Result<(), AppendError> {
        // Every step that can fail comes before the first record is sealed.
        check_batch(&self.state, &records)?;
        self.admit(config.pending_bytes)?;
        if !records.is_empty() {
            self.rotate_if_due(config.segment_bytes)?;
        }

        for record in records {
            let location = self.seal(kind::APPEND, record.index, &record.payload);
            self.state.push(record, location);
        }

        self.evict(config.cache_bytes);
        Ok(())
    }

    /// Checks that the log accepts another change. Its size does not count, so a batch above the limit can get in.
    fn admit(&self, limit: usize) -> Result<(), AppendError> {
        if let Some(failed) = &self.failed {
            return Err(AppendError::Failed(failed.clone()));
        }

        let waiting = self.pending_bytes;
        if waiting < limit {
            return Ok(());
        }

        Err(if self.full { AppendError::Full { waiting } } else { AppendError::Backlog { waiting } })
    }

    /// Appends a metadata frame.
    pub(super) fn append_meta(
        &mut self,
        config: Config,
        kind: u8,
        index: u64,
        payload: &[u8],
    ) -> Result<(), AppendError> {
        let bytes = payload.len();
        if bytes > MAX_MARK {
            return Err(AppendError::TooLarge { bytes, limit: MAX_MARK });
        }

        self.admit(config.pending_bytes)?;
        self.rotate_if_due(config.segment_bytes)?;
        self.seal(kind, index, payload);
        Ok(())
    }

    /// Makes the next change start a new segment.
    pub(super) fn close_segment(&mut self) {
        self.is_appendable = false;
    }

    /// Starts a new segment if the newest one is closed or has reached its size.
    fn rotate_if_due(&mut self, segment_bytes: u64) -> Result<(), AppendError> {
        if self.is_appendable && self.end.offset < segment_bytes {
            return Ok(());
        }

        let salt = (self.salts)().ok_or(AppendError::NoSalt)?;
        let (key_id, master_key) = self.keys.active();
        let number = self.end.number + 1;
        let header = FileHeader { kind: FileKind::Log, key: key_id, number, salt };
        let key = Arc::new(FileKey::derive(master_key, &header));

        // This describes the previous segment, so it is built before `end` moves to the new one.
        let checkpoint = Checkpoint {
            previous_end: self.end.offset,
            previous_frames: self.end.frames,
            first: self.state.first(),
            next: self.state.next(),
            meta: self.state.meta.clone(),
        };

        let bytes = header.encode().to_vec();
        self.end = End { number, offset: bytes.len() as u64, frames: 0 };
        self.synced = 0;
        self.is_appendable = true;
        self.pending_bytes += bytes.len();
        self.chunks.push_back(Chunk { segment: number, offset: 0, bytes });
        self.file_keys.insert(number, key);
        self.state.add_segment(number);

        self.seal(kind::CHECKPOINT, 0, &checkpoint.encode());
        Ok(())
    }

    /// Encrypts one frame and appends it to the newest segment's pending bytes.
    fn seal(&mut self, kind: u8, index: u64, payload: &[u8]) -> Location {
        let End { number: segment, offset, frames } = self.end;
        if self.chunks.back().is_none_or(|chunk| chunk.segment != segment) {
            self.chunks.push_back(Chunk { segment, offset, bytes: std::mem::take(&mut self.spare) });
        }

        let chunk = self.chunks.back_mut().expect("a chunk was just added");
        // Each frame records how much of the file was durable before it, which recovery uses as proof.
        let meta = FrameMeta { kind, sequence: frames, index, synced: self.synced, offset };
        self.file_keys[&segment].seal(meta, payload, &mut chunk.bytes);

        let size = payload.len() + FRAME_OVERHEAD;
        self.pending_bytes += size;
        self.end = End { number: segment, offset: offset + size as u64, frames: frames + 1 };
        Location { segment, offset, length: payload.len() as u32 }
    }

    /// Counts one change, and returns its position.
    pub(super) fn advance(&mut self) -> Position {
        self.position.0 += 1;
        self.position
    }

    fn evict(&mut self, limit: usize) {
        self.state.evict(limit, self.written);
    }

    /// Records that `chunks` have been synced, and returns the end of the durable data.
    pub(super) fn mark_durable(&mut self, chunks: &VecDeque<Chunk>, position: Position, cache_bytes: usize) -> Mark {
        self.pending_bytes -= chunks.iter().map(|chunk| chunk.bytes.len()).sum::<usize>();
        self.durable = position;
        self.full = false;

        if let Some(last) = chunks.back() {
            self.written = Mark { segment: last.segment, offset: last.offset + last.bytes.len() as u64 };

            // If a new segment was started during the sync, none of that one is durable yet.
            if last.segment == self.end.number {
                self.synced = self.written.offset;
            }
        }

        // The records of these chunks can now be read from disk, so they may leave the cache.
        self.evict(cache_bytes);
        self.written
    }

    /// Keeps a synced chunk's buffer for the next chunk.
    pub(super) fn keep_buffer(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() <= MAX_REUSED_BUFFER {
            buffer.clear();
            self.spare = buffer;
        }
    }

    /// Requeues chunks that could not be written, ahead of any newer ones.
    pub(super) fn requeue(&mut self, mut chunks: VecDeque<Chunk>, error: &DiskError) -> SyncError {
        // The frames are not encrypted again. A retry writes the same bytes at the same offsets, so no nonce is reused.
        chunks.append(&mut self.chunks);
        self.chunks = chunks;

        if matches!(error, DiskError::Full { .. }) {
            self.full = true;
            return SyncError::Full;
        }

        let reason: Arc<str> = describe(error).into();
        self.failed = Some(reason.clone());
        SyncError::Failed(reason)
    }
}

/// Formats an error with its source on one line, to be returned to every later caller.
fn describe(error: &DiskError) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

/// Checks that the records follow the log and each other, and that none is too large.
fn check_batch(state: &State, records: &[Record]) -> Result<(), AppendError> {
    let mut previous: Option<u64> = None;
    for record in records {
        let expected = previous.map_or(state.next(), |index| index + 1);
        let follows = if previous.is_some() { record.index == expected } else { state.accepts(record.index) };
        if !follows {
            return Err(AppendError::Gap { index: record.index, expected });
        }
        previous = Some(record.index);

        let bytes = record.payload.len();
        if bytes > MAX_PAYLOAD {
            return Err(AppendError::TooLarge { bytes, limit: MAX_PAYLOAD });
        }
    }
    Ok(())
}
