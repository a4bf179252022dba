//! The stream behind a watch.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::Stream;

use super::subscription::{Buffered, Subscription};
use super::{Inner, WatchHub};
use crate::{Batch, WatchError};

/// Yields the batches of one subscription, and unregisters it when dropped. It returns `Pending` only after yielding
/// everything published, however much of the window it must scan. Bookmarks rely on that.
#[derive(Debug)]
pub(super) struct Watcher {
    hub: WatchHub,
    subscription: Arc<Subscription>,
    done: bool,
}

impl Watcher {
    pub(super) fn new(hub: WatchHub, subscription: Arc<Subscription>) -> Self {
        Self { hub, subscription, done: false }
    }
}

impl Stream for Watcher {
    type Item = Result<Batch, WatchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while !self.done {
            match self.subscription.poll_buffer(context.waker()) {
                Buffered::Batch(batch) => return Poll::Ready(Some(Ok(batch))),
                Buffered::Empty => return Poll::Pending,
                Buffered::Ended(error) => {
                    self.done = true;
                    return Poll::Ready(Some(Err(error)));
                }
                Buffered::Behind => {
                    // `poll_buffer` has released the subscription's lock, so the lock order holds. The hub's lock is
                    // released after each part, so that `publish` can run in between.
                    let Inner { window, overflow, compacted, .. } = &*self.hub.0.lock();
                    self.subscription.catch_up(window, overflow, *compacted);
                }
            }
        }
        Poll::Ready(None)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.hub.0.lock().topics.remove(&self.subscription);
    }
}
