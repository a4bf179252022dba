//! A concurrency limit per key, so that one member cannot exhaust a shared resource.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::KeyFingerprint;

/// Counts the permits in use per key. Keys without permits have no entry.
#[derive(Debug)]
pub(crate) struct PerKeyLimit<K = KeyFingerprint> {
    limit: usize,
    used: Mutex<HashMap<K, usize>>,
}

/// A permit that is released on drop.
#[derive(Debug)]
pub(crate) struct Permit<K: Eq + Hash = KeyFingerprint> {
    limiter: Arc<PerKeyLimit<K>>,
    key: K,
}

impl<K: Copy + Eq + Hash> PerKeyLimit<K> {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: Mutex::default() })
    }

    /// Acquires a permit, or returns `None` if the key is at its limit.
    pub(crate) fn take(self: &Arc<Self>, key: K) -> Option<Permit<K>> {
        let mut used = self.used.lock();
        let count = used.entry(key).or_default();
        if *count >= self.limit {
            return None;
        }

        *count += 1;
        Some(Permit { limiter: self.clone(), key })
    }
}

impl<K: Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut used = self.limiter.used.lock();
        if let Some(count) = used.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                used.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_each_key_and_releases_on_drop() {
        let limit = PerKeyLimit::new(2);
        let [a, b] = [1, 2].map(|byte| KeyFingerprint([byte; 32]));

        let first = limit.take(a).unwrap();
        let _second = limit.take(a).unwrap();
        assert!(limit.take(a).is_none());

        let other = limit.take(b).unwrap();
        drop((first, other));
        assert!(limit.take(a).is_some());
        assert_eq!(limit.used.lock().len(), 1, "an unused key has no entry");
    }
}
