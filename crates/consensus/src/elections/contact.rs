//! Tracks this node's last contact with a leader.
//!
//! openraft keeps reporting a dead leader until the next election. Readers need to know how stale their data is, so
//! every incoming append request is recorded here.

use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::node::Raft;

/// Time of the last contact with a leader.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    started: Instant,
    last: Mutex<Option<Instant>>,
}

impl LeaderContact {
    pub(crate) fn new() -> Self {
        Self { started: Instant::now(), last: Mutex::default() }
    }

    /// Records a contact now.
    pub(crate) fn record(&self) {
        *self.last.lock() = Some(Instant::now());
    }

    /// Returns the time since the last contact, or since the start if there was none.
    pub(crate) fn age(&self, raft: &Raft) -> Duration {
        self.last(raft).unwrap_or(self.started).elapsed()
    }

    /// Returns the time of the last contact with a leader or, on the leader, with a quorum.
    pub(crate) fn last(&self, raft: &Raft) -> Option<Instant> {
        // Remember the acknowledgement, so that the age continues from it after this node stops leading.
        let acked = quorum_acked(raft);

        let mut last = self.last.lock();
        *last = (*last).max(acked);
        *last
    }
}

/// Returns when a quorum last acknowledged this node, if it is the leader. A sole voter is its own quorum.
fn quorum_acked(raft: &Raft) -> Option<Instant> {
    if !raft.is_leader() {
        return None;
    }

    let is_sole_voter = raft.voter_ids().nth(1).is_none();
    if is_sole_voter {
        return Some(Instant::now());
    }

    let metrics = raft.data_metrics();
    let acked = metrics.borrow_watched().last_quorum_acked?;
    Instant::now().checked_sub(acked.elapsed())
}
