//! Reference-counts the kernel objects that several API objects need, and tracks which ones changed. Does no I/O.

use std::collections::BTreeMap;

/// The desired values under each key, with reference counts. If a key has several values, the smallest wins. Two pods
/// can briefly share an address when one replaces the other.
#[derive(Clone, Debug)]
pub(super) struct RefCounts<K, V> {
    desired: BTreeMap<K, BTreeMap<V, usize>>,
    /// The previous value of each key touched since the last call to `changes`.
    before: BTreeMap<K, Option<V>>,
}

impl<K, V> Default for RefCounts<K, V> {
    fn default() -> Self {
        Self { desired: BTreeMap::new(), before: BTreeMap::new() }
    }
}

/// A key with its old and new value.
pub(super) type Changed<K, V> = (K, Option<V>, Option<V>);

impl<K: Ord + Clone, V: Ord + Clone> RefCounts<K, V> {
    /// Returns a key's effective value, which is the smallest.
    fn get(&self, key: &K) -> Option<&V> {
        self.desired.get(key)?.keys().next()
    }

    /// Remembers a key's value before its first change, for [`Self::changes`].
    fn touch(&mut self, key: &K) {
        if !self.before.contains_key(key) {
            self.before.insert(key.clone(), self.get(key).cloned());
        }
    }

    /// Adds a reference.
    pub(super) fn add(&mut self, key: K, value: V) {
        self.touch(&key);
        *self.desired.entry(key).or_default().entry(value).or_default() += 1;
    }

    /// Removes a reference.
    pub(super) fn remove(&mut self, key: &K, value: &V) {
        self.touch(key);
        let Some(values) = self.desired.get_mut(key) else { return };

        if let Some(count) = values.get_mut(value) {
            *count -= 1;
            if *count == 0 {
                values.remove(value);
            }
        }
        if values.is_empty() {
            self.desired.remove(key);
        }
    }

    /// Returns the changes since the last call.
    pub(super) fn changes(&mut self) -> Vec<Changed<K, V>> {
        let before = std::mem::take(&mut self.before);
        let changes = before.into_iter().map(|(key, before)| {
            let after = self.get(&key).cloned();
            (key, before, after)
        });
        changes.filter(|(_, before, after)| before != after).collect()
    }

    /// Iterates over the effective value of each key.
    pub(super) fn all(&self) -> impl Iterator<Item = (&K, &V)> {
        self.desired.iter().filter_map(|(key, values)| Some((key, values.keys().next()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_first_reference_is_a_change() {
        let mut claims = RefCounts::default();
        claims.add("a", 1);
        claims.add("a", 1);
        claims.add("b", 1);
        claims.remove(&"b", &1);
        assert_eq!(claims.changes(), [("a", None, Some(1))]);

        claims.remove(&"a", &1);
        assert_eq!(claims.changes(), []);

        claims.add("a", 0);
        claims.remove(&"a", &1);
        assert_eq!(claims.changes(), [("a", Some(1), Some(0))]);

        claims.remove(&"a", &0);
        assert_eq!(claims.changes(), [("a", Some(0), None)]);
        assert_eq!(claims.all().count(), 0);
    }
}
