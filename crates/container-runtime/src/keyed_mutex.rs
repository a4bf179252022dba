//! An async mutex per key.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// Locks by key. A lock with no holder or waiter is removed.
#[derive(Debug, Default)]
pub(crate) struct KeyedMutex {
    locks: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl KeyedMutex {
    /// Acquires the lock for `key`.
    pub(crate) async fn lock(&self, key: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);

            match locks.get(key).and_then(Weak::upgrade) {
                Some(lock) => lock,
                None => {
                    let lock = Arc::new(tokio::sync::Mutex::new(()));
                    locks.insert(key.to_owned(), Arc::downgrade(&lock));
                    lock
                }
            }
        };

        // The map is unlocked by now, so waiting does not block other keys.
        lock.lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn key_is_exclusive_and_removed_when_unused() {
        let keyed = KeyedMutex::default();
        let held = keyed.lock("a").await;
        let _other = keyed.lock("b").await;
        assert!(futures::FutureExt::now_or_never(keyed.lock("a")).is_none());

        drop(held);
        let _again = keyed.lock("a").await;
        assert_eq!(keyed.locks.lock().len(), 2);
    }
}
