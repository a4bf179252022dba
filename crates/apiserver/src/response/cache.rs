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
    inner: Mutex<Inner>,
    max_bytes: usize,
}

#[derive(Debug, Default)]
struct Inner {
    entries: HashMap<CacheKey, Bytes>,
    order: VecDeque<CacheKey>,
    bytes: usize,
}

impl Cache {
    /// Creates a cache that holds at most `max_bytes`.
    #[must_use]
    pub fn new(max_bytes: usize) -> Self {
        Self { inner: Mutex::default(), max_bytes }
    }

    /// Returns the cached encoding, calling `make` on a miss.
    pub fn get(&self, key: CacheKey, make: impl FnOnce() -> Bytes) -> Bytes {
        if let Some(bytes) = self.inner.lock().entries.get(&key) {
            return bytes.clone();
        }
        let bytes = make();
        if bytes.len() <= MAX_ENTRY_BYTES {
            self.put(key, bytes.clone());
        }
        bytes
    }

    fn put(&self, key: CacheKey, bytes: Bytes) {
        let mut inner = self.inner.lock();
        let cost = bytes.len() + ENTRY_OVERHEAD;
        if inner.entries.insert(key.clone(), bytes).is_some() {
            return;
        }
        inner.order.push_back(key);
        inner.bytes += cost;
        while inner.bytes > self.max_bytes {
            let Some(oldest) = inner.order.pop_front() else { return };
            let freed = inner.entries.remove(&oldest).map_or(0, |b| b.len() + ENTRY_OVERHEAD);
            inner.bytes -= freed;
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
        let cache = Cache::new(2 * (ENTRY_OVERHEAD + 10));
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
}
