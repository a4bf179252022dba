//! Events that have left the shared window, retained per collection.
//!
//! The window evicts the oldest transaction of any collection, so one busy collection would expire the watches of all
//! others. The overflow evicts from its largest collection instead. It is local to a node and is not in snapshots.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::part::part;
use crate::window::weight;
use crate::{Batch, Revision};

/// Bytes retained across all collections: about 2,500 changes of a pod.
pub(super) const OVERFLOW_BYTES: usize = 4 << 20;

/// Maximum tracked collections. Only the churn of very many custom kinds reaches it, which resets the overflow.
const COLLECTIONS_MAX: usize = 4_096;

/// The newest evicted events of each collection. A collection is the first two segments of a key.
#[derive(Debug, Default)]
pub(super) struct Overflow {
    /// Events up to this revision are unknown.
    floor: Revision,
    collections: BTreeMap<Arc<str>, Collection>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Collection {
    batches: VecDeque<Batch>,
    bytes: usize,
    /// Revision of the newest event that was dropped.
    dropped: Revision,
}

impl Overflow {
    /// Creates an empty overflow for a window that begins after `floor`.
    pub(super) fn new(floor: Revision) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Adds a transaction that the window has evicted.
    pub(super) fn push(&mut self, batch: &Batch) {
        let mut indexes: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, event) in batch.iter().enumerate() {
            if let Some(name) = collection(&event.subject().key) {
                indexes.entry(name).or_default().push(index);
            }
        }

        for (name, indexes) in indexes {
            let events = part(batch, &indexes);
            let bytes = weight(&events);

            let collection = self.collections.entry(name.into()).or_default();
            collection.bytes += bytes;
            collection.batches.push_back(events);
            self.bytes += bytes;
        }

        // An emptied collection keeps its entry, because `dropped` must still reject the watches that start too early.
        while self.bytes > OVERFLOW_BYTES
            && let Some(largest) = self.collections.values_mut().max_by_key(|collection| collection.bytes)
            && let Some(oldest) = largest.batches.pop_front()
        {
            largest.bytes -= weight(&oldest);
            self.bytes -= weight(&oldest);
            largest.dropped = oldest[0].revision;
        }

        if self.collections.len() > COLLECTIONS_MAX {
            *self = Self::new(batch[0].revision);
        }
    }

    /// Returns the evicted transactions after `revision` in a key prefix's collection, oldest first. Returns `None` if
    /// some were dropped, or if the prefix spans several collections.
    pub(super) fn after<'a>(
        &'a self,
        prefix: &str,
        revision: Revision,
    ) -> Option<impl Iterator<Item = &'a Batch> + use<'a>> {
        // A collection without an entry has had no event evicted since `floor`, so the empty result is complete.
        let retained = self.collections.get(collection(prefix)?);
        if revision < self.floor || retained.is_some_and(|retained| revision < retained.dropped) {
            return None;
        }

        let newer = move |retained: &'a Collection| {
            let start = retained.batches.partition_point(|batch| batch[0].revision <= revision);
            retained.batches.range(start..)
        };
        Some(retained.into_iter().flat_map(newer))
    }
}

/// Returns the part of a key before its second `/`.
fn collection(key: &str) -> Option<&str> {
    key.match_indices('/').nth(1).map(|(index, _)| &key[..index])
}
