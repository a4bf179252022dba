//! Snapshot files, written atomically and streamed in bounded chunks.
//!
//! A snapshot consists of a metadata frame, content frames, and an end frame with the total size, in the encrypted
//! format of `envelope.rs`. It is written under a temporary name, synced and renamed, and then the older snapshots are
//! deleted. Its content is opaque.
//!
//! If the newest snapshot fails verification, that is an error. An older one is never used instead, because the log was
//! purged based on the newest. A reader can finish a snapshot even if it is replaced in the meantime.

use std::sync::Arc;

use bytes::Bytes;

use crate::damage::{OpenError, damaged, open_header};
use crate::disk::{Disk, DiskError, OpenFile};
use crate::envelope::{FILE_HEADER, FRAME_OVERHEAD, FileHeader, FileKey, FileKind, FrameFault, FrameMeta, u64_at};
use crate::keys::{KeyRing, Salts};
use crate::names::{self, Name};

/// Content bytes per chunk: large enough that encryption outweighs call overhead, and small relative to a node's
/// memory.
pub const CHUNK: usize = 256 << 10;
/// Bytes written between syncs of a snapshot file, which bounds how long a log sync on the same disk waits.
const SYNC_BYTES: u64 = 32 << 20;
/// Maximum size of a snapshot's metadata, which is a log ID and a membership.
pub const MAX_META: usize = CHUNK;

mod kind {
    pub(super) const META: u8 = 1;
    pub(super) const CHUNK: u8 = 2;
    /// Payload: total bytes of content.
    pub(super) const END: u8 = 3;
}

/// An error while writing a snapshot. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The metadata exceeds [`MAX_META`].
    #[error("metadata of {bytes} bytes exceeds a snapshot's limit of {MAX_META}")]
    TooLarge {
        /// The actual size.
        bytes: usize,
    },
    /// No random salt is available for the file.
    #[error("no random bytes are available for a new snapshot")]
    NoSalt,
    /// The disk is full or failed.
    #[error("the snapshot cannot be written")]
    Disk(#[from] DiskError),
}

/// The snapshots in one directory, which may also hold a log.
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    keys: KeyRing,
    salts: Salts,
    /// The highest file number used so far. Each writer takes the next, even if it never finishes.
    newest: u64,
}

impl std::fmt::Debug for Snapshots {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Snapshots").field("newest", &self.newest).finish_non_exhaustive()
    }
}

impl Snapshots {
    /// Opens the directory and removes unfinished snapshots.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn open(disk: Arc<dyn Disk>, keys: KeyRing, salts: Salts) -> Result<Self, DiskError> {
        for name in disk.list()? {
            // The other temporary files belong to the log.
            if name.starts_with("snapshot-") && names::classify(&name) == Name::Temporary {
                names::remove_if_exists(disk.as_ref(), &name)?;
            }
        }

        let newest = finished_numbers(disk.as_ref())?.into_iter().max().unwrap_or(0);
        Ok(Self { disk, keys, salts, newest })
    }

    /// Starts a snapshot, which becomes visible with [`SnapshotWriter::finish`].
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub fn begin(&mut self, meta: &[u8]) -> Result<SnapshotWriter, SnapshotError> {
        if meta.len() > MAX_META {
            return Err(SnapshotError::TooLarge { bytes: meta.len() });
        }

        let salt = (self.salts)().ok_or(SnapshotError::NoSalt)?;
        let number = self.newest + 1;
        let (key_id, master_key) = self.keys.active();
        let header = FileHeader { kind: FileKind::Snapshot, key: key_id, number, salt };
        let key = FileKey::derive(master_key, &header);

        let file = names::temporary(&names::snapshot(number));
        self.disk.create(&file)?;
        self.newest = number;

        // The writer exists before the first write, so that dropping it removes the file if that write fails.
        let mut writer = SnapshotWriter {
            disk: self.disk.clone(),
            key,
            number,
            file,
            offset: 0,
            frames: 0,
            total: 0,
            synced: 0,
            buffer: Vec::new(),
            stage: Stage::Open,
        };

        writer.append_bytes(&header.encode())?;
        writer.append_frame(kind::META, meta)?;
        Ok(writer)
    }

    /// Opens the newest snapshot, if any. Its content is verified as it is read.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn newest(&self) -> Result<Option<SnapshotReader>, OpenError> {
        let newest = finished_numbers(self.disk.as_ref())?.into_iter().max();
        newest.map(|number| SnapshotReader::open(self.disk.as_ref(), &self.keys, number)).transpose()
    }
}

/// Lists the snapshots that have their final name, in no particular order.
fn finished_numbers(disk: &dyn Disk) -> Result<Vec<u64>, DiskError> {
    let numbers = disk.list()?.into_iter().filter_map(|name| match names::classify(&name) {
        Name::Snapshot(number) => Some(number),
        _ => None,
    });
    Ok(numbers.collect())
}

/// A snapshot being written. Dropping it unfinished removes its file.
#[derive(Debug)]
pub struct SnapshotWriter {
    disk: Arc<dyn Disk>,
    key: FileKey,
    number: u64,
    file: String,
    /// Bytes of the file so far.
    offset: u64,
    frames: u64,
    /// Bytes of content so far.
    total: u64,
    /// Durable bytes of the file.
    synced: u64,
    /// Buffered content of less than one chunk.
    buffer: Vec<u8>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Content may be added.
    Open,
    /// All content is durable under the temporary name.
    Complete,
    /// The file has its final name.
    Finished,
}

impl SnapshotWriter {
    /// Adds content, in pieces of any size.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Disk`], after which the writer must be dropped.
    pub fn write(&mut self, mut content: &[u8]) -> Result<(), SnapshotError> {
        while !content.is_empty() {
            let (head, rest) = content.split_at(content.len().min(CHUNK - self.buffer.len()));
            self.buffer.extend_from_slice(head);
            self.total += head.len() as u64;
            content = rest;

            if self.buffer.len() == CHUNK {
                self.flush_chunk()?;
            }
        }
        Ok(())
    }

    /// Ends the content and makes it durable, so that [`Self::finish`] needs no more space. Nothing may be added
    /// afterwards.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Disk`], after which the writer must be dropped.
    pub fn complete(&mut self) -> Result<(), SnapshotError> {
        if self.stage != Stage::Open {
            return Ok(());
        }

        if !self.buffer.is_empty() {
            self.flush_chunk()?;
        }

        // Without an end frame, a file that is cut off between two frames would look complete.
        self.append_frame(kind::END, &self.total.to_le_bytes())?;
        self.disk.sync(&self.file)?;
        self.stage = Stage::Complete;
        Ok(())
    }

    /// Makes this the newest durable snapshot and removes the older ones. Returns its content size.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Disk`]. Then either the previous snapshot is still the newest, or this one is complete.
    pub fn finish(mut self) -> Result<u64, SnapshotError> {
        // The content is synced before the rename. Otherwise a crash could leave an incomplete file as the newest
        // snapshot.
        self.complete()?;

        self.disk.rename(&self.file, &names::snapshot(self.number))?;
        self.stage = Stage::Finished;

        // The rename must be durable before the older snapshots go, or a crash could leave none.
        self.disk.sync_directory()?;

        // These removals need no sync. A file that comes back after a crash is not the newest, so it is ignored. A
        // higher number belongs to a writer that started later and finished first.
        for older in finished_numbers(self.disk.as_ref())?.into_iter().filter(|number| *number < self.number) {
            names::remove_if_exists(self.disk.as_ref(), &names::snapshot(older))?;
        }
        Ok(self.total)
    }

    fn flush_chunk(&mut self) -> Result<(), SnapshotError> {
        // The buffer is taken only to end the borrow of `self`. Its allocation is kept for the next chunk.
        let mut buffer = std::mem::take(&mut self.buffer);
        self.append_frame(kind::CHUNK, &buffer)?;
        buffer.clear();
        self.buffer = buffer;
        Ok(())
    }

    fn append_frame(&mut self, kind: u8, payload: &[u8]) -> Result<(), SnapshotError> {
        let mut bytes = Vec::new();
        let frame_meta = FrameMeta { kind, sequence: self.frames, index: self.total, synced: 0, offset: self.offset };
        self.key.seal(frame_meta, payload, &mut bytes);
        self.frames += 1;
        self.append_bytes(&bytes)
    }

    fn append_bytes(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.disk.write_at(&self.file, self.offset, bytes)?;
        self.offset += bytes.len() as u64;

        if self.offset - self.synced >= SYNC_BYTES {
            self.disk.sync(&self.file)?;
            self.synced = self.offset;
        }
        Ok(())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if self.stage != Stage::Finished {
            // If this fails, the next open removes the file.
            let _ = self.disk.remove(&self.file);
        }
    }
}

/// A snapshot being read. Each chunk is verified before it is returned. A clone continues independently from the same
/// position.
#[derive(Clone, Debug)]
pub struct SnapshotReader {
    opened: Arc<dyn OpenFile>,
    key: Arc<FileKey>,
    file: String,
    meta: Bytes,
    length: u64,
    offset: u64,
    frames: u64,
    total: u64,
    ended: bool,
}

impl SnapshotReader {
    fn open(disk: &dyn Disk, keys: &KeyRing, number: u64) -> Result<Self, OpenError> {
        let file = names::snapshot(number);
        // The reader keeps this handle, so the file stays readable after a newer snapshot has removed it.
        let opened = disk.open(&file)?;

        let mut bytes = [0; FILE_HEADER];
        let read = opened.read_at(0, &mut bytes)?;
        let (header, key) = open_header(keys, &file, &bytes[..read], FileKind::Snapshot, number)?;

        let length = opened.length()?;
        let mut reader = Self {
            opened,
            key: Arc::new(key),
            file,
            meta: Bytes::new(),
            length,
            offset: FILE_HEADER as u64,
            frames: 0,
            total: 0,
            ended: false,
        };

        // Only the first frame can show a wrong key. Once it has decrypted, any later fault is corruption.
        match reader.next_frame()? {
            Ok((kind::META, meta)) => reader.meta = meta,
            Err(FrameFault::Forged) => return Err(OpenError::WrongKey { file: reader.file, key: header.key }),
            _ => return Err(reader.damaged()),
        }
        Ok(reader)
    }

    /// Returns the metadata that the writer was given.
    #[must_use]
    pub fn meta(&self) -> &Bytes {
        &self.meta
    }

    /// Returns the file size, which is slightly more than the content size.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.length
    }

    /// Returns the next chunk of at most [`CHUNK`] bytes, or `None` after the last.
    ///
    /// # Errors
    /// Returns [`OpenError::Damaged`] if the file is corrupted or truncated.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, OpenError> {
        if self.ended {
            return Ok(None);
        }

        match self.next_frame()? {
            Ok((kind::CHUNK, content)) => {
                self.total += content.len() as u64;
                Ok(Some(content))
            }
            Ok((kind::END, payload)) if self.is_valid_end(&payload) => {
                self.ended = true;
                Ok(None)
            }
            _ => Err(self.damaged()),
        }
    }

    /// Returns whether the end frame that was just read has the right total, and is the end of the file.
    fn is_valid_end(&self, payload: &[u8]) -> bool {
        payload.len() == 8 && u64_at(payload, 0) == self.total && self.offset == self.length
    }

    /// Reads the frame with the next sequence number. After a fault the position is unchanged.
    fn next_frame(&mut self) -> Result<Result<(u8, Bytes), FrameFault>, DiskError> {
        // No frame is larger than a chunk, so one read gets all of it.
        let mut bytes = vec![0; CHUNK + FRAME_OVERHEAD];
        let read = self.opened.read_at(self.offset, &mut bytes)?;
        bytes.truncate(read);

        Ok(match self.key.open(self.offset, &mut bytes) {
            Ok((frame, payload)) if frame.sequence == self.frames => {
                self.offset += frame.size() as u64;
                self.frames += 1;
                Ok((frame.kind, Bytes::copy_from_slice(payload)))
            }
            Ok(_) => Err(FrameFault::Damaged),
            Err(fault) => Err(fault),
        })
    }

    fn damaged(&self) -> OpenError {
        damaged(&self.file, self.offset, None, "the snapshot fails verification")
    }
}
