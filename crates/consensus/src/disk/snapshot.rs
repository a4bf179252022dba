//! Writes, stores, sends and receives Raft snapshots, off the apply path.
//!
//! A snapshot consists of the store's chunks, each prefixed with its length (`u32`, little-endian). Only one is written
//! at a time, so that an older state never replaces a newer one. A snapshot that arrives in the meantime is rejected
//! and sent again later.
//!
//! The latest snapshot stays open, so a reader can continue after it is replaced. openraft treats every error here as
//! fatal, so write and read failures are absorbed: they cause only a longer log or a waiting follower.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};
use futures::{Stream, stream};
use openraft::RaftSnapshotBuilder;
use openraft::alias::SnapshotOf;
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::Histogram;
use store::wire::CHUNK_LIMIT_BYTES;
use store::{Restore, State};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tracing::warn;
use wal::{SnapshotReader, SnapshotWriter};

use crate::disk::reclaim;
use crate::types::{SnapshotMeta, TypeConfig};
use crate::wire::{self, codec, convert};

type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// Size of the length that precedes each chunk.
const PREFIX_BYTES: usize = size_of::<u32>();

/// The snapshots of one disk.
#[derive(Clone)]
pub(crate) struct Snapshots {
    files: Arc<Mutex<wal::Snapshots>>,
    /// Holds the disk space for the next snapshot.
    log: Arc<wal::Log>,
    newest: Arc<Mutex<Option<Newest>>>,
    /// Held while a snapshot is written.
    writing: Arc<Semaphore>,
    /// Whether the disk really blocks.
    blocks: bool,
    /// Snapshot write latency.
    saves: Histogram,
    /// The error of the last failed write.
    failed: watch::Sender<String>,
}

/// The latest snapshot on disk.
#[derive(Clone)]
struct Newest {
    /// Its metadata.
    meta: SnapshotMeta,
    /// Positioned at the start, and cloned for each read.
    reader: SnapshotReader,
    /// Set once a reader has found it corrupted.
    damaged: Arc<AtomicBool>,
}

/// One complete snapshot.
pub(crate) enum SnapshotData {
    /// On disk, and read from its start.
    Stored(Box<Stored>),
    /// No snapshot exists.
    Missing,
    /// Received and verified, but not installed yet.
    Received(Box<Received>),
}

/// A snapshot on disk.
pub(crate) struct Stored {
    reader: SnapshotReader,
    /// Set if a read fails.
    damaged: Arc<AtomicBool>,
}

impl Stored {
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        self.reader.next_chunk().map_err(|error| {
            self.damaged.store(true, Ordering::Relaxed);
            io::Error::other(error)
        })
    }
}

/// A snapshot received from another node.
pub(crate) struct Received {
    writer: SnapshotWriter,
    state: State,
    writing: OwnedSemaphorePermit,
}

impl SnapshotData {
    /// Returns an upper bound of the bytes that will be sent.
    pub(crate) fn length(&self) -> u64 {
        match self {
            Self::Stored(stored) => stored.reader.file_bytes(),
            Self::Missing | Self::Received(_) => 0,
        }
    }

    /// Streams the content in pieces.
    pub(crate) fn pieces(self) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin + 'static {
        stream::iter(match self {
            Self::Stored(mut stored) => boxed(std::iter::from_fn(move || stored.next_chunk().transpose())),
            Self::Missing => boxed(std::iter::once(Err(io::Error::other("there is no snapshot yet")))),
            Self::Received(_) => boxed(std::iter::once(Err(io::Error::other("the snapshot is not installed yet")))),
        })
    }
}

fn boxed<T>(pieces: impl Iterator<Item = T> + Send + 'static) -> Box<dyn Iterator<Item = T> + Send> {
    Box::new(pieces)
}

/// Rebuilds a state from snapshot content, piece by piece.
#[derive(Default)]
pub(crate) struct Reassembly {
    rest: BytesMut,
    restore: Restore,
}

impl Reassembly {
    pub(crate) fn push(&mut self, piece: &[u8]) -> io::Result<()> {
        self.rest.extend_from_slice(piece);

        while let Some(prefix) = self.rest.first_chunk::<PREFIX_BYTES>() {
            let length = u32::from_le_bytes(*prefix) as usize;
            // Check this before waiting for the chunk, so that a corrupted length cannot make the buffer grow.
            if length > CHUNK_LIMIT_BYTES {
                return Err(io::Error::other(format!("a chunk of {length} bytes exceeds the limit")));
            }
            if self.rest.len() < PREFIX_BYTES + length {
                break;
            }

            self.rest.advance(PREFIX_BYTES);
            let chunk = self.rest.split_to(length);
            self.restore.push(&chunk).map_err(io::Error::other)?;
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> io::Result<State> {
        if !self.rest.is_empty() {
            return Err(io::Error::other("the snapshot ends within a chunk"));
        }
        self.restore.finish().map_err(io::Error::other)
    }
}

/// A snapshot that is being received.
pub(crate) struct Incoming {
    writer: SnapshotWriter,
    reassembly: Reassembly,
    writing: OwnedSemaphorePermit,
}

impl Incoming {
    pub(crate) fn write(&mut self, piece: &Bytes) -> io::Result<()> {
        self.writer.write(piece).map_err(io::Error::other)?;
        self.reassembly.push(piece)
    }

    /// Completes the transfer. Everything is then on disk, so installing it needs no more space.
    pub(crate) fn finish(mut self) -> io::Result<SnapshotData> {
        let state = self.reassembly.finish()?;
        self.writer.complete().map_err(io::Error::other)?;
        Ok(SnapshotData::Received(Box::new(Received { writer: self.writer, state, writing: self.writing })))
    }
}

impl Snapshots {
    /// Opens the snapshots on disk. The latest one is fully verified when openraft restores the state from it.
    pub(crate) fn new(files: wal::Snapshots, log: Arc<wal::Log>, blocks: bool, saves: Histogram) -> io::Result<Self> {
        let newest = open_newest(&files)?;
        Ok(Self {
            files: Arc::new(Mutex::new(files)),
            log,
            newest: Arc::new(Mutex::new(newest)),
            writing: Arc::new(Semaphore::new(1)),
            blocks,
            saves,
            failed: watch::Sender::default(),
        })
    }

    /// Subscribes to the errors of failed writes.
    pub(crate) fn failures(&self) -> watch::Receiver<String> {
        self.failed.subscribe()
    }

    /// Returns the last index in the latest snapshot, or 0 if there is none.
    pub(crate) fn last(&self) -> u64 {
        self.newest.lock().as_ref().and_then(|newest| newest.meta.last_log_id).map_or(0, |id| id.index)
    }

    /// Returns the size of the latest snapshot.
    pub(crate) fn bytes(&self) -> u64 {
        self.newest.lock().as_ref().map_or(0, |newest| newest.reader.file_bytes())
    }

    /// Returns whether a snapshot is being written or received.
    pub(crate) fn is_writing(&self) -> bool {
        self.writing.available_permits() == 0
    }

    /// Returns whether the latest snapshot is corrupted and must be replaced.
    pub(crate) fn is_damaged(&self) -> bool {
        self.newest.lock().as_ref().is_some_and(|newest| newest.damaged.load(Ordering::Relaxed))
    }

    /// Starts receiving a snapshot. Fails while another is being written; the sender retries.
    pub(crate) fn receive(&self, header: &wire::SnapshotHeader) -> io::Result<Incoming> {
        let writing = self.writing.clone().try_acquire_owned();
        let writing = writing.map_err(|_| io::Error::other("another snapshot is being written"))?;

        let writer = self.files.lock().begin(&codec::encode(&header.meta)).map_err(io::Error::other)?;
        Ok(Incoming { writer, reassembly: Reassembly::default(), writing })
    }

    /// Installs a snapshot and returns its state.
    pub(crate) async fn install(&self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<State> {
        // At startup, openraft installs this node's own snapshot, which needs no copy.
        let is_on_this_disk = self.newest.lock().as_ref().is_some_and(|newest| newest.meta == *meta);
        let header = wire::SnapshotHeader {
            vote: wire::Vote::default(),
            meta: convert::meta_to_wire(meta),
            length: snapshot.length(),
        };
        let snapshot = match snapshot {
            SnapshotData::Stored(stored) if !is_on_this_disk => self.copy(&header, *stored)?,
            snapshot => snapshot,
        };

        self.blocking(move |this| {
            // Hold the permit until this snapshot is registered as the latest. Otherwise another write could delete its
            // file.
            let (state, _writing) = restore(snapshot)?;
            this.reload()?;
            Ok(state)
        })
        .await
    }

    /// Reopens the latest snapshot after a write.
    fn reload(&self) -> io::Result<()> {
        let newest = open_newest(&self.files.lock())?;
        *self.newest.lock() = newest;
        Ok(())
    }

    /// Copies a snapshot from another disk.
    fn copy(&self, header: &wire::SnapshotHeader, mut stored: Stored) -> io::Result<SnapshotData> {
        let mut incoming = self.receive(header)?;
        while let Some(piece) = stored.next_chunk()? {
            incoming.write(&piece)?;
        }
        incoming.finish()
    }

    /// Returns the latest snapshot. It must be cheap, because openraft calls it repeatedly while a follower that needs
    /// it is down.
    pub(crate) fn current(&self) -> Option<Snapshot> {
        let Newest { meta, reader, damaged } = self.newest.lock().clone()?;
        Some(Snapshot { meta, snapshot: SnapshotData::Stored(Box::new(Stored { reader, damaged })) })
    }

    async fn write(&self, meta: &SnapshotMeta, state: store::Snapshot) -> io::Result<()> {
        let _writing = self.writing.acquire().await.map_err(io::Error::other)?;

        let is_newer = |newest: &Newest| newest.meta.last_log_id >= meta.last_log_id;
        if self.newest.lock().as_ref().is_some_and(is_newer) && !self.is_damaged() {
            return Ok(()); // A newer snapshot was received in the meantime.
        }

        let header = codec::encode(&convert::meta_to_wire(meta));
        self.blocking(move |this| {
            let state = if this.log.is_full() { reclaim::fitted(state) } else { state };

            let began = Instant::now();

            // On a full disk, the log's reservation is the only space that the snapshot can use.
            let _space = this.log.release_for_snapshot();
            let writer = this.files.lock().begin(&header).map_err(io::Error::other)?;
            write_chunks(writer, &state)?;

            this.saves.observe(began.elapsed().as_secs_f64());
            this.reload()
        })
        .await
    }

    /// Runs `work` on a blocking thread, or inline if the disk does not block.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if !self.blocks {
            return work(self);
        }
        let this = self.clone();
        tokio::task::spawn_blocking(move || work(&this)).await.map_err(io::Error::other)?
    }
}

fn open_newest(files: &wal::Snapshots) -> io::Result<Option<Newest>> {
    let Some(reader) = files.newest().map_err(io::Error::other)? else { return Ok(None) };
    let meta: wire::SnapshotMeta = codec::decode(reader.meta()).map_err(io::Error::other)?;
    let meta = convert::meta_from_wire(meta).map_err(io::Error::other)?;
    Ok(Some(Newest { meta, reader, damaged: Arc::default() }))
}

/// Returns the snapshot's state, and the write permit if it was received from another node.
fn restore(snapshot: SnapshotData) -> io::Result<(State, Option<OwnedSemaphorePermit>)> {
    match snapshot {
        SnapshotData::Received(received) => {
            let Received { writer, state, writing } = *received;
            writer.finish().map_err(io::Error::other)?;
            Ok((state, Some(writing)))
        }
        SnapshotData::Stored(mut stored) => {
            let mut reassembly = Reassembly::default();
            while let Some(piece) = stored.next_chunk()? {
                reassembly.push(&piece)?;
            }
            Ok((reassembly.finish()?, None))
        }
        SnapshotData::Missing => Err(io::Error::other("there is no snapshot")),
    }
}

/// Writes a state as a snapshot's content and finishes the snapshot.
pub(crate) fn write_chunks(mut writer: SnapshotWriter, state: &store::Snapshot) -> io::Result<()> {
    for chunk in state.chunks() {
        let chunk = chunk.map_err(io::Error::other)?;
        let length = u32::try_from(chunk.len()).map_err(io::Error::other)?;
        writer.write(&length.to_le_bytes()).map_err(io::Error::other)?;
        writer.write(&chunk).map_err(io::Error::other)?;
    }

    writer.finish().map_err(io::Error::other)?;
    Ok(())
}

/// Writes one snapshot.
pub(crate) struct Builder {
    pub(crate) snapshots: Snapshots,
    pub(crate) meta: SnapshotMeta,
    pub(crate) state: store::Snapshot,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    /// If the write fails, the previous snapshot stays the latest and the log is not purged.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        if let Err(error) = self.snapshots.write(&self.meta, self.state.clone()).await {
            warn!(%error, "failed to write a snapshot; the Raft log will grow until there is space for one");
            self.snapshots.failed.send_replace(error.to_string());
        }

        let missing = || Snapshot { meta: SnapshotMeta::default(), snapshot: SnapshotData::Missing };
        Ok(self.snapshots.current().unwrap_or_else(missing))
    }
}
