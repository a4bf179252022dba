//! One watcher's buffer and position in the hub.
//!
//! A subscription is either live, with the hub pushing batches into its buffer, or behind, reading them from the window
//! when polled. On overflow it drops its buffer and falls behind, so a stalled watcher retains no memory.
//!
//! Lock order: hub, then subscription.

use std::collections::VecDeque;
use std::task::Waker;

use parking_lot::Mutex;

use super::overflow::Overflow;
use super::part::within;
use crate::{Batch, Revision, Scope, WatchError, Window};

/// Unread transactions that a live watcher may buffer, about 10 ms of a busy cluster. Beyond that it reads from the
/// window.
pub(super) const BUFFERED_BATCHES: usize = 64;

/// Window transactions scanned at a time, so that catching up holds the hub's lock only for microseconds.
const SCANNED_BATCHES: usize = 512;

/// The hub's side of a watcher.
#[derive(Debug)]
pub(super) struct Subscription {
    id: u64,
    scope: Scope,
    /// Only events after this revision are delivered.
    after: Revision,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    buffer: VecDeque<Batch>,
    /// If the watcher is behind: the revision up to which all events are delivered, buffered or out of scope. `None`
    /// while live.
    behind: Option<Revision>,
    ended: Option<WatchError>,
    waker: Option<Waker>,
}

impl Subscription {
    pub(super) fn new(id: u64, scope: Scope, after: Revision) -> Self {
        // A new watcher starts behind, and becomes live once it has read the window.
        let inner = Inner { buffer: VecDeque::new(), behind: Some(after), ended: None, waker: None };
        Self { id, scope, after, inner: Mutex::new(inner) }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Buffers a batch if the watcher is live, and returns the waker to call.
    pub(super) fn deliver(&self, batch: &Batch) -> Option<Waker> {
        let mut inner = self.inner.lock();
        // A watcher that is behind will find this batch in the window. A watch may also start at a future revision.
        if inner.behind.is_some() || inner.ended.is_some() || batch[0].revision <= self.after {
            return None;
        }

        if inner.buffer.len() < BUFFERED_BATCHES {
            inner.buffer.push_back(batch.clone());
            return inner.waker.take();
        }

        // No event in scope lies between the last delivered batch and the first buffered one.
        inner.behind = inner.buffer.front().map(|first| Revision(first[0].revision.0 - 1));
        // Unlike `clear`, this frees the allocation.
        inner.buffer = VecDeque::new();
        inner.waker.take()
    }

    /// Switches to reading from a replaced window. A live watcher has received everything up to `seen`.
    pub(super) fn fall_behind(&self, seen: Revision) -> Option<Waker> {
        let mut inner = self.inner.lock();
        // A watcher that is already behind keeps its earlier position.
        inner.behind.get_or_insert(seen.max(self.after));
        inner.waker.take()
    }

    /// Ends the watch after its buffered events.
    pub(super) fn end(&self, error: WatchError) -> Option<Waker> {
        let mut inner = self.inner.lock();
        inner.ended.get_or_insert(error);
        inner.waker.take()
    }

    /// Returns the next item, or registers the waker if there is none.
    pub(super) fn poll_buffer(&self, waker: &Waker) -> Buffered {
        let mut inner = self.inner.lock();
        if let Some(batch) = inner.buffer.pop_front() {
            // Most watchers are idle, and should not hold an allocation.
            if inner.buffer.is_empty() {
                inner.buffer = VecDeque::new();
            }
            return Buffered::Batch(batch);
        }

        if let Some(error) = &inner.ended {
            return Buffered::Ended(error.clone());
        }
        if inner.behind.is_some() {
            return Buffered::Behind;
        }

        // The waker is stored under the lock that found the buffer empty, so no delivery can come in between.
        inner.waker = Some(waker.clone());
        Buffered::Empty
    }

    /// Buffers the next part of the window. Called under the hub's lock.
    pub(super) fn catch_up(&self, window: &Window, overflow: &Overflow, compacted: Revision) {
        let mut inner = self.inner.lock();
        let Some(mut reached) = inner.behind else { return };

        let evicted = overflow.after(&self.scope.prefix, reached);
        if reached < compacted && evicted.is_none() {
            inner.ended.get_or_insert(WatchError::Lagged);
            return;
        }

        for (scanned, batch) in evicted.into_iter().flatten().chain(window.after(reached)).enumerate() {
            if scanned == SCANNED_BATCHES || inner.buffer.len() == BUFFERED_BATCHES {
                inner.behind = Some(reached);
                return;
            }

            inner.buffer.extend(within(&self.scope, batch));
            reached = batch[0].revision;
        }

        // The hub's lock keeps `publish` out, so nothing is missed between the end of the window and going live.
        inner.behind = None;
    }
}

/// The result of polling a subscription.
#[derive(Debug)]
pub(super) enum Buffered {
    /// A transaction.
    Batch(Batch),
    /// The buffer is empty and the watch has ended.
    Ended(WatchError),
    /// The buffer is empty, but the window may have more.
    Behind,
    /// There is nothing new, and the waker is registered.
    Empty,
}
