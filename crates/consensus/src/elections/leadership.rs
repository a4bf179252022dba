//! Publishes the current leader, for leader-only actors and for request forwarding.

use std::sync::Arc;
use std::time::Duration;

use net_cluster::NodeId;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;

use crate::disk::machine::Progress;
use crate::node::Inner;
use crate::types::TypeConfig;

/// The current leader as this node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The current term, as checked by [`store::Guard::Term`].
    pub term: u64,
    /// Whether this node is the leader and has applied an entry of its own term, and so everything that earlier leaders
    /// committed. Reconcilers must not start before then, and stop when it resigns.
    pub own_first_entry_applied: bool,
}

fn leadership(metrics: &RaftServerMetrics<TypeConfig>, progress: Progress) -> Leadership {
    let term = metrics.vote.leader_id.term;
    Leadership {
        leader: metrics.current_leader,
        term,
        own_first_entry_applied: metrics.state == ServerState::Leader && progress.term == term,
    }
}

/// Derives the node's [`Leadership`] from openraft's metrics and the applied state, until either stops.
pub(crate) async fn follow(inner: Arc<Inner>) {
    let mut metrics = inner.raft.server_metrics();
    let mut progress = inner.published.progress.subscribe();
    let mut removal = inner.removal.subscribe();
    let mut was_obsolete = false;

    loop {
        let mut current = leadership(&metrics.borrow_and_update(), *progress.borrow_and_update());
        inner.end_work_if_resigned(&mut current);

        let is_obsolete = inner.is_obsolete();
        if is_obsolete {
            current.leader = None;
        }

        // Subscribers must also wake up when the state is hidden or shown, even if there was no leader before.
        inner.leadership.send_if_modified(|published| {
            let has_changed = *published != current || was_obsolete != is_obsolete;
            *published = current;
            has_changed
        });
        was_obsolete = is_obsolete;

        let ended = tokio::select! {
            biased;
            changed = metrics.changed() => changed.is_err(),
            changed = progress.changed() => changed.is_err(),
            changed = removal.changed() => changed.is_err(),
        };
        if ended {
            return;
        }
    }
}

impl Inner {
    /// Stops the leader's reconcilers in a term that this node has given up, where it accepts no more proposals.
    pub(crate) fn end_work_if_resigned(&self, leadership: &mut Leadership) {
        if self.heartbeats.has_resigned(leadership.term) {
            leadership.own_first_entry_applied = false;
        }
    }

    /// Returns once a node other than `leader` becomes the leader, so that a request does not wait on a dead one. The
    /// current belief is ignored, because the caller may have newer information from a peer. Also returns if the same
    /// leader is re-elected, since it may have restarted.
    pub(crate) async fn leader_replaced(&self, leader: NodeId) {
        let mut leadership = self.leadership.subscribe();
        let before = *leadership.borrow();

        while leadership.changed().await.is_ok() {
            let now = *leadership.borrow_and_update();
            let is_reelected = before.leader == Some(leader) && now.term > before.term;
            if now.leader.is_some_and(|current| current != leader || is_reelected) {
                return;
            }
        }

        // Callers race this against a request, and would take a return for a change of leader.
        std::future::pending().await
    }
}

/// Waits until the leadership changes or `limit` passes.
pub(crate) async fn changed(from: &mut watch::Receiver<Leadership>, limit: Duration) {
    let _ = tokio::time::timeout(limit, from.changed()).await; // Either way the caller checks again.
}
