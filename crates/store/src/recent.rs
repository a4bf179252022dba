//! A size-bounded cache of recently used values.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// A two-generation cache of values that are expensive to compute, with sizes in the caller's unit.
///
/// Each rotation drops the values that were not used since the previous one. A rotation happens when the capacity is
/// used up, and on the first lookup or [`RecentCache::expire`] after the rotation interval.
#[derive(Debug)]
pub struct RecentCache<K, V> {
    capacity: usize,
    rotation_interval: Duration,
    rotated_at: Option<Instant>,
    /// Values used since the last rotation. `used` is their total size.
    new: HashMap<K, (V, usize)>,
    used: usize,
    /// Values not used since the last rotation.
    old: HashMap<K, (V, usize)>,
}

impl<K: Hash + Eq, V> RecentCache<K, V> {
    /// Creates a cache with `capacity` for each of its two generations.
    #[must_use]
    pub fn new(capacity: usize, rotation_interval: Duration) -> Self {
        Self { capacity, rotation_interval, rotated_at: None, new: HashMap::new(), used: 0, old: HashMap::new() }
    }

    /// Returns the cached value for a key.
    pub fn get<Q: Hash + Eq + ?Sized>(&mut self, now: Instant, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        V: Clone,
    {
        self.get_mut(now, key).cloned()
    }

    /// Returns the cached value for a change that does not affect its size.
    pub fn get_mut<Q: Hash + Eq + ?Sized>(&mut self, now: Instant, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.expire(now);

        // A value that is used moves to the new generation, so that it survives the next rotation.
        if !self.new.contains_key(key) {
            let (key, (value, size)) = self.old.remove_entry(key)?;
            self.put(key, value, size);
        }
        self.new.get_mut(key).map(|(value, _)| value)
    }

    /// Inserts or replaces a value.
    pub fn put(&mut self, key: K, value: V, size: usize) {
        self.used -= self.new.remove(&key).map_or(0, |(_, before)| before);
        if self.used + size > self.capacity {
            self.rotate();
        }

        self.used += size;
        self.new.insert(key, (value, size));
    }

    /// Removes a value and returns it.
    pub fn remove<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        // `put` leaves a replaced value in the old generation, so the key can be in both.
        let new = self.new.remove(key);
        let old = self.old.remove(key);

        self.used -= new.as_ref().map_or(0, |(_, size)| *size);
        new.or(old).map(|(value, _)| value)
    }

    /// Rotates if the interval has passed. Call it periodically if lookups are rare.
    pub fn expire(&mut self, now: Instant) {
        if self.rotated_at.is_none_or(|at| now.saturating_duration_since(at) >= self.rotation_interval) {
            self.rotate();
            self.rotated_at = Some(now);
        }
    }

    fn rotate(&mut self) {
        self.old = std::mem::take(&mut self.new);
        self.used = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_used_values_and_drops_unused() {
        let interval = Duration::from_secs(1);
        let mut recent = RecentCache::new(10, interval);
        let mut now = Instant::now();
        recent.expire(now);

        recent.put("a", 1, 4);
        recent.put("b", 2, 4);
        recent.put("b", 3, 4);

        for _ in 0..3 {
            now += interval;
            assert_eq!(recent.get(now, "a"), Some(1));
            assert_eq!(recent.get(now, "a"), Some(1), "no time has passed");
        }
        assert_eq!(recent.get(now, "b"), None, "it was unused for two rotations");

        recent.put("c", 4, 8);
        assert_eq!(
            (recent.get(now, "c"), recent.get(now, "a")),
            (Some(4), Some(1)),
            "the cache was full, and both were used"
        );

        ["d", "e", "f"].into_iter().for_each(|key| recent.put(key, 5, 10));
        assert_eq!(["a", "c", "f"].map(|key| recent.get(now, key)), [None, None, Some(5)]);
    }

    #[test]
    fn removal_does_not_uncover_a_replaced_value() {
        let interval = Duration::from_secs(1);
        let mut recent = RecentCache::new(10, interval);
        let now = Instant::now();

        recent.put("a", 1, 4);
        recent.expire(now);
        recent.put("a", 2, 4);

        assert_eq!(recent.remove("a"), Some(2));
        assert_eq!((recent.get(now, "a"), recent.used), (None, 0));
    }
}
