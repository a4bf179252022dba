//! Fans out committed transactions to watchers.
//!
//! A transaction is dispatched through `topics`, so its cost depends on the interested watchers, not on their total
//! number. Each watcher has a small buffer (`subscription`). If that overflows, the watcher continues from the window
//! and from its collection's `overflow`, and is ended only if both have dropped its events.
//!
//! A watch is a plain stream and needs no async runtime.

mod overflow;
mod part;
mod subscription;
mod topics;
mod watcher;

use std::sync::Arc;
use std::task::Waker;

use futures::StreamExt;
use overflow::Overflow;
use parking_lot::Mutex;
use subscription::Subscription;
use topics::Topics;
use watcher::Watcher;

use crate::{Batch, Revision, Scope, State, View, Watch, WatchError, Window};

/// Delivers committed transactions to watchers. Clones share the same hub.
#[derive(Clone, Debug, Default)]
pub struct WatchHub(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// A copy of the state's window, so that watchers never block `apply`.
    window: Window,
    overflow: Overflow,
    /// The revision of the last published transaction.
    newest: Revision,
    /// The last revision that has left the window.
    compacted: Revision,
    topics: Topics,
    next_subscription: u64,
}

impl WatchHub {
    /// Creates a hub whose watches can start within the state's window.
    #[must_use]
    pub fn new(state: &State) -> Self {
        let hub = Self::default();
        hub.reset(state);
        hub
    }

    /// Publishes one transaction's events. Call it in apply order, and before a view with that revision is readable.
    pub fn publish(&self, batch: &Batch) {
        let Some(first) = batch.first() else { return };

        // One lock covers the window and the dispatch. A watcher that catches up therefore gets each transaction from
        // exactly one of them.
        let wakers = {
            let inner = &mut *self.0.lock();
            inner.newest = first.revision;
            if let Some(evicted) = inner.window.push_and_evict(batch.clone(), |evicted| inner.overflow.push(evicted)) {
                inner.compacted = evicted;
            }

            inner.topics.dispatch(batch)
        };
        wake_all(wakers);
    }

    /// Adopts the window of a state restored from a snapshot. A watch continues if that window reaches back to its
    /// position, and ends with [`WatchError::Lagged`] otherwise.
    pub fn reset(&self, state: &State) {
        let wakers: Vec<_> = {
            let inner = &mut *self.0.lock();
            let published = std::mem::replace(&mut inner.newest, state.revision());
            inner.window = state.window().clone();
            inner.compacted = state.view().compacted();
            inner.overflow = Overflow::new(inner.compacted);

            // The transactions in the snapshot were never published, so live watchers must read them from the window.
            inner.topics.subscriptions().filter_map(|subscription| subscription.fall_behind(published)).collect()
        };
        wake_all(wakers);
    }

    /// Watches events in `scope` after revision `after`. They arrive in order and exactly once, in one batch per
    /// transaction.
    ///
    /// # Errors
    /// Returns [`WatchError::Compacted`] if some of those events may have been dropped.
    pub fn watch(&self, scope: Scope, after: Revision) -> Result<Watch, WatchError> {
        let inner = &mut *self.0.lock();

        // The overflow may still have the collection's events that have left the window.
        if after < inner.compacted && inner.overflow.after(&scope.prefix, after).is_none() {
            return Err(WatchError::Compacted { requested: after, oldest: inner.compacted });
        }

        let subscription = Arc::new(Subscription::new(inner.next_subscription, scope, after));
        inner.next_subscription += 1;
        inner.topics.insert(subscription.clone());
        Ok(Watcher::new(self.clone(), subscription).boxed())
    }

    /// Rolls a view back to an earlier revision, like [`View::as_of`]. Returns `None` if the window no longer reaches
    /// back that far.
    #[must_use]
    pub fn as_of(&self, view: &View, revision: Revision) -> Option<View> {
        if revision == view.revision() {
            return Some(view.clone());
        }

        // The window is cloned, so that the rollback does not hold the lock and delay `publish`.
        let window = {
            let inner = self.0.lock();
            (revision >= inner.compacted).then(|| inner.window.clone())?
        };
        view.as_of(revision, &window)
    }

    /// Ends all watches with [`WatchError::Disconnected`] after their buffered events. New watches can still start.
    pub fn disconnect_all(&self) {
        let topics = std::mem::take(&mut self.0.lock().topics);
        let wakers: Vec<_> =
            topics.subscriptions().filter_map(|subscription| subscription.end(WatchError::Disconnected)).collect();
        wake_all(wakers);
    }

    /// Returns the number of open watches.
    #[must_use]
    pub fn watchers(&self) -> usize {
        self.0.lock().topics.subscriptions().count()
    }
}

/// Must be called without the hub's lock, which a woken watcher may need.
fn wake_all(wakers: Vec<Waker>) {
    wakers.into_iter().for_each(Waker::wake);
}

#[cfg(test)]
mod tests;
