//! Operator actions on a running cluster: transferring leadership and taking a snapshot.

use std::time::Duration;

use net_cluster::NodeId;

use crate::membership::{MembershipError, Status};
use crate::network::calls;
use crate::network::peers::{self, CallError};
use crate::node::{Inner, Node};
use crate::wire::MoveRequest;

/// Timeout for the leader's response: one leadership transfer, with a margin.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);

impl Node {
    /// Transfers leadership to `to`, or to the most up-to-date voter. Can be called on any voter. Returns the new
    /// leader.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn move_leader(&self, to: Option<NodeId>) -> Result<NodeId, MembershipError> {
        let leader = self.inner.leadership.borrow().leader.ok_or(MembershipError::NotLeader(None))?;
        if leader == self.id() {
            return self.inner.resign(to).await;
        }

        let limit = MOVE_TIMEOUT + self.inner.timers.slack() * 3;
        let response = tokio::time::timeout(limit, self.inner.request_transfer(leader, to)).await;
        match response.map_err(|_| CallError::TimedOut(limit)).flatten() {
            Ok(id) => Ok(NodeId(id)),
            Err(CallError::Remote(reason)) => Err(MembershipError::Refused(reason)),
            Err(error) => Err(MembershipError::unknown(error)),
        }
    }

    /// Takes a snapshot of everything applied, so that the log before it can be purged. Returns its last index.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be written or Raft stops.
    pub async fn snapshot_now(&self) -> Result<u64, MembershipError> {
        let raft = &self.inner.raft;

        // The metrics are published after the state machine has applied an entry, so they can miss an acknowledged write.
        let committed = raft.with_raft_state(|state| state.local_committed().copied()).await;
        let target = committed.map_err(MembershipError::unknown)?;
        let applied = raft.wait(None).metrics(|metrics| metrics.last_applied >= target, "snapshot").await;
        applied.map_err(MembershipError::unknown)?;

        let mut progress = raft.watch_snapshot_progress();
        let mut failures = self.snapshots.failures();

        // A snapshot that was already being written may be older. In that case, trigger another.
        while progress.get() < target {
            raft.trigger().snapshot().await.map_err(MembershipError::unknown)?;
            tokio::select! {
                changed = progress.changed() => changed.map_err(MembershipError::unknown)?,
                // Failures are hidden from openraft, so without this the loop would wait forever.
                Ok(()) = failures.changed() => {
                    return Err(MembershipError::Refused(format!("failed to write a snapshot: {}", *failures.borrow())));
                }
            }
        }

        Ok(progress.get().map_or(0, |id| id.index))
    }
}

impl Inner {
    async fn request_transfer(&self, leader: NodeId, to: Option<NodeId>) -> Result<u64, CallError> {
        let channel = peers::open(&*self.dial, leader, calls::MOVE).await?;
        let request = MoveRequest { to: to.map(|id| id.0) };
        peers::unwrap_reply(peers::exchange(channel, &request).await?)
    }

    /// Transfers leadership. Runs on the leader.
    pub(crate) async fn resign(&self, to: Option<NodeId>) -> Result<NodeId, MembershipError> {
        let status = self.status();
        if status.leader != Some(self.id) {
            return Err(MembershipError::NotLeader(status.leader));
        }

        let Some(successor) = to.or_else(|| self.successor()) else {
            return Err(MembershipError::Refused("there is no other voter".into()));
        };
        if successor == self.id {
            return Ok(successor);
        }
        check_successor(&status, successor)?;

        self.transfer_leader(successor).await?;

        // Another voter than `successor` may have won the election.
        Ok(self.leadership.borrow().leader.unwrap_or(successor))
    }
}

/// Checks that `successor` can win an election now.
fn check_successor(status: &Status, successor: NodeId) -> Result<(), MembershipError> {
    let mut voters = status.followers.iter().filter(|follower| status.voters.contains(&follower.id));
    let Some(voter) = voters.find(|voter| voter.id == successor) else {
        return Err(MembershipError::Refused("it is not a voter".into()));
    };

    if voter.rolled_back {
        let reason = "its disk was rolled back to an older state, so it does not vote yet";
        return Err(MembershipError::Refused(reason.into()));
    }
    if !voter.caught_up {
        return Err(MembershipError::Refused(format!("it is {} entries behind", voter.lag)));
    }
    Ok(())
}
