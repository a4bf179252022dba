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
        let start = [Chunk::Start(self.start())].into_iter();
        let records = chunked(records.values().cloned(), |record| record.weight(), Chunk::Records);
        let claims = chunked(claims.iter().cloned_pairs(), |(name, owner)| name.len() + owner.len(), Chunk::Claims);
        let counters = chunked(counters.iter().cloned_pairs(), |(name, _)| name.len(), Chunk::Counters);
        let flags = chunked(flags.iter().cloned_pairs(), |(name, value)| name.len() + value.len(), Chunk::Flags);
        let requests = chunked(self.0.requests.iter(), |(_, outcome)| outcome_weight(outcome), Chunk::Requests);
        let window = chunked(self.past_events(), past_weight, Chunk::Window);
        let end = [Chunk::End(totals(&self.0))].into_iter();
        let chunks = start.chain(records).chain(claims).chain(counters).chain(flags).chain(requests).chain(window);
        chunks.chain(end).map(|chunk| wire::encode_chunk(&chunk))
    }

    fn start(&self) -> Start {
        let Tree { revision, compacted, incarnation, .. } = *self.0.tree;
        Start { applied: self.0.applied, revision, compacted, incarnation }
    }

    fn past_events(&self) -> impl Iterator<Item = WindowEvent> {
        let mut known: BTreeMap<Key, Revision> = BTreeMap::new();
        self.0.window.iter().flat_map(|batch| batch.iter()).map(move |event| {
            let key = event.subject().key.clone();
            let current = self.0.tree.records.get(&key).map(|record| record.modified);
            let old = past(event.old.as_ref(), known.get(&key).copied());
            let new = past(event.new.as_ref(), current);
            match &event.new {
                Some(new) => known.insert(key.clone(), new.modified),
                None => known.remove(&key),
            };
            WindowEvent { revision: event.revision, key, old, new }
        })
    }
}

fn past(record: Option<&Arc<Record>>, known: Option<Revision>) -> RecordRef {
    match record {
        None => RecordRef::Nothing,
        Some(record) if known == Some(record.modified) => RecordRef::Known,
        Some(record) => RecordRef::Inline(record.clone()),
    }
}

trait ClonedPairs<K, V> {
    fn cloned_pairs(self) -> impl Iterator<Item = (K, V)>;
}

impl<'a, K: Clone + 'a, V: Clone + 'a, I: Iterator<Item = (&'a K, &'a V)>> ClonedPairs<K, V> for I {
    fn cloned_pairs(self) -> impl Iterator<Item = (K, V)> {
        self.map(|(key, value)| (key.clone(), value.clone()))
    }
}

/// Groups items into chunks of about the target size.
fn chunked<T>(
    items: impl Iterator<Item = T>,
    weight: impl Fn(&T) -> usize,
    make: impl Fn(Vec<T>) -> Chunk,
) -> impl Iterator<Item = Chunk> {
    let mut items = items;
    std::iter::from_fn(move || {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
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

fn past_weight(event: &WindowEvent) -> usize {
    let side = |past: &RecordRef| if let RecordRef::Inline(record) = past { record.weight() } else { 0 };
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
        match (self.ended, chunk_index, chunk) {
            (true, ..) => Err(RestoreError::Damaged("chunks after the end")),
            (_, 0, Chunk::Start(start)) => {
                self.start(start);
                Ok(())
            }
            (_, 0, _) | (_, _, Chunk::Start(_)) => Err(RestoreError::Damaged("the start chunk is not first")),
            (.., chunk) => self.fill(chunk),
        }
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
        (tree.revision, tree.compacted, tree.incarnation, tree.term) = (revision, compacted, incarnation, applied.term);
    }

    fn fill(&mut self, chunk: Chunk) -> Result<(), RestoreError> {
        let tree = Arc::make_mut(&mut self.state.tree);
        match chunk {
            Chunk::Start(_) => {}
            Chunk::Records(records) => {
                records.into_iter().for_each(|record| tree.set(&record.key.clone(), Some(record)));
            }
            Chunk::Claims(claims) => tree.claims.extend(claims),
            Chunk::Counters(counters) => tree.counters.extend(counters),
            Chunk::Flags(flags) => tree.flags.extend(flags),
            Chunk::Requests(requests) => {
                requests.iter().for_each(|(request, outcome)| self.state.requests.remember(*request, outcome));
            }
            Chunk::Window(events) => {
                return events.into_iter().try_for_each(|event| self.past_event(event));
            }
            Chunk::End(expected) => return self.end(expected),
        }
        Ok(())
    }

    fn past_event(&mut self, event: WindowEvent) -> Result<(), RestoreError> {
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
        if previous != Some(revision) {
            self.flush();
        }
        match &new {
            Some(new) => self.known.insert(key, new.clone()),
            None => self.known.remove(&key),
        };
        self.batch.push(Arc::new(Event { revision, old, new }));
        Ok(())
    }

    fn flush(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        if let Some(evicted) = self.state.window.push(batch.into()) {
            // The snapshot was written by a release with a larger window.
            Arc::make_mut(&mut self.state.tree).compacted = evicted;
        }
    }

    fn end(&mut self, expected: Totals) -> Result<(), RestoreError> {
        self.flush();
        self.known = BTreeMap::new();
        self.ended = true;
        match totals(&self.state) == expected {
            true => Ok(()),
            false => Err(RestoreError::Damaged("parts are missing")),
        }
    }
}

fn resolve(past: RecordRef, key: &Key, known: Option<&Arc<Record>>) -> Result<Option<Arc<Record>>, RestoreError> {
    match past {
        RecordRef::Nothing => Ok(None),
        RecordRef::Inline(record) if record.key == *key => Ok(Some(record)),
        RecordRef::Inline(_) => Err(RestoreError::Damaged("an event whose record has another key")),
        RecordRef::Known => Ok(Some(known.ok_or(RestoreError::Damaged("an event of an unknown record"))?.clone())),
    }
}
