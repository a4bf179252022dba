//! Implements [`store::Storage`] for a [`Node`].

pub(crate) mod limits;
pub(crate) mod propose;
pub(crate) mod read;

use std::time::Duration;

use futures::future::BoxFuture;
use store::{Command, Freshness, Outcome, ReadError, Revision, Scope, Storage, View, Watch, WatchError, WriteError};
use tokio::time::{Instant, timeout_at};

use crate::heartbeat::state::RPC_PERIOD;
use crate::node::{Inner, Node};

/// How long a read waits for a revision that this node does not have yet.
const REVISION_TIMEOUT: Duration = Duration::from_secs(3);

impl Storage for Node {
    fn read(&self, freshness: Freshness) -> BoxFuture<'_, Result<View, ReadError>> {
        Box::pin(async move {
            match freshness {
                Freshness::Any => {}
                Freshness::Linearizable => self.inner.linearize().await?,
                Freshness::AtLeast(requested) => self.inner.wait_revision(requested).await?,
            }
            Ok(self.inner.visible_view())
        })
    }

    fn as_of(&self, revision: Revision) -> Option<View> {
        self.inner.published.hub.as_of(&self.inner.published.view(), revision)
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Outcome, WriteError>> {
        Box::pin(async move { self.inner.propose(&command).await })
    }

    fn watch(&self, scope: Scope, after: Revision) -> Result<Watch, WatchError> {
        if self.inner.is_leaderless() {
            return Err(WatchError::Disconnected);
        }
        self.inner.published.hub.watch(scope, after)
    }

    fn behind(&self) -> Option<Duration> {
        let age = self.inner.contact.age(&self.inner.raft);

        // A leader sends several heartbeats per lease, so a longer gap means that it may be gone. The leader itself
        // gets replies only as often as it sends RPCs.
        let between_calls = if self.inner.raft.is_leader() { RPC_PERIOD } else { Duration::ZERO };
        let round_trips = self.inner.timers.worst_round_trip() * 2;
        let tolerated_gap = self.inner.config.lease() * 2 + between_calls + round_trips;

        (age > tolerated_gap).then_some(age)
    }
}

impl Inner {
    async fn wait_revision(&self, requested: Revision) -> Result<(), ReadError> {
        let deadline = Instant::now() + REVISION_TIMEOUT + self.timers.slack();
        let mut progress = self.published.progress.subscribe();
        let reached = progress.wait_for(|_| self.published.view().revision() >= requested);

        match timeout_at(deadline, reached).await {
            Ok(_) => Ok(()),
            Err(_) => Err(ReadError::Ahead { requested, newest: self.published.view().revision() }),
        }
    }
}
