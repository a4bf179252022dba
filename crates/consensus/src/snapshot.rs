//! Snapshots: written off the apply path, kept on disk, sent and received in pieces. Main type: [`Snapshots`].
//!
//! A snapshot's content is the store's chunks, each after its length (`u32`, little-endian). One is written at a
//! time, so that an older state never takes the place of a newer one; what arrives meanwhile is sent again later.
//!
//! The newest stays open: whoever reads it goes on when another takes its place. One that can be neither written nor read
//! costs no more than a longer log, or a follower that waits: to openraft every failure here is the end of the node.

use std::{
    io,
    sync::Arc,
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};

use bytes::{Buf, Bytes, BytesMut};
use futures::{Stream, stream};
use openraft::{RaftSnapshotBuilder, alias::SnapshotOf};
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::Histogram;
use store::{Restore, State, wire::CHUNK_LIMIT_BYTES};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tracing::warn;
use wal::{SnapshotReader, SnapshotWriter};

use crate::{
    codec, convert,
    types::{SnapshotMeta, TypeConfig},
    wire,
};

type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// The snapshots of one disk.
#[derive(Clone)]
pub(crate) struct Snapshots {
    files: Arc<Mutex<wal::Snapshots>>,
    /// Holds the disk space for the next snapshot.
    log: Arc<wal::Log>,
    newest: Arc<Mutex<Option<Newest>>>,
    /// Held by whoever writes one.
    writing: Arc<Semaphore>,
    /// Whether the disk really blocks.
    blocks: bool,
    /// How long writing one takes.
    saves: Histogram,
    /// Why the last one that failed could not be written.
    failed: watch::Sender<String>,
}

/// The newest snapshot on the disk.
#[derive(Clone)]
struct Newest {
    /// What it contains.
    meta: SnapshotMeta,
    /// At its start; cloned by whoever reads.
    reader: SnapshotReader,
    /// A reader found it damaged.
    damaged: Arc<AtomicBool>,
}

/// One complete snapshot.
pub(crate) enum SnapshotData {
    /// On disk; read from its start.
    Stored(Box<Stored>),
    /// There is none.
    Missing,
    /// Received and found good, but not in force.
    Received(Box<Received>),
}

/// A snapshot on disk.
pub(crate) struct Stored {
    reader: SnapshotReader,
    /// Set where it cannot be read.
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

/// A snapshot from another node.
pub(crate) struct Received {
    writer: SnapshotWriter,
    state: State,
    writing: OwnedSemaphorePermit,
}

impl SnapshotData {
    /// Bytes that will be sent, or a little more.
    pub(crate) fn length(&self) -> u64 {
        match self {
            Self::Stored(stored) => stored.reader.file_bytes(),
            Self::Missing | Self::Received(_) => 0,
        }
    }

    /// The content, in pieces.
    pub(crate) fn pieces(self) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin + 'static {
        stream::iter(match self {
            Self::Stored(mut stored) => boxed(std::iter::from_fn(move || stored.next_chunk().transpose())),
            Self::Missing => boxed(std::iter::once(Err(io::Error::other("there is no snapshot yet")))),
            Self::Received(_) => boxed(std::iter::once(Err(io::Error::other("the snapshot is not in force yet")))),
        })
    }
}

fn boxed<T>(pieces: impl Iterator<Item = T> + Send + 'static) -> Box<dyn Iterator<Item = T> + Send> {
    Box::new(pieces)
}

/// Turns content back into a state, piece by piece.
#[derive(Default)]
pub(crate) struct Reassembly {
    rest: BytesMut,
    restore: Restore,
}

impl Reassembly {
    pub(crate) fn push(&mut self, piece: &[u8]) -> io::Result<()> {
        self.rest.extend_from_slice(piece);
        while let Some(length) = self.rest.first_chunk::<4>().map(|length| u32::from_le_bytes(*length) as usize) {
            if length > CHUNK_LIMIT_BYTES {
                return Err(io::Error::other(format!("a chunk of {length} bytes is over the limit")));
            }
            if self.rest.len() < 4 + length {
                break;
            }
            self.rest.advance(4);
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

    /// All of it is on the disk then: putting it in force needs no more room.
    pub(crate) fn finish(mut self) -> io::Result<SnapshotData> {
        let state = self.reassembly.finish()?;
        self.writer.complete().map_err(io::Error::other)?;
        Ok(SnapshotData::Received(Box::new(Received { writer: self.writer, state, writing: self.writing })))
    }
}

impl Snapshots {
    /// What the disk holds; its newest is checked to the last byte when openraft restores the state from it.
    pub(crate) fn new(files: wal::Snapshots, log: Arc<wal::Log>, blocks: bool, saves: Histogram) -> io::Result<Self> {
        let newest = Arc::new(Mutex::new(newest(&files)?));
        let (files, writing, failed) = (Arc::new(Mutex::new(files)), Arc::new(Semaphore::new(1)), Default::default());
        Ok(Self { files, log, newest, writing, blocks, saves, failed })
    }

    /// Changes whenever one could not be written, to the reason.
    pub(crate) fn failures(&self) -> watch::Receiver<String> {
        self.failed.subscribe()
    }

    /// The last entry in the newest; 0 where there is none.
    pub(crate) fn last(&self) -> u64 {
        self.newest.lock().as_ref().and_then(|newest| newest.meta.last_log_id).map_or(0, |id| id.index)
    }

    /// Bytes of the newest.
    pub(crate) fn bytes(&self) -> u64 {
        self.newest.lock().as_ref().map_or(0, |newest| newest.reader.file_bytes())
    }

    /// Whether one is being written or received.
    pub(crate) fn is_writing(&self) -> bool {
        self.writing.available_permits() == 0
    }

    /// Whether the newest is of no use to others: another is to take its place.
    pub(crate) fn is_damaged(&self) -> bool {
        self.newest.lock().as_ref().is_some_and(|newest| newest.damaged.load(Ordering::Relaxed))
    }

    /// Begins to receive one. Fails while another is written; the sender comes again.
    pub(crate) fn receive(&self, header: &wire::SnapshotHeader) -> io::Result<Incoming> {
        let writing = self.writing.clone().try_acquire_owned();
        let writing = writing.map_err(|_| io::Error::other("another snapshot is being written"))?;
        let writer = self.files.lock().begin(&codec::encode(&header.meta)).map_err(io::Error::other)?;
        Ok(Incoming { writer, reassembly: Reassembly::default(), writing })
    }

    /// Puts one in force and returns its state.
    pub(crate) async fn install(&self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<State> {
        let ours = self.newest.lock().as_ref().is_some_and(|newest| newest.meta == *meta);
        let header = wire::SnapshotHeader {
            vote: wire::Vote::default(),
            meta: convert::meta_to_wire(meta),
            length: snapshot.length(),
        };
        let snapshot = match snapshot {
            SnapshotData::Stored(stored) if !ours => self.copy(&header, *stored)?,
            snapshot => snapshot,
        };
        self.blocking(move |this| {
            // Held until it is known as the newest: the end of another would remove its file meanwhile.
            let (state, _writing) = restore(snapshot)?;
            this.look()?;
            Ok(state)
        })
        .await
    }

    /// Opens the newest, after one was written.
    fn look(&self) -> io::Result<()> {
        let found = newest(&self.files.lock())?;
        *self.newest.lock() = found;
        Ok(())
    }

    /// Takes one over from another disk.
    fn copy(&self, header: &wire::SnapshotHeader, mut stored: Stored) -> io::Result<SnapshotData> {
        let mut incoming = self.receive(header)?;
        while let Some(piece) = stored.next_chunk()? {
            incoming.write(&piece)?;
        }
        incoming.finish()
    }

    /// The newest. Asked for again and again while a follower that needs it is away, so it costs nothing.
    pub(crate) fn current(&self) -> Option<Snapshot> {
        let Newest { meta, reader, damaged } = self.newest.lock().clone()?;
        Some(Snapshot { meta, snapshot: SnapshotData::Stored(Box::new(Stored { reader, damaged })) })
    }

    async fn write(&self, new: &SnapshotMeta, state: store::Snapshot) -> io::Result<()> {
        let _writing = self.writing.acquire().await.map_err(io::Error::other)?;
        let newer = |newest: &Newest| newest.meta.last_log_id >= new.last_log_id;
        if self.newest.lock().as_ref().is_some_and(newer) && !self.is_damaged() {
            return Ok(()); // one that was received meanwhile contains more
        }
        let header = codec::encode(&convert::meta_to_wire(new));
        self.blocking(move |this| {
            let state = if this.log.is_full() { crate::reclaim::fitted(state) } else { state };
            let (began, _space) = (Instant::now(), this.log.release_for_snapshot());
            let writer = this.files.lock().begin(&header).map_err(io::Error::other)?;
            write_chunks(writer, &state)?;
            this.saves.observe(began.elapsed().as_secs_f64());
            this.look()
        })
        .await
    }

    /// Runs what blocks on a thread for it, or in place where nothing really blocks.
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

fn newest(files: &wal::Snapshots) -> io::Result<Option<Newest>> {
    let Some(reader) = files.newest().map_err(io::Error::other)? else { return Ok(None) };
    let meta: wire::SnapshotMeta = codec::decode(reader.meta()).map_err(io::Error::other)?;
    let meta = convert::meta_from_wire(meta).map_err(io::Error::other)?;
    Ok(Some(Newest { meta, reader, damaged: Arc::default() }))
}

/// The state, and the right to write that came with a snapshot from elsewhere.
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

/// Writes a state as a snapshot's content, and finishes it.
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

    /// Where it cannot be written, the one before stays the newest, and the log as long as it is.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        if let Err(error) = self.snapshots.write(&self.meta, self.state.clone()).await {
            warn!(%error, "no snapshot written: the log grows until there is room for one");
            self.snapshots.failed.send_replace(error.to_string());
        }
        let none = || Snapshot { meta: SnapshotMeta::default(), snapshot: SnapshotData::Missing };
        Ok(self.snapshots.current().unwrap_or_else(none))
    }
}
