//! The watch window: the most recent transactions, from which watches start and catch up.
//!
//! It is bounded by count and by bytes, and is identical on every node. A watch of an older revision gets `410 Gone`.

use imbl::Vector;

use crate::{Batch, Body, Event, Key, Pairs, Record, Revision};

/// Maximum events in the window. Bounds what a lagging watcher must scan, and the window's share of a snapshot.
pub const WINDOW_EVENTS: usize = 32_768;

/// Maximum bytes of old content: a fifth of a node's memory budget, or about 10,000 pod changes.
pub const WINDOW_BYTES: usize = 16 << 20;

/// Estimated overhead of an event, excluding the content that it retains.
const EVENT_OVERHEAD_BYTES: usize = 128;

/// Estimated overhead of a record, excluding its bytes and pairs.
const RECORD_OVERHEAD_BYTES: usize = 256;

/// Estimated overhead of a pair, excluding its bytes.
const PAIR_OVERHEAD_BYTES: usize = 64;

/// The most recent transactions that changed records, oldest first. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Window {
    batches: Vector<Batch>,
    events: usize,
    bytes: usize,
}

impl Window {
    /// Adds a transaction, and returns the latest revision that was evicted.
    pub(crate) fn push(&mut self, batch: Batch) -> Option<Revision> {
        self.push_and_evict(batch, |_| {})
    }

    /// Like [`Self::push`], and passes each evicted transaction to `on_evict`, oldest first.
    pub(crate) fn push_and_evict(&mut self, batch: Batch, mut on_evict: impl FnMut(&Batch)) -> Option<Revision> {
        // Readers take a batch's revision from its first event, so the window must never hold an empty one.
        if batch.is_empty() {
            return None;
        }

        self.events += batch.len();
        self.bytes += weight(&batch);
        self.batches.push_back(batch);

        let mut evicted = None;
        // A transaction is evicted whole, so that no watcher sees a part of it. One above the limits evicts itself.
        while (self.events > WINDOW_EVENTS || self.bytes > WINDOW_BYTES)
            && let Some(oldest) = self.batches.pop_front()
        {
            self.events -= oldest.len();
            self.bytes -= weight(&oldest);
            evicted = revision(&oldest);
            on_evict(&oldest);
        }
        evicted
    }

    /// Iterates over the transactions after `revision`, oldest first.
    pub fn after(&self, revision: Revision) -> impl Iterator<Item = &Batch> {
        let start = self.batches.binary_search_by(|batch| {
            // Never return `Equal`, so that the search yields the index of the first batch after the revision.
            if batch[0].revision > revision { std::cmp::Ordering::Greater } else { std::cmp::Ordering::Less }
        });

        // `skip` would take linear time.
        self.batches.focus().narrow(start.unwrap_or_else(|index| index)..).into_iter()
    }

    /// Iterates over all transactions, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Batch> {
        self.batches.iter()
    }

    /// Returns the number of events.
    #[must_use]
    pub fn events(&self) -> usize {
        self.events
    }

    /// Returns the estimated bytes that only the window retains.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

fn revision(batch: &Batch) -> Option<Revision> {
    batch.first().map(|event| event.revision)
}

/// Returns what dropping a batch would free, which is its old content. The new content is in the state or in a later
/// event.
pub(crate) fn weight(batch: &Batch) -> usize {
    let old = |event: &Event| event.old.as_deref().map_or(0, Record::weight);
    batch.iter().map(|event| EVENT_OVERHEAD_BYTES + old(event)).sum()
}

impl Record {
    /// Returns the estimated size in memory, which is also an upper bound of the size on disk.
    pub(crate) fn weight(&self) -> usize {
        record_weight(&self.key, &self.body, [&self.labels, &self.fields, &self.indexes])
    }
}

/// Returns the [`Record::weight`] of a record with these parts.
pub(crate) fn record_weight(key: &Key, body: &Body, pairs: [&Pairs; 3]) -> usize {
    let pairs = pairs.into_iter().flatten();
    let pairs: usize = pairs.map(|(name, value)| PAIR_OVERHEAD_BYTES + name.len() + value.len()).sum();
    RECORD_OVERHEAD_BYTES + key.len() + body.head.len() + body.tail.len() + pairs
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Builds a transaction with this many deletions, each of which has this weight.
    fn batch(revision: u64, events: usize, bytes: usize) -> Batch {
        let head = vec![0; bytes - EVENT_OVERHEAD_BYTES - RECORD_OVERHEAD_BYTES].into();
        let record = Record {
            key: "".into(),
            body: Body { head, ..Body::default() },
            labels: Vec::new(),
            fields: Vec::new(),
            indexes: Vec::new(),
            created: Revision(0),
            modified: Revision(0),
        };

        let event = Arc::new(Event { revision: Revision(revision), old: Some(Arc::new(record)), new: None });
        vec![event; events].into()
    }

    #[test]
    fn evicts_whole_transactions_only_above_a_limit() {
        const SMALL: usize = EVENT_OVERHEAD_BYTES + RECORD_OVERHEAD_BYTES;

        // The events and their weight in the second transaction, and the last evicted revision.
        let cases = [
            (WINDOW_EVENTS - 1, SMALL, None),
            (WINDOW_EVENTS, SMALL, Some(1)),
            (WINDOW_EVENTS + 1, SMALL, Some(2)),
            (1, WINDOW_BYTES - SMALL, None),
            (1, WINDOW_BYTES - SMALL + 1, Some(1)),
            (1, WINDOW_BYTES + 1, Some(2)),
        ];

        for (events, bytes, evicted) in cases {
            let mut window = Window::default();
            window.push(batch(1, 1, SMALL));

            assert_eq!(window.push(batch(2, events, bytes)), evicted.map(Revision), "{events} of {bytes} bytes");
            assert_eq!(window.events(), window.iter().map(|batch| batch.len()).sum::<usize>());
            assert_eq!(window.bytes(), window.iter().map(weight).sum::<usize>());
        }
    }
}
