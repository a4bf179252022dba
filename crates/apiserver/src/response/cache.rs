//! A shared cache of encoded watch events, Table rows and metadata views. Eviction is FIFO and bounded by bytes,
//! because all watchers need an encoding at about the same time and rarely again.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use store::{Key, Revision};

use crate::http::accept::Format;

/// Memory used by an entry in addition to its bytes: two keys and two table slots.
const ENTRY_OVERHEAD: usize = 256;

/// Larger encodings are not cached, because a few of them would evict everything else.
const MAX_ENTRY_BYTES: usize = 1 << 20;

/// Watch events get this fraction of the cache. Every write adds one, so they would otherwise always fill it.
const EVENT_SHARE: usize = 8;

/// The representation that is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Form {
    /// A watch event of this type.
    Event(&'static str),
    /// Table rows. The parameter selects what is included with the cells.
    Row(u8),
    /// A plain object.
    Object,
}

/// Identifies one encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CacheKey {
    /// The store key of the record.
    pub key: Key,
    /// The revision of the record or of its deletion.
    pub revision: Revision,
    /// The served version, as the address of its `Kind`. A custom resource gets a new `Kind` whenever its schema
    /// changes.
    pub kind: usize,
    /// The representation.
    pub form: Form,
    /// The wire format.
    pub format: Format,
}

/// A byte-bounded FIFO cache of encodings.
#[derive(Debug)]
pub struct Cache {
    events: Mutex<Fifo>,
    others: Mutex<Fifo>,
}

#[derive(Debug, Default)]
struct Fifo {
    entries: HashMap<CacheKey, Bytes>,
    order: VecDeque<CacheKey>,
    bytes: usize,
    max_bytes: usize,
}

impl Cache {
    /// Creates a cache that holds at most `max_bytes`.
    #[must_use]
    pub fn new(max_bytes: usize) -> Self {
        let fifo = |max_bytes| Mutex::new(Fifo { max_bytes, ..Fifo::default() });
        let for_events = max_bytes / EVENT_SHARE;
        Self { events: fifo(for_events), others: fifo(max_bytes - for_events) }
    }

    /// Returns the cached encoding, calling `make` on a miss.
    pub fn get(&self, key: CacheKey, make: impl FnOnce() -> Bytes) -> Bytes {
        let fifo = if matches!(key.form, Form::Event(_)) { &self.events } else { &self.others };
        if let Some(bytes) = fifo.lock().entries.get(&key) {
            return bytes.clone();
        }

        // The lock is not held while encoding, so two requests may encode the same object.
        let bytes = make();
        if bytes.len() <= MAX_ENTRY_BYTES {
            fifo.lock().put(key, bytes.clone());
        }
        bytes
    }
}

impl Fifo {
    fn put(&mut self, key: CacheKey, bytes: Bytes) {
        let cost = bytes.len() + ENTRY_OVERHEAD;
        if self.entries.insert(key.clone(), bytes).is_some() {
            return;
        }

        self.order.push_back(key);
        self.bytes += cost;

        while self.bytes > self.max_bytes {
            let Some(oldest) = self.order.pop_front() else { return };
            self.bytes -= self.entries.remove(&oldest).map_or(0, |bytes| bytes.len() + ENTRY_OVERHEAD);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(revision: u64) -> CacheKey {
        let format = Format::default();
        CacheKey { key: "a".into(), revision: Revision(revision), kind: 0, form: Form::Object, format }
    }

    #[test]
    fn evicts_oldest_when_over_capacity() {
        let cache = Cache::new(3 * (ENTRY_OVERHEAD + 10));
        for revision in 0..3 {
            cache.get(key(revision), || Bytes::from(vec![0; 10]));
        }
        let mut made = Vec::new();
        for revision in [2, 1, 0] {
            cache.get(key(revision), || {
                made.push(revision);
                Bytes::from(vec![0; 10])
            });
        }
        assert_eq!(made, [0]);
    }

    #[test]
    fn events_stay_within_their_share() {
        let cache = Cache::new(100 * EVENT_SHARE * (ENTRY_OVERHEAD + 10));
        cache.get(key(0), || Bytes::from("listed"));
        for revision in 0..2000 {
            cache.get(CacheKey { form: Form::Event("ADDED"), ..key(revision) }, || Bytes::from(vec![0; 10]));
        }
        assert_eq!(cache.events.lock().entries.len(), 100);
        assert_eq!(cache.get(key(0), Bytes::new), "listed");
    }
}
