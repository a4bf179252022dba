//! Serializes the whole state as a stream of bounded chunks, and restores it.
//!
//! A snapshot is an immutable copy, so `apply` continues while it is written. Equal states produce equal bytes. The
//! `wal` crate stores, verifies and encrypts the chunks.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::state::State;
use crate::view::Tree;
use crate::wire::{self, CHUNK_BYTES, Chunk, CodecError, RecordRef, Start, Totals, WindowEvent};
use crate::{CommandRejection, Entry, Event, Incarnation, Key, Outcome, Record, Revision, View};

/// Estimated fixed overhead of an item in a chunk, in bytes.
const ITEM_OVERHEAD_BYTES: usize = 32;

/// An immutable copy of a [`State`]. Cheap to hold and to clone.
#[derive(Clone, Debug)]
pub struct Snapshot(State);

impl Snapshot {
    pub(crate) fn of(state: State) -> Self {
        Self(state)
    }

    /// Returns the last included log entry.
    #[must_use]
    pub fn applied(&self) -> Entry {
        self.0.applied
    }

    /// Returns a view of the snapshot.
    #[must_use]
    pub fn view(&self) -> View {
        self.0.view()
    }

    /// Returns the snapshot's revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.0.revision()
    }

    /// Returns the cluster incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.0.incarnation()
    }

    /// Drops the watch window, which can be many times larger than the objects. A node that starts from the result
    /// rejects watches of earlier revisions with 410.
    #[must_use]
    pub fn without_window(mut self) -> Self {
        let tree = Arc::make_mut(&mut self.0.tree);
        tree.compacted = tree.revision;
        self.0.window = crate::Window::default();
        self
    }

    /// Returns the encoded chunks, to be passed to [`Restore::push`] in this order. Each is at most
    /// [`wire::CHUNK_LIMIT_BYTES`], and usually about [`CHUNK_BYTES`].
    ///
    /// # Errors
    /// Yields [`CodecError::TooLarge`] for an oversized item, which no command within [`wire::COMMAND_BYTES`] can
    /// create.
    pub fn chunks(&self) -> impl Iterator<Item = Result<Vec<u8>, CodecError>> {
        let Tree { records, claims, counters, flags, .. } = &*self.0.tree;
        let start = std::iter::once(Chunk::Start(self.start()));
        let records = chunked(records.values().cloned(), |record| record.weight(), Chunk::Records);
        let claims = chunked(claims.iter().map(cloned_pair), |(name, owner)| name.len() + owner.len(), Chunk::Claims);
        let counters = chunked(counters.iter().map(cloned_pair), |(name, _)| name.len(), Chunk::Counters);
        let flags = chunked(flags.iter().map(cloned_pair), |(name, value)| name.len() + value.len(), Chunk::Flags);
        let requests = chunked(self.0.requests.iter(), |(_, outcome)| outcome_weight(outcome), Chunk::Requests);
        let window = chunked(self.window_events(), event_weight, Chunk::Window);
        let end = std::iter::once(Chunk::End(totals(&self.0)));

        // The window follows the records, because its events refer to them. Each chunk is built only when it is needed,
        // so the whole snapshot is never in memory.
        let chunks = start.chain(records).chain(claims).chain(counters).chain(flags).chain(requests).chain(window);
        chunks.chain(end).map(|chunk| wire::encode_chunk(&chunk))
    }

    fn start(&self) -> Start {
        let Tree { revision, compacted, incarnation, .. } = *self.0.tree;
        Start { applied: self.0.applied, revision, compacted, incarnation }
    }

    /// Returns the window's events without the records that a reader already has. `Restore::push_event` is the inverse.
    fn window_events(&self) -> impl Iterator<Item = WindowEvent> {
        // The revision of each key's latest record in the events so far.
        let mut known: BTreeMap<Key, Revision> = BTreeMap::new();
        self.0.window.iter().flat_map(|batch| batch.iter()).map(move |event| {
            let key = event.subject().key.clone();
            let current = self.0.tree.records.get(&key).map(|record| record.modified);
            let old = record_ref(event.old.as_ref(), known.get(&key).copied());
            let new = record_ref(event.new.as_ref(), current);

            match &event.new {
                Some(new) => known.insert(key.clone(), new.modified),
                None => known.remove(&key),
            };

            WindowEvent { revision: event.revision, key, old, new }
        })
    }
}

/// Refers to a record. `known` is the revision of the record that the reader will have for its key.
fn record_ref(record: Option<&Arc<Record>>, known: Option<Revision>) -> RecordRef {
    match record {
        None => RecordRef::Nothing,
        Some(record) if known == Some(record.modified) => RecordRef::Known,
        Some(record) => RecordRef::Inline(record.clone()),
    }
}

fn cloned_pair<K: Clone, V: Clone>((key, value): (&K, &V)) -> (K, V) {
    (key.clone(), value.clone())
}

/// Groups items into chunks of about the target size.
fn chunked<T>(
    mut items: impl Iterator<Item = T>,
    weight: impl Fn(&T) -> usize,
    make: impl Fn(Vec<T>) -> Chunk,
) -> impl Iterator<Item = Chunk> {
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        let mut bytes = 0;

        // The item that crosses the target is still added, so an item above the target does not stall the stream.
        while bytes < CHUNK_BYTES
            && let Some(item) = items.next()
        {
            bytes += ITEM_OVERHEAD_BYTES + weight(&item);
            chunk.push(item);
        }

        (!chunk.is_empty()).then(|| make(chunk))
    })
}

fn outcome_weight(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Refused(CommandRejection::Claimed { name, holder }) => name.len() + holder.len(),
        Outcome::Refused(CommandRejection::Ceiling { name, .. }) => name.len(),
        Outcome::Refused(CommandRejection::Guard(_)) | Outcome::Applied { .. } => 0,
    }
}

fn event_weight(event: &WindowEvent) -> usize {
    let side = |reference: &RecordRef| if let RecordRef::Inline(record) = reference { record.weight() } else { 0 };
    event.key.len() + side(&event.old) + side(&event.new)
}

fn totals(state: &State) -> Totals {
    Totals {
        records: state.tree.records.len() as u64,
        claims: state.tree.claims.len() as u64,
        counters: state.tree.counters.len() as u64,
        flags: state.tree.flags.len() as u64,
        requests: state.requests.len() as u64,
        events: state.window.events() as u64,
    }
}

/// An error while restoring a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A chunk cannot be decoded.
    #[error("chunk {chunk_index} of the snapshot cannot be read")]
    Chunk {
        /// The chunk's index in the stream.
        chunk_index: usize,
        /// The decoding error.
        #[source]
        source: CodecError,
    },
    /// The chunks are inconsistent.
    #[error("the snapshot is damaged: {0}")]
    Damaged(&'static str),
    /// The stream ended before the last chunk.
    #[error("the snapshot is cut off after {0} chunks")]
    Truncated(usize),
}

/// Rebuilds a state from a snapshot's chunks.
#[derive(Debug, Default)]
pub struct Restore {
    state: State,
    chunk_index: usize,
    ended: bool,
    /// The latest record of each key in the window so far.
    known: BTreeMap<Key, Arc<Record>>,
    /// Events of the transaction that is being restored.
    batch: Vec<Arc<Event>>,
}

impl Restore {
    /// Adds the next chunk.
    ///
    /// # Errors
    /// Fails if the chunk cannot be decoded or is inconsistent. The restore is unusable afterwards.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let chunk_index = self.chunk_index;
        let chunk = wire::decode_chunk(bytes).map_err(|source| RestoreError::Chunk { chunk_index, source })?;
        self.chunk_index += 1;

        if self.ended {
            return Err(RestoreError::Damaged("chunks after the end"));
        }

        let is_start = matches!(chunk, Chunk::Start(_));
        if is_start != (chunk_index == 0) {
            return Err(RestoreError::Damaged("the start chunk is not first"));
        }

        self.apply(chunk)
    }

    /// Returns the restored state.
    ///
    /// # Errors
    /// Returns [`RestoreError::Truncated`] if the last chunk is missing.
    pub fn finish(self) -> Result<State, RestoreError> {
        if self.ended { Ok(self.state) } else { Err(RestoreError::Truncated(self.chunk_index)) }
    }

    fn start(&mut self, start: Start) {
        let Start { applied, revision, compacted, incarnation } = start;

        self.state.applied = applied;

        let tree = Arc::make_mut(&mut self.state.tree);
        tree.revision = revision;
        tree.compacted = compacted;
        tree.incarnation = incarnation;
        tree.term = applied.term;
    }

    fn apply(&mut self, chunk: Chunk) -> Result<(), RestoreError> {
        let tree = Arc::make_mut(&mut self.state.tree);
        match chunk {
            Chunk::Start(start) => self.start(start),
            Chunk::Records(records) => {
                // The indexes and the total size are not stored. `set` rebuilds them.
                for record in records {
                    let key = record.key.clone();
                    tree.set(&key, Some(record));
                }
            }
            Chunk::Claims(claims) => tree.claims.extend(claims),
            Chunk::Counters(counters) => tree.counters.extend(counters),
            Chunk::Flags(flags) => tree.flags.extend(flags),
            Chunk::Requests(requests) => {
                for (request, outcome) in &requests {
                    self.state.requests.remember(*request, outcome);
                }
            }
            Chunk::Window(events) => {
                return events.into_iter().try_for_each(|event| self.push_event(event));
            }
            Chunk::End(expected) => return self.end(expected),
        }
        Ok(())
    }

    fn push_event(&mut self, event: WindowEvent) -> Result<(), RestoreError> {
        let WindowEvent { revision, key, old, new } = event;
        let old = resolve(old, &key, self.known.get(&key))?;
        let new = resolve(new, &key, self.state.tree.records.get(&key))?;

        if old.is_none() && new.is_none() {
            return Err(RestoreError::Damaged("an event without a record"));
        }

        let previous = self.batch.last().map(|event| event.revision);
        if previous.is_some_and(|previous| previous > revision) || revision > self.state.revision() {
            return Err(RestoreError::Damaged("an event out of order"));
        }

        // A transaction can span chunks, so only the next revision or the end chunk completes it.
        if previous != Some(revision) {
            self.finish_transaction();
        }

        match &new {
            Some(new) => self.known.insert(key, new.clone()),
            None => self.known.remove(&key),
        };
        self.batch.push(Arc::new(Event { revision, old, new }));
        Ok(())
    }

    fn finish_transaction(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        if let Some(evicted) = self.state.window.push(batch.into()) {
            // The snapshot was written by a release with a larger window.
            Arc::make_mut(&mut self.state.tree).compacted = evicted;
        }
    }

    fn end(&mut self, expected: Totals) -> Result<(), RestoreError> {
        self.finish_transaction();
        self.known = BTreeMap::new();
        self.ended = true;

        if totals(&self.state) != expected {
            return Err(RestoreError::Damaged("parts are missing"));
        }
        Ok(())
    }
}

fn resolve(reference: RecordRef, key: &Key, known: Option<&Arc<Record>>) -> Result<Option<Arc<Record>>, RestoreError> {
    match reference {
        RecordRef::Nothing => Ok(None),
        RecordRef::Inline(record) if record.key == *key => Ok(Some(record)),
        RecordRef::Inline(_) => Err(RestoreError::Damaged("an event whose record has another key")),
        RecordRef::Known => Ok(Some(known.ok_or(RestoreError::Damaged("an event of an unknown record"))?.clone())),
    }
}
