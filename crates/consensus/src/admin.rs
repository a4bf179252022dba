//! Operator actions on a running cluster: transferring leadership and taking a snapshot.

use std::time::Duration;

use net_cluster::{NodeId, Protocol, calls};

use crate::membership::MembershipError;
use crate::network::peers::{self, CallError};
use crate::node::{Inner, Node};
use crate::wire::MoveRequest;
use crate::wire::codec;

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
            Err(CallError::Remote(why)) => Err(MembershipError::Refused(why)),
            Err(CallError::NoResponse) => {
                Err(MembershipError::Refused("the leader runs an older release: try again after upgrading it".into()))
            }
            Err(error) => Err(MembershipError::Unknown(error.to_string())),
        }
    }

    /// Takes a snapshot of everything applied, so that the log before it can be purged. Returns its last index.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be written or Raft stops.
    pub async fn snapshot_now(&self) -> Result<u64, MembershipError> {
        let raft = &self.inner.raft;
        let ended = |why: &dyn std::fmt::Display| MembershipError::Unknown(why.to_string());
        // The metrics are published after the state machine has applied an entry, so they can miss an acknowledged write.
        let committed = raft.with_raft_state(|state| state.local_committed().copied()).await;
        let target = committed.map_err(|fatal| ended(&fatal))?;
        let applied = raft.wait(None).metrics(|metrics| metrics.last_applied >= target, "snapshot").await;
        applied.map_err(|error| ended(&error))?;
        let (mut progress, mut failures) = (raft.watch_snapshot_progress(), self.snapshots.failures());
        // A snapshot that was already being written may be older. In that case, trigger another.
        while progress.get() < target {
            raft.trigger().snapshot().await.map_err(|fatal| ended(&fatal))?;
            tokio::select! {
                changed = progress.changed() => changed.map_err(|error| ended(&error))?,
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
        let mut channel = peers::open(&*self.dial, leader, Protocol::Rpc, calls::MOVE, peers::OPEN_TIMEOUT).await?;
        let request = codec::encode(&MoveRequest { to: to.map(|id| id.0) });
        peers::unwrap_reply(&peers::exchange(&mut channel, &request).await?)
    }

    /// Transfers leadership. Runs on the leader.
    pub(crate) async fn resign(&self, to: Option<NodeId>) -> Result<NodeId, MembershipError> {
        let status = self.status();
        let refused = |why: String| Err(MembershipError::Refused(why));
        if status.leader != Some(self.id) {
            return Err(MembershipError::NotLeader(status.leader));
        }
        let Some(successor) = to.or_else(|| self.successor()) else { return refused("there is no other voter".into()) };
        if successor == self.id {
            return Ok(successor);
        }
        let follower = status.followers.iter().find(|follower| follower.id == successor);
        match follower.filter(|_| status.voters.contains(&successor)) {
            None => return refused("it is not a voter".into()),
            Some(follower) if follower.rolled_back => {
                return refused("its disk was rolled back to an older state, so it does not vote yet".into());
            }
            Some(follower) if !follower.caught_up => {
                return refused(format!("it is {} entries behind", follower.lag));
            }
            Some(_) => {}
        }
        self.transfer_leader(successor).await?;
        Ok(self.leadership.borrow().leader.unwrap_or(successor))
    }
}
