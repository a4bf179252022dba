//! Handles vote and pre-vote requests, and keeps candidates from colliding.

use std::collections::BTreeMap;

use net_cluster::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::Instant;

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

/// How the leader lease applies to a vote request. openraft checks the term and the log afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseCheck {
    /// The leader is alive, so the candidate is rejected.
    Running,
    /// The leader itself agrees to be replaced.
    Waived,
    Expired,
}

/// Applies the lease on `voter`, whose current vote is `vote`.
fn check_lease(request: wire::VoteRequest, voter: NodeId, vote: wire::Vote, has_leader: bool) -> LeaseCheck {
    // A successor campaigns in the term after that of the leader who chose it. A transfer from any other term says
    // nothing about the leader that this voter follows.
    if request.transfer && vote.term.checked_add(1) == Some(request.vote.term) {
        return LeaseCheck::Waived;
    }
    if has_leader {
        return LeaseCheck::Running;
    }

    let is_leader_without_quorum = vote.committed && vote.node == voter.0;
    if is_leader_without_quorum { LeaseCheck::Waived } else { LeaseCheck::Expired }
}

impl Inner {
    /// Whether this node would vote for the candidate (Raft dissertation §9.6). Nothing is written.
    ///
    /// With openraft's handler, a leader that has lost its quorum would reject candidates for openraft's whole lease.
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
        let mut checked = VoteRequest::<TypeConfig>::from(request);

        match check_lease(request, self.id, vote.into(), self.has_leader(vote, last_contact)) {
            LeaseCheck::Running => {
                let last_log = self.raft.data_metrics().borrow_watched().last_log;
                return Ok(VoteResponse::new(vote, last_log, false));
            }
            LeaseCheck::Waived => checked.leadership_transfer_from = Some(vote),
            LeaseCheck::Expired => self.end_openraft_lease(vote).await?,
        }

        self.raft.vote(checked).await
    }

    /// Starts a pre-vote, followed by an election if a quorum grants it.
    pub(crate) async fn campaign(&self, vote: Vote) -> Result<(), Fatal<TypeConfig>> {
        self.end_openraft_lease(vote).await?;
        self.raft.trigger().elect(true).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_the_current_leader_waives_its_lease() {
        let leader = NodeId(1);
        let follower = NodeId(2);
        let vote = wire::Vote { term: 5, node: leader.0, committed: true };
        let election = |term| wire::VoteRequest {
            vote: wire::Vote { term, node: 3, committed: false },
            last: None,
            transfer: false,
        };
        let transfer = |term| wire::VoteRequest { transfer: true, ..election(term) };

        let cases = [
            (election(6), follower, true, LeaseCheck::Running),
            (election(6), leader, true, LeaseCheck::Running),
            (election(6), follower, false, LeaseCheck::Expired),
            (election(6), leader, false, LeaseCheck::Waived),
            (transfer(6), follower, true, LeaseCheck::Waived),
            (transfer(6), leader, true, LeaseCheck::Waived),
            (transfer(5), follower, true, LeaseCheck::Running),
            (transfer(7), follower, true, LeaseCheck::Running),
            (transfer(7), follower, false, LeaseCheck::Expired),
        ];
        for (request, voter, has_leader, expected) in cases {
            assert_eq!(check_lease(request, voter, vote, has_leader), expected, "{request:?} at {voter}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn larger_id_yields_to_crossing_pre_vote_once_per_term() {
        let ballots = Ballots::default();
        let first_round = Instant::now();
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
