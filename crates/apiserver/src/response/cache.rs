//! A shared cache of encoded watch events, Table rows and metadata views. Eviction is FIFO, by bytes and by age,
//! because all watchers need an encoding at about the same time and rarely again.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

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

/// An entry stays for one to two of these periods. Otherwise one list of large objects would fill the cache permanently.
const EXPIRY_PERIOD: Duration = Duration::from_secs(60);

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
    /// The served version; see [`api::kinds::Kind::cache_key`].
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
    /// How many entries at the front of `order` were there at the last expiry.
    old: usize,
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

    /// Drops old entries periodically. Never returns.
    pub(crate) async fn expire(&self) {
        loop {
            clock::tick(EXPIRY_PERIOD).await;
            self.events.lock().expire();
            self.others.lock().expire();
        }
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

        while self.bytes > self.max_bytes && !self.order.is_empty() {
            self.pop();
        }
    }

    fn pop(&mut self) {
        let Some(oldest) = self.order.pop_front() else { return };
        self.bytes -= self.entries.remove(&oldest).map_or(0, |bytes| bytes.len() + ENTRY_OVERHEAD);
        self.old = self.old.saturating_sub(1);
    }

    fn expire(&mut self) {
        while self.old > 0 {
            self.pop();
        }

        self.old = self.order.len();
        if self.old == 0 {
            *self = Self { max_bytes: self.max_bytes, ..Self::default() };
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

    #[test]
    fn an_entry_survives_one_expiry_but_not_two() {
        let mut fifo = Fifo { max_bytes: 1 << 20, ..Fifo::default() };
        fifo.put(key(1), Bytes::new());
        fifo.expire();
        fifo.put(key(2), Bytes::new());
        assert_eq!(fifo.order, [key(1), key(2)]);

        fifo.expire();
        assert_eq!(fifo.order, [key(2)]);
        fifo.expire();
        assert_eq!((fifo.entries.capacity(), fifo.bytes), (0, 0));
    }
}
