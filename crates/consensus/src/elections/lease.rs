//! The leader lease, during which voters neither campaign nor vote. It only protects a leader from disruption: reads
//! never rely on it.
//!
//! Its length follows the round trip, and heartbeat datagrams renew it. openraft's own lease can do neither, so that one
//! is only an upper bound. See ADR 094.

use std::time::Duration;

use net_cluster::NodeId;
use openraft::Instant as _;
use openraft::errors::Fatal;
use openraft::raft::TransferLeaderRequest;
use tokio::time::Instant;

use crate::heartbeat::state::CONFIRMATION_TTL;
use crate::node::Inner;
use crate::types::{TypeConfig, Vote};
use crate::wire;

impl Inner {
    /// When a heartbeat datagram or a part of a frame last arrived from the leader. openraft sees neither.
    pub(crate) fn last_leader_traffic(&self) -> Option<Instant> {
        self.heartbeats.last_received().max(self.transfers.last_received())
    }

    /// Returns this node's vote, and the time of the vote or of the last contact with the leader. Times before this
    /// node's start are ignored.
    pub(crate) async fn vote_and_last_contact(&self) -> Result<(Vote, Option<Instant>), Fatal<TypeConfig>> {
        let (vote, modified) =
            self.raft.with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified())).await?;

        // openraft has its own type for instants.
        let modified = modified.and_then(|at| Instant::now().checked_sub(at.elapsed()));
        let last_rpc = modified.filter(|at| *at > self.started);
        Ok((vote, last_rpc.max(self.last_leader_traffic())))
    }

    /// How long a leader may go without a reply from a quorum before it doubts that it leads. Replies are dated by when
    /// their request was sent, and the next request is sent only after the reply: hence two round trips.
    pub(crate) fn quorum_timeout(&self) -> Duration {
        CONFIRMATION_TTL + self.config.lease() + self.timers.worst_round_trip() * 2
    }

    /// Whether this node leads and a quorum has replied recently.
    pub(crate) fn has_quorum(&self) -> bool {
        self.raft.is_leader() && self.contact.age(&self.raft) < self.quorum_timeout()
    }

    /// Whether a leader's lease is running, so that candidates are rejected.
    pub(super) fn has_leader(&self, vote: Vote, last_contact: Option<Instant>) -> bool {
        if self.has_quorum() {
            return true;
        }

        let leader = NodeId(wire::Vote::from(vote).node);
        vote.committed && last_contact.is_some_and(|at| at.elapsed() < self.timers.lease(leader))
    }

    /// Ends openraft's lease for the leader with this vote, once ours has expired. It has no effect if this node
    /// follows another leader by now.
    ///
    /// openraft ends a lease early only on notice of a leadership transfer. For a node that is not the successor, that
    /// is the notice's only effect. The notice never leaves this node.
    pub(super) async fn end_openraft_lease(&self, vote: Vote) -> Result<(), Fatal<TypeConfig>> {
        let any_other_node = NodeId(!self.id.0);
        let notice = TransferLeaderRequest::new(vote, any_other_node, None);

        // Only the successor can reject it.
        let _accepted = self.raft.handle_transfer_leader(notice).await?;
        Ok(())
    }
}
