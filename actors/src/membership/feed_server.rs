//! The voter's side of the membership feed. Members that cannot rely on gossip long-poll here until the feed changes.
//!
//! One task watches the store for all of them. A watch per member would replay every write since that member's last
//! request.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::select_all;
use membership_core::member;
use net_cluster::declare_calls;
use net_cluster::rpc::{Handlers, Json};
use node_base::handles::feed::{Feed, FeedUpdate, affects_feed, feed_scopes};
use node_base::handles::{Members, Store};
use node_base::requests::REQUEST_MAX;
use store::{Freshness, Revision, Storage, View};
use supervisor::Error;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

declare_calls! {
    /// Returns the feed once it has changed after a revision, or after a timeout.
    pub(super) MEMBERS = Rpc 0x010 for Members: Json<Revision, REQUEST_MAX> => Json<Feed>;

    /// Like [`MEMBERS`], but returns only what has changed.
    pub(super) MEMBERS_SINCE = Rpc 0x013 for Members: Json<Revision, REQUEST_MAX> => Json<FeedUpdate>;
}

/// How long a request waits for a change.
pub(crate) const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// Batching delay per member, which is one second in a cluster of 1,000. A node scans all members on each update, so
/// this keeps its cost per second independent of the cluster's size.
const BATCH_DELAY_PER_MEMBER: Duration = Duration::from_millis(1);

/// If more members than this have changed after the batching delay, nodes are joining in a burst, and the delay is
/// extended by `BURST_DELAY_FACTOR` times.
const BURST_THRESHOLD: usize = 8;
const BURST_DELAY_FACTOR: u32 = 4;

/// Maximum batching delay, during which a new member's pods are unreachable. Added to [`LONG_POLL_TIMEOUT`], it stays
/// below the client's timeout.
const BATCH_DELAY_MAX: Duration = Duration::from_secs(4);

/// Delay before restarting a watch that ended.
const REWATCH_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
#[error("this node has not received the cluster's state yet")]
struct NoState;

/// Lets requests wait for a change of the membership feed.
#[derive(Clone, Debug)]
pub(crate) struct MembershipFeed {
    store: Store,
    members: Members,
    /// Revision of the last change that affects the membership feed.
    changed: watch::Sender<Revision>,
}

impl MembershipFeed {
    pub(crate) fn new(store: Store, members: Members) -> Self {
        Self { store, members, changed: watch::Sender::default() }
    }

    pub(crate) fn register(&self, handlers: &Handlers) {
        handlers.unary(MEMBERS, self.clone(), |server, _, seen| async move {
            let view = server.wait_for_change(seen).await?;
            Ok(server.members.feed_of(&view).ok_or(NoState)?)
        });

        handlers.unary(MEMBERS_SINCE, self.clone(), |server, _, seen| async move {
            let view = server.wait_for_change(seen).await?;
            Ok(FeedUpdate::of(&view, seen).ok_or(NoState)?)
        });
    }

    /// Watches this node's state whenever there is a leader.
    pub(crate) async fn follow(self) {
        let mut leadership = self.store.raft.leadership();
        loop {
            // Treat anything that may have been missed as a change, even while there is no leader.
            if let Ok(view) = self.store.view().await {
                self.mark_changed(view.revision());
            }

            if leadership.wait_for(|leadership| leadership.leader.is_some()).await.is_err() {
                return;
            }
            let _ = self.watch().await;
            sleep(REWATCH_PAUSE).await;
        }
    }

    async fn watch(&self) -> Result<(), Error> {
        let revision = self.store.view().await?.revision();
        let watches = feed_scopes().into_iter().map(|scope| self.store.raft.watch(scope, revision));
        let mut batches = select_all(watches.collect::<Result<Vec<_>, _>>()?);
        self.mark_changed(revision);

        while let Some(batch) = batches.next().await {
            for event in batch?.iter().filter(|event| affects_feed(event)) {
                self.mark_changed(event.revision);
            }
        }
        Ok(())
    }

    fn mark_changed(&self, revision: Revision) {
        self.changed.send_modify(|changed| *changed = revision.max(*changed));
    }

    /// Returns a view once the feed has changed after revision `seen`, or after the long-poll timeout.
    async fn wait_for_change(&self, seen: Revision) -> Result<View, Error> {
        // A node without a feed cannot start, so respond immediately.
        if seen == Revision(0) {
            return self.store.view().await;
        }

        let mut changes = self.changed.subscribe();
        let changed = async { changes.wait_for(|changed| *changed > seen).await.map(|changed| *changed) };
        if let Ok(changed) = timeout(LONG_POLL_TIMEOUT, changed).await {
            // Watches are notified before views are updated.
            self.store.raft.read(Freshness::AtLeast(changed?)).await?;
            self.wait_for_batch(seen).await?;
        }
        self.store.view().await
    }

    /// Waits to batch changes, so that hundreds of joins do not each cause an update.
    async fn wait_for_batch(&self, seen: Revision) -> Result<(), Error> {
        let [first, burst_delay] = batch_delays(self.members.peers.load().count());
        sleep(first).await;

        if member::count_changed(&self.store.view().await?, seen) > BURST_THRESHOLD {
            sleep(burst_delay).await;
        }
        Ok(())
    }
}

/// Returns the batching delay for a cluster of this size, and the extra delay during a burst.
fn batch_delays(members: usize) -> [Duration; 2] {
    let first = (BATCH_DELAY_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX)).min(BATCH_DELAY_MAX);
    [first, (first * BURST_DELAY_FACTOR).min(BATCH_DELAY_MAX - first)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_delay_grows_with_cluster_up_to_four_seconds() {
        for (members, expect) in [(3, [3, 12]), (500, [500, 2000]), (1000, [1000, 3000]), (9000, [4000, 0])] {
            assert_eq!(batch_delays(members), expect.map(Duration::from_millis), "{members}");
        }
    }
}
