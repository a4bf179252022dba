//! Opens a log: replays the segments, distinguishes a torn tail from corruption (see [`super`]), and makes the
//! surviving data durable before it is used.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Record;
use super::durable_mark::{self, Mark};
use super::state::{Location, State};
use super::wire::{Checkpoint, kind};
use crate::damage::{OpenError, damaged, open_header};
use crate::disk::{Disk, DiskError};
use crate::envelope::{FILE_HEADER, FRAME_HEADER, FRAME_MAGIC, FRAME_OVERHEAD, FileKey, FileKind, Frame, FrameFault};
use crate::keys::KeyRing;
use crate::names::{self, Name};

/// Maximum size of a checkpoint: three marks and a few integers.
const MAX_CHECKPOINT: usize = 3 * super::MAX_MARK + 128;

/// A report on opening a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Number of segments read.
    pub segments: usize,
    /// The discarded torn tail, if any. This is normal after a crash.
    pub tail: Option<CutTail>,
}

/// Bytes that were being written during a crash and, as far as can be known, were never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutTail {
    /// The affected file.
    pub file: String,
    /// Offset at which the tail starts.
    pub offset: u64,
    /// Number of bytes discarded, without any zeros at the end.
    pub bytes: u64,
}

/// Where a segment ends.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct End {
    pub(crate) number: u64,
    pub(crate) offset: u64,
    pub(crate) frames: u64,
}

/// A recovered log.
pub(super) struct RecoveredLog {
    pub(super) state: State,
    pub(super) file_keys: BTreeMap<u64, Arc<FileKey>>,
    pub(super) end: End,
    /// The generation of the newest durable mark.
    pub(super) generation: u64,
    pub(super) report: Recovery,
}

/// A segment's key and checkpoint.
struct SegmentHead {
    number: u64,
    file: String,
    key: Arc<FileKey>,
    checkpoint: Checkpoint,
}

/// Reads the whole log. Changes nothing until all of it is verified.
pub(super) fn run(disk: &dyn Disk, keys: &KeyRing, cache_bytes: usize) -> Result<RecoveredLog, OpenError> {
    let LogFiles { segments, temporaries } = list_files(disk)?;
    let (generation, mark) = durable_mark::read(disk)?;
    check_presence(&segments, mark)?;

    // All checkpoints are read first, because each segment's end is recorded in the next one.
    let heads: Vec<SegmentHead> =
        segments.iter().map(|number| SegmentHead::read(disk, keys, *number)).collect::<Result<_, _>>()?;

    // Later checkpoints only repeat what the frames before them say, so only the first one provides state.
    let mut state = State::default();
    if let Some(Checkpoint { meta, first, next, .. }) = heads.first().map(|head| &head.checkpoint) {
        state.assume(meta.clone(), *first, *next);
    }

    let mut log = RecoveredLog {
        state,
        file_keys: BTreeMap::new(),
        end: End::default(),
        generation,
        report: Recovery::default(),
    };
    for (index, head) in heads.iter().enumerate() {
        log.replay(disk, head, heads.get(index + 1), mark, cache_bytes)?;
    }

    // The first checkpoint may list records in deleted segments. The replay must have purged or truncated them all.
    if let (Some(index), Some(head)) = (log.state.missing(), heads.first()) {
        return Err(damaged(&head.file, 0, Some(index), "an earlier segment with this record is missing"));
    }

    // Everything is verified, so the directory may be changed from here on.
    for name in temporaries {
        names::remove_if_exists(disk, &name)?;
    }
    log.make_durable(disk, mark)?;
    Ok(log)
}

/// The log's files in a directory.
#[derive(Default)]
struct LogFiles {
    /// The segment numbers, in order.
    segments: Vec<u64>,
    /// Segments that a crash left unfinished.
    temporaries: Vec<String>,
}

fn list_files(disk: &dyn Disk) -> Result<LogFiles, OpenError> {
    let mut files = LogFiles::default();
    for file in disk.list()? {
        match names::classify(&file) {
            Name::Segment(number) => files.segments.push(number),
            // The other temporary files are the reserve and unfinished snapshots.
            Name::Temporary if file.starts_with("log-") => files.temporaries.push(file),
            Name::Unknown => return Err(OpenError::UnknownFile { file }),
            Name::Lock | Name::DurableMark | Name::Snapshot(_) | Name::Temporary | Name::Foreign => {}
        }
    }

    files.segments.sort_unstable();
    Ok(files)
}

/// Checks that no segment is missing in the middle, and that the one named by the durable mark exists.
fn check_presence(numbers: &[u64], mark: Mark) -> Result<(), OpenError> {
    let hole = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]).map(|pair| pair[0] + 1);

    // Without the mark, a log that has lost its newest segments would look complete.
    let lost = (mark.segment > numbers.last().copied().unwrap_or(0)).then_some(mark.segment);

    match hole.or(lost) {
        Some(number) => Err(damaged(&names::segment(number), 0, None, "this file is missing")),
        None => Ok(()),
    }
}

impl SegmentHead {
    fn read(disk: &dyn Disk, keys: &KeyRing, number: u64) -> Result<Self, OpenError> {
        let file = names::segment(number);
        let mut bytes = vec![0; FILE_HEADER + FRAME_OVERHEAD + MAX_CHECKPOINT];
        let length = disk.read_at(&file, 0, &mut bytes)?;
        bytes.truncate(length);

        let (header, key) = open_header(keys, &file, &bytes, FileKind::Log, number)?;
        let unreadable = || damaged(&file, FILE_HEADER as u64, None, "the segment's checkpoint is not readable");

        let checkpoint = match key.open(FILE_HEADER as u64, &mut bytes[FILE_HEADER..]) {
            Ok((Frame { kind: kind::CHECKPOINT, sequence: 0, .. }, payload)) => Checkpoint::decode(payload),
            Ok(_) | Err(FrameFault::Damaged) => None,
            // The checksums hold, so the bytes are as they were written, and the key must be wrong.
            Err(FrameFault::Forged) => return Err(OpenError::WrongKey { file, key: header.key }),
        };

        Ok(Self { number, checkpoint: checkpoint.ok_or_else(unreadable)?, key: Arc::new(key), file })
    }
}

impl RecoveredLog {
    /// Replays one segment and checks where it ends.
    fn replay(
        &mut self,
        disk: &dyn Disk,
        head: &SegmentHead,
        next: Option<&SegmentHead>,
        mark: Mark,
        cache_bytes: usize,
    ) -> Result<(), OpenError> {
        let mut bytes = read_whole(disk, &head.file)?;
        let length = bytes.len() as u64;

        // A torn tail stays in its file. The next segment's checkpoint says where the valid frames end.
        let limit = next.map_or(length, |next| next.checkpoint.previous_end.min(length));

        self.state.add_segment(head.number);
        let end = self.scan(head, &mut bytes, limit)?;

        let verdict = match next {
            Some(next) => check_closed_segment(end, &next.checkpoint),
            None => check_last_segment(end, mark, &head.key, &mut bytes),
        };
        verdict.map_err(|what| damaged(&head.file, end.offset, Some(self.state.next()), what))?;

        // Zeros at the end were written ahead, and are no sign of a crash.
        let last_written = bytes[end.offset as usize..].iter().rposition(|byte| *byte != 0);
        if let Some(last_written) = last_written.filter(|_| next.is_none()) {
            let tail = CutTail { file: head.file.clone(), offset: end.offset, bytes: last_written as u64 + 1 };
            self.report.tail = Some(tail);
        }

        // All of this segment is on disk, so any of its records may leave the cache.
        self.state.evict(cache_bytes, Mark { segment: head.number + 1, offset: 0 });
        self.file_keys.insert(head.number, head.key.clone());
        self.report.segments += 1;
        self.end = end;
        Ok(())
    }

    /// Applies valid frames up to `limit`, and returns where the first invalid one starts.
    fn scan(&mut self, head: &SegmentHead, bytes: &mut [u8], limit: u64) -> Result<End, OpenError> {
        let mut end = End { number: head.number, offset: FILE_HEADER as u64, frames: 0 };
        while end.offset < limit {
            let start = end.offset as usize;
            // The caller decides whether an invalid frame is a torn tail or corruption.
            let Ok((frame, payload)) = head.key.open(end.offset, &mut bytes[start..limit as usize]) else { break };
            if frame.sequence != end.frames {
                break;
            }

            let payload = Bytes::copy_from_slice(payload);
            // This frame is authentic, so no crash explains a contradiction.
            if !self.apply(head.number, end.offset, frame, payload) {
                let what = "the record contradicts those before it";
                return Err(damaged(&head.file, end.offset, Some(frame.index), what));
            }

            end.offset += frame.size() as u64;
            end.frames += 1;
        }
        Ok(end)
    }

    /// Applies a frame to the state. Returns false if the frame is not possible at this point.
    fn apply(&mut self, segment: u64, offset: u64, frame: Frame, payload: Bytes) -> bool {
        let state = &mut self.state;
        let index = frame.index;

        match frame.kind {
            kind::CHECKPOINT => return frame.sequence == 0,
            kind::APPEND if state.accepts(index) => {
                let location = Location { segment, offset, length: frame.length };
                state.push(Record { index, payload }, location);
            }
            kind::TRUNCATE => state.truncate(index),
            kind::PURGE => state.purge(index, payload),
            kind::VOTE => state.meta.vote = Some(payload),
            kind::COMMITTED => state.meta.committed = Some(payload),
            _ => return false,
        }
        true
    }

    /// Makes the recovered data durable. Data left by a crashed process may be only in the page cache, where pages
    /// whose sync failed look clean. So the bytes after the mark are rewritten in place and synced.
    fn make_durable(&mut self, disk: &dyn Disk, mark: Mark) -> Result<(), DiskError> {
        // Segments are numbered from 1, so this is a new log.
        if self.end.number == 0 {
            return Ok(());
        }

        let file = names::segment(self.end.number);
        // Earlier segments were synced before this one appeared. The rewrite changes no byte, so it reuses no nonce.
        let from = if mark.segment == self.end.number { mark.offset } else { 0 };
        if from < self.end.offset {
            let mut tail = vec![0; (self.end.offset - from) as usize];
            disk.read_at(&file, from, &mut tail)?;
            disk.write_at(&file, from, &tail)?;
        }

        // A process that crashed after a rename may not have synced the directory either.
        disk.sync(&file)?;
        disk.sync_directory()
    }
}

/// Checks that a segment ends where its successor's checkpoint says. The error is the text for [`crate::Damage::what`].
fn check_closed_segment(end: End, successor: &Checkpoint) -> Result<(), &'static str> {
    if end.offset != successor.previous_end || end.frames != successor.previous_frames {
        return Err("a later file shows that this was acknowledged, and it fails verification");
    }
    Ok(())
}

/// Checks that nothing after the valid frames of the last segment is known to have been acknowledged.
fn check_last_segment(end: End, mark: Mark, key: &FileKey, bytes: &mut [u8]) -> Result<(), &'static str> {
    if mark.segment == end.number && end.offset < mark.offset {
        return Err("it was acknowledged as durable, and is lost or fails verification");
    }

    // The mark is never synced and may be outdated, so the frames after the damage are asked too.
    if end.offset < bytes.len() as u64 && proven_durable(key, bytes, end.offset) {
        return Err("later records prove that this was acknowledged, and it fails verification");
    }
    Ok(())
}

/// Returns whether a valid frame after the corruption shows that the file was durable beyond it.
fn proven_durable(key: &FileKey, bytes: &mut [u8], damage: u64) -> bool {
    // The damaged frame's length cannot be trusted, so later frames are found by their magic bytes.
    let mut offset = damage as usize + 1;
    while let Some(skip) = bytes.get(offset..).and_then(find_frame_magic) {
        offset += skip;

        // A later frame of the same sync proves nothing, because a crash can persist unsynced writes in any order. A
        // header that claims more counts only if the frame's tag confirms it.
        let claims_durable = key.header(&bytes[offset..]).is_some_and(|frame| frame.synced > damage);
        if claims_durable && key.open(offset as u64, &mut bytes[offset..]).is_ok() {
            return true;
        }

        offset += if claims_durable { FRAME_HEADER } else { 1 };
    }
    false
}

fn find_frame_magic(bytes: &[u8]) -> Option<usize> {
    bytes.windows(FRAME_MAGIC.len()).position(|window| window == FRAME_MAGIC)
}

fn read_whole(disk: &dyn Disk, file: &str) -> Result<Vec<u8>, DiskError> {
    let length = disk.length(file)?;
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
    let read = disk.read_at(file, 0, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes)
}
