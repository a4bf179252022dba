//! Wakes reconcilers when their inputs change.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use node_base::handles::feed::feed_scopes;
use node_base::handles::{ClusterKey, Members, Store};
use store::{Freshness, Scope, Storage, Watch};
use supervisor::Handle;
use tokio::sync::watch;

/// Delay before reopening a watch that ended.
const REWATCH_PAUSE: Duration = Duration::from_secs(1);

/// The actor that wakes reconcilers. Each one that is added wakes when the membership, the leader or the cluster key
/// changes, and when the clock steps.
pub(super) struct WakeUps {
    store: Store,
    members: Members,
    cluster_key: ClusterKey,
    subscribers: Vec<Subscriber>,
}

/// A reconciler, and the further changes that wake it.
pub(super) struct Subscriber {
    actor: Handle<()>,
    scopes: Vec<Scope>,
    /// Each function follows one channel. Functions hide the channels' different types.
    channels: Vec<Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>>,
}

impl Subscriber {
    /// Wakes the reconciler after a write to this part of the store.
    pub(super) fn on_write(&mut self, scope: Scope) -> &mut Self {
        self.scopes.push(scope);
        self
    }

    /// Wakes the reconciler after a write to a key with this prefix.
    pub(super) fn on_prefix(&mut self, prefix: &str) -> &mut Self {
        self.on_write(Scope { prefix: prefix.into(), index: None })
    }

    /// Wakes the reconciler when the channel's value changes.
    pub(super) fn on_change<T: Send + Sync + 'static>(&mut self, changes: watch::Receiver<T>) -> &mut Self {
        let actor = self.actor.clone();
        self.channels.push(Box::new(move || follow_channel(changes.clone(), vec![actor.clone()]).boxed()));
        self
    }
}

impl WakeUps {
    pub(super) fn new(store: Store, members: Members, cluster_key: ClusterKey) -> Self {
        Self { store, members, cluster_key, subscribers: Vec::new() }
    }

    pub(super) fn add(&mut self, actor: Handle<()>) -> &mut Subscriber {
        let index = self.subscribers.len();
        self.subscribers.push(Subscriber { actor, scopes: Vec::new(), channels: Vec::new() });
        &mut self.subscribers[index]
    }

    /// Wakes every reconciler once, so that a restart loses no change, and then follows the changes.
    pub(super) async fn run(self: Arc<Self>) {
        let all_actors: Vec<_> = self.subscribers.iter().map(|subscriber| subscriber.actor.clone()).collect();
        let mut followers = FuturesUnordered::new();

        followers.push(follow_channel(clock::steps(), all_actors.clone()).boxed());
        followers.push(follow_channel(self.store.raft.leadership(), all_actors.clone()).boxed());
        followers.push(follow_channel(self.cluster_key.subscribe(), all_actors.clone()).boxed());
        for scope in feed_scopes() {
            followers.push(self.follow_store(scope, all_actors.clone()).boxed());
        }

        for subscriber in &self.subscribers {
            for scope in &subscriber.scopes {
                followers.push(self.follow_store(scope.clone(), vec![subscriber.actor.clone()]).boxed());
            }
            for follow in &subscriber.channels {
                followers.push(follow());
            }
        }

        while followers.next().await.is_some() {}
    }

    /// Wakes the actors now and whenever the state in `scope` changes.
    async fn follow_store(&self, scope: Scope, actors: Vec<Handle<()>>) {
        let mut leadership = self.store.raft.leadership();
        loop {
            wake(&actors);

            if let Some(mut changes) = self.watch(&scope).await {
                // The state may have changed before the watch began.
                wake(&actors);
                while next_readable(&mut changes, |freshness| self.store.raft.read(freshness)).await {
                    wake(&actors);
                    tokio::time::sleep(self.members.scan_pause()).await;
                }
            }

            tokio::time::sleep(REWATCH_PAUSE).await;
            // Without a leader the state cannot change and watches end every few seconds. On most nodes that is
            // permanent, so wait for a leader.
            if leadership.wait_for(|leadership| leadership.leader.is_some()).await.is_err() {
                return;
            }
        }
    }

    async fn watch(&self, scope: &Scope) -> Option<Watch> {
        let view = self.store.view().await.ok()?;
        self.store.raft.watch(scope.clone(), view.revision()).ok()
    }
}

async fn follow_channel<T>(mut changes: watch::Receiver<T>, actors: Vec<Handle<()>>) {
    while changes.changed().await.is_ok() {
        wake(&actors);
    }
}

fn wake(actors: &[Handle<()>]) {
    for actor in actors {
        actor.refresh(());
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
