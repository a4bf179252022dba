//! A bounded cache whose entries expire, for the results of token and access reviews.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

/// Entries per generation. When the young generation is full, it replaces the old one.
const GENERATION: usize = 4096;

/// Entries live no longer than this, whatever time is requested.
const MAX_TTL: Duration = Duration::from_secs(24 * 3600);

type Generation<T> = HashMap<[u8; 32], (T, Instant)>;

/// A cache that stores only digests of its keys, which can be tokens.
pub(crate) struct Expiring<T>(Mutex<[Generation<T>; 2]>);

impl<T> Default for Expiring<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> std::fmt::Debug for Expiring<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Expiring")
    }
}

impl<T: Clone> Expiring<T> {
    pub(crate) fn get(&self, key: &str) -> Option<T> {
        let digest: [u8; 32] = Sha256::digest(key).into();
        let generations = self.0.lock();
        let (value, expires) = generations.iter().find_map(|generation| generation.get(&digest))?;
        (*expires > Instant::now()).then(|| value.clone())
    }

    pub(crate) fn insert(&self, key: &str, value: T, ttl: Duration) {
        let digest: [u8; 32] = Sha256::digest(key).into();
        let [young, old] = &mut *self.0.lock();
        if young.len() >= GENERATION {
            *old = std::mem::take(young);
        }
        young.insert(digest, (value, Instant::now() + ttl.min(MAX_TTL)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_expire_and_are_evicted() {
        let cache = Expiring::default();
        cache.insert("short", 1, Duration::from_secs(1));
        cache.insert("long", 2, Duration::MAX);
        assert_eq!((cache.get("short"), cache.get("long")), (Some(1), Some(2)));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!((cache.get("short"), cache.get("long")), (None, Some(2)));
        (0..2 * GENERATION).for_each(|key| cache.insert(&key.to_string(), 0, MAX_TTL));
        assert_eq!(cache.get("long"), None);
    }
}
