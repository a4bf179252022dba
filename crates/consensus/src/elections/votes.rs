//! Handles vote and pre-vote requests, and keeps candidates from colliding.
//!
//! openraft's leader lease has a fixed length, and openraft does not see heartbeat datagrams. So the lease is checked
//! here, and openraft is told to skip its own check. The lease only protects a leader from disruption: reads never rely
//! on it.

use std::collections::BTreeMap;
use std::time::Duration;

use net_cluster::NodeId;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::heartbeat::state::CONFIRMATION_TTL;
use crate::node::Inner;
use crate::types::{TypeConfig, Vote};
use crate::wire;

/// The votes that this node is waiting for, and the pre-vote that it granted.
#[derive(Debug, Default)]
pub(crate) struct Ballots {
    /// Unanswered vote requests, by voter.
    pending: Mutex<BTreeMap<NodeId, usize>>,
    granted: Mutex<Option<Grant>>,
}

/// The first pre-vote that this node granted for a term. Later ones are not recorded, so that a node that can campaign
/// but never win delays the others only once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) term: u64,
    pub(crate) to: NodeId,
    pub(crate) at: Instant,
}

/// Marks a vote request as unanswered until it is dropped.
#[derive(Debug)]
pub(crate) struct PendingVote<'a> {
    ballots: &'a Ballots,
    voter: NodeId,
}

impl Drop for PendingVote<'_> {
    fn drop(&mut self) {
        let mut pending = self.ballots.pending.lock();
        pending.entry(self.voter).and_modify(|count| *count -= 1);
        pending.retain(|_, count| *count > 0);
    }
}

impl Ballots {
    pub(crate) fn request_vote(&self, voter: NodeId) -> PendingVote<'_> {
        *self.pending.lock().entry(voter).or_default() += 1;
        PendingVote { ballots: self, voter }
    }

    /// Whether this voter still owes a reply. It may be syncing its vote, which a new term would make worthless.
    pub(crate) fn is_pending(&self, voter: NodeId) -> bool {
        self.pending.lock().contains_key(&voter)
    }

    pub(crate) fn granted(&self) -> Option<Grant> {
        *self.granted.lock()
    }

    fn grant(&self, term: u64, to: NodeId) {
        let mut granted = self.granted.lock();
        if granted.is_none_or(|first| first.term != term) {
            *granted = Some(Grant { term, to, at: Instant::now() });
        }
    }

    /// Whether `candidate` should abandon a pre-vote that it sent at `sent`. If two pre-votes cross, both are granted
    /// and the votes would split, so the node with the larger id yields.
    pub(crate) fn must_yield(&self, candidate: NodeId, sent: Instant) -> bool {
        self.granted().is_some_and(|grant| grant.at >= sent && grant.to < candidate)
    }
}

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
    fn has_leader(&self, vote: Vote, last_contact: Option<Instant>) -> bool {
        if self.has_quorum() {
            return true;
        }

        let leader = NodeId(wire::Vote::from(vote).node);
        vote.committed && last_contact.is_some_and(|at| at.elapsed() < self.timers.lease(leader))
    }

    /// Whether this node would vote for the candidate (Raft dissertation §9.6). Nothing is written.
    pub(crate) async fn handle_pre_vote(
        &self,
        request: wire::VoteRequest,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let candidate = NodeId(request.vote.node);
        let term = request.vote.term;
        let (vote, last_contact) = self.vote_and_last_contact().await?;
        let last_log = self.raft.data_metrics().borrow_watched().last_log;

        let is_up_to_date = VoteRequest::<TypeConfig>::from(request).last_log_id >= last_log;
        let granted = !self.has_leader(vote, last_contact) && is_up_to_date && term > vote.leader_id.term;
        if granted {
            self.ballots.grant(term, candidate);
        }

        Ok(VoteResponse::new(vote, last_log, granted))
    }

    pub(crate) async fn handle_vote(
        &self,
        request: wire::VoteRequest,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let (vote, last_contact) = self.vote_and_last_contact().await?;
        if !request.transfer && self.has_leader(vote, last_contact) {
            let last_log = self.raft.data_metrics().borrow_watched().last_log;
            return Ok(VoteResponse::new(vote, last_log, false));
        }

        // The flag only skips openraft's lease. It still checks the term and the log.
        self.raft.vote(wire::VoteRequest { transfer: true, ..request }.into()).await
    }

    /// Starts a pre-vote, followed by an election if a quorum grants it.
    pub(crate) async fn campaign(&self, vote: Vote) -> Result<(), Fatal<TypeConfig>> {
        // openraft does not campaign within its own lease. It drops the lease when it learns of a transfer to any other
        // node, and does nothing else in that case.
        let any_other_node = NodeId(!self.id.0);
        let transfer = TransferLeaderRequest::new(vote, any_other_node, None);
        let _accepted = self.raft.handle_transfer_leader(transfer).await?;

        self.raft.trigger().elect(true).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn larger_id_yields_to_crossing_pre_vote_once_per_term() {
        let (ballots, first_round) = (Ballots::default(), Instant::now());
        ballots.grant(7, NodeId(2));
        assert_eq!([1, 3].map(|own| ballots.must_yield(NodeId(own), first_round)), [false, true]);
        tokio::time::advance(Duration::from_secs(1)).await;
        let second_round = Instant::now();
        ballots.grant(7, NodeId(2));
        assert!(!ballots.must_yield(NodeId(3), second_round));
        ballots.grant(8, NodeId(2));
        assert!(ballots.must_yield(NodeId(3), second_round));
    }

    #[test]
    fn voter_is_pending_until_last_request_ends() {
        let ballots = Ballots::default();
        let [first, second] = [(); 2].map(|()| ballots.request_vote(NodeId(2)));
        drop(first);
        assert!(ballots.is_pending(NodeId(2)) && !ballots.is_pending(NodeId(3)));
        drop(second);
        assert!(!ballots.is_pending(NodeId(2)));
    }
}
