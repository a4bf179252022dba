//! A voter's side of the feed: members that ask wait here until there is news. Main type: [`Teller`].
//!
//! One task follows the state for all of them: a watch for each would go through every write since he last asked.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::select_all;
use membership::member;
use store::{Freshness, Revision, Storage, View};
use supervisor::Error;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::context::feed::{concerns_members, feed_scopes};

/// How long a question waits for news.
pub(crate) const FEED_PATIENCE: Duration = Duration::from_secs(20);

/// How long news waits for more, for each member that is to hear it: a second in a cluster of a thousand. Each hears of it so often, and looks
/// at all members then, so that what a second of joining costs a node does not grow with the cluster.
const GATHER_PER_MEMBER: Duration = Duration::from_millis(1);

/// Where more members than these are news after that, a crowd is joining, and news waits so many times as long again.
const CROWD: usize = 8;
const CROWD_GATHERS: u32 = 4;

/// The longest wait for more news: until it is over, a new member's pods are not reached. With [`FEED_PATIENCE`] it ends before the asker gives up.
const GATHER_MAX: Duration = Duration::from_secs(4);

/// Until a watch that has ended is begun anew.
const REWATCH_PAUSE: Duration = Duration::from_millis(200);

/// See the file's head.
#[derive(Clone, Debug, Default)]
pub(crate) struct Teller {
    /// No feed of this node's state was another after this revision.
    changed: watch::Sender<Revision>,
}

impl Teller {
    /// Follows this node's state, for as long as it has a leader.
    pub(crate) async fn follow(self, context: Arc<Context>) {
        let mut leadership = context.raft.leadership();
        loop {
            // What was missed counts as news, also while no leader is to be had.
            context.view().await.iter().for_each(|view| self.note(view.revision()));
            if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
                return;
            }
            let _ = self.watch(&context).await;
            sleep(REWATCH_PAUSE).await;
        }
    }

    async fn watch(&self, context: &Context) -> Result<(), Error> {
        let now = context.view().await?.revision();
        let watches = feed_scopes().into_iter().map(|scope| context.raft.watch(scope, now));
        let mut batches = select_all(watches.collect::<Result<Vec<_>, _>>()?);
        self.note(now);
        while let Some(batch) = batches.next().await {
            batch?.iter().filter(|event| concerns_members(event)).for_each(|event| self.note(event.revision));
        }
        Ok(())
    }

    fn note(&self, revision: Revision) {
        self.changed.send_modify(|changed| *changed = revision.max(*changed));
    }

    /// The state once a feed of it is another than at that revision, or after a while.
    pub(crate) async fn news(&self, context: &Context, seen: Revision) -> Result<View, Error> {
        // Who knows nothing yet cannot start without it.
        if seen == Revision(0) {
            return context.view().await;
        }
        let mut changes = self.changed.subscribe();
        let changed = async { changes.wait_for(|changed| *changed > seen).await.map(|changed| *changed) };
        if let Ok(changed) = timeout(FEED_PATIENCE, changed).await {
            // Watches are told before views.
            context.raft.read(Freshness::AtLeast(changed?)).await?;
            gather(context, seen).await?;
        }
        context.view().await
    }
}

/// Where hundreds join at once, nobody is told of each.
async fn gather(context: &Context, seen: Revision) -> Result<(), Error> {
    let [first, for_a_crowd] = gathers(context.peers.load().count());
    sleep(first).await;
    if member::count_changed(&context.view().await?, seen) > CROWD {
        sleep(for_a_crowd).await;
    }
    Ok(())
}

/// How long news waits among so many members, and how much longer while a crowd joins.
fn gathers(members: usize) -> [Duration; 2] {
    let first = (GATHER_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX)).min(GATHER_MAX);
    [first, (first * CROWD_GATHERS).min(GATHER_MAX - first)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn news_waits_longer_among_many_and_four_seconds_at_most() {
        for (members, expect) in [(3, [3, 12]), (500, [500, 2000]), (1000, [1000, 3000]), (9000, [4000, 0])] {
            assert_eq!(gathers(members), expect.map(Duration::from_millis), "{members}");
        }
    }
}
