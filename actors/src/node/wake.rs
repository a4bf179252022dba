//! Wakes actors when their inputs change.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use store::{Freshness, Scope, Storage, Watch};
use supervisor::Handle;
use tokio::sync::watch;

use crate::context::Context;

/// Delay before reopening a watch that ended.
const REWATCH_PAUSE: Duration = Duration::from_secs(1);

/// Wakes the actors whenever the channel's value changes.
pub(super) async fn refresh_on<T: Send + Sync + 'static>(mut changes: watch::Receiver<T>, actors: Vec<Handle<()>>) {
    while changes.changed().await.is_ok() {
        changes.mark_unchanged();
        actors.iter().for_each(|actor| actor.refresh(()));
    }
}

/// Wakes the actors whenever the state in `scope` changes.
pub(super) async fn refresh_on_state(context: Arc<Context>, scope: Scope, actors: Vec<Handle<()>>) {
    let mut leadership = context.raft.leadership();
    loop {
        actors.iter().for_each(|actor| actor.refresh(()));
        let changes = match context.view().await {
            Ok(view) => context.raft.watch(scope.clone(), view.revision()).ok(),
            Err(_) => None,
        };
        if let Some(mut changes) = changes {
            actors.iter().for_each(|actor| actor.refresh(()));
            while next_readable(&mut changes, |freshness| context.raft.read(freshness)).await {
                actors.iter().for_each(|actor| actor.refresh(()));
                tokio::time::sleep(context.scan_pause()).await;
            }
        }
        tokio::time::sleep(REWATCH_PAUSE).await;
        // Without a leader the state cannot change and watches end every few seconds. On most nodes that is permanent,
        // so wait for a leader.
        if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
            return;
        }
    }
}

/// Waits until a change has arrived and `read` has returned a view with it. Returns false if the watch has ended.
///
/// Watches are notified before views are updated, so an actor that was woken any earlier could miss the change.
async fn next_readable<F: Future>(changes: &mut Watch, read: impl FnOnce(Freshness) -> F) -> bool {
    let Some(Ok(mut batch)) = changes.next().await else { return false };
    // Drain the pending batches. A watch that has ended reports that again on the next poll.
    while let Some(Some(Ok(next))) = changes.next().now_or_never() {
        batch = next;
    }
    if let Some(event) = batch.last() {
        read(Freshness::AtLeast(event.revision)).await;
    }
    true
}

#[cfg(test)]
mod tests {
    use store::{Event, Revision};

    use super::*;

    #[test]
    fn waits_until_the_newest_change_is_readable() {
        let batch = |revision| Ok([Arc::new(Event { revision: Revision(revision), old: None, new: None })].into());
        let mut changes: Watch = futures::stream::iter([7, 8].map(batch)).boxed();
        let (publish, published) = futures::channel::oneshot::channel::<()>();
        let mut waiting = Box::pin(next_readable(&mut changes, |freshness| {
            assert_eq!(freshness, Freshness::AtLeast(Revision(8)));
            published
        }));
        assert_eq!((&mut waiting).now_or_never(), None);
        publish.send(()).unwrap();
        assert_eq!(waiting.now_or_never(), Some(true));
        assert_eq!(next_readable(&mut changes, |_| async {}).now_or_never(), Some(false));
    }
}
