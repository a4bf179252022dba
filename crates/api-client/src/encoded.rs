//! Caches encoded watch events for other members. Each event is encoded once, because every node watches the objects
//! that proxies need.

use std::time::{Duration, Instant};

use api::kinds::Kind;
use bytes::Bytes;
use parking_lot::Mutex;
use store::{Key, RecentCache, Record, Revision};

use super::wire::{ApiIdentity, WireEvent};

/// The cache's size in bytes. It fits 5,000 Services and their endpoints, for members that start at the same time.
const CACHE_BYTES: usize = 8 << 20;
const CACHE_TTL: Duration = Duration::from_secs(10);

/// The cache key: the object, its revision, that of its deletion, the kind, and the watcher's identity.
type CacheKey = (Key, Revision, Option<Revision>, usize, ApiIdentity);

/// A cache of recently encoded events.
#[derive(Debug)]
pub(super) struct EventCache(Mutex<RecentCache<CacheKey, Bytes>>);

impl Default for EventCache {
    fn default() -> Self {
        Self(Mutex::new(RecentCache::new(CACHE_BYTES, CACHE_TTL)))
    }
}

impl EventCache {
    /// Returns the encoded event for a record or its deletion, building it on a cache miss.
    pub(super) fn get(
        &self,
        kind: &Kind,
        identity: ApiIdentity,
        record: &Record,
        deleted: Option<Revision>,
        event: impl FnOnce() -> WireEvent,
    ) -> Bytes {
        let cache_key = (record.key.clone(), record.modified, deleted, kind.cache_key(), identity);
        if let Some(cached) = self.0.lock().get(Instant::now(), &cache_key) {
            return cached;
        }

        // The lock is not held while encoding, so two watches may encode the same event.
        let encoded = Self::encode(&event());
        self.0.lock().put(cache_key, encoded.clone(), encoded.len());
        encoded
    }

    /// Encodes an event without caching it.
    pub(super) fn encode(event: &WireEvent) -> Bytes {
        serde_json::to_vec(event).expect("events are JSON with string keys").into()
    }
}

#[cfg(test)]
mod tests {
    use api::kinds::node::NODE;
    use api_json::json;

    use super::*;

    #[test]
    fn encodes_each_revision_once_per_identity() {
        let cache = EventCache::default();
        let mut encodings = 0;
        let mut event = |identity, revision| {
            let body = store::Body { head: Default::default(), tail: Default::default() };
            let record = Record {
                key: "core/nodes//n1".into(),
                body,
                labels: Default::default(),
                fields: Default::default(),
                indexes: Default::default(),
                created: Revision(1),
                modified: Revision(revision),
            };
            cache.get(&NODE, identity, &record, None, || {
                encodings += 1;
                WireEvent::Put(json!(encodings).into())
            })
        };
        let expect = [
            (ApiIdentity::Proxy, 1, 1),
            (ApiIdentity::Proxy, 1, 1),
            (ApiIdentity::Kubelet, 1, 2),
            (ApiIdentity::Proxy, 2, 3),
            (ApiIdentity::Proxy, 1, 1),
        ];
        for (identity, revision, put) in expect {
            assert_eq!(event(identity, revision), format!(r#"{{"put":{put}}}"#), "{identity:?} at {revision}");
        }
    }
}
