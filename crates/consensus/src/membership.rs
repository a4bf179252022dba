//! Raft membership changes and replication status, as used by the voter reconciler.
//!
//! The policy for choosing voters is elsewhere. Every change is a log entry, and a voter change is one joint-consensus
//! step (Raft §6), regardless of how many nodes change.

pub(crate) mod removal;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use net_cluster::NodeId;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use crate::elections::first_quorum::Written;
use crate::node::Inner;
use crate::rollback::DiskState;
use crate::types::LogId;

/// Timeout for a membership change to commit.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay before retrying to complete an interrupted voter change.
const FINISH_PAUSE: Duration = Duration::from_millis(200);

/// A learner at most this many entries behind counts as caught up.
const CAUGHT_UP_LAG: u64 = 100;

/// An error from a membership change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This node is not the leader. Contains the leader, if known.
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    /// The change is invalid, or another one is in progress. Check the status again.
    #[error("refused: {0}")]
    Refused(String),
    /// The change may still take effect. Check the status again.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

impl MembershipError {
    pub(crate) fn unknown(cause: impl std::fmt::Display) -> Self {
        Self::Unknown(cause.to_string())
    }
}

/// What becomes of the voters that a membership change leaves out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FormerVoters {
    BecomeLearners,
    Leave,
}

/// The leader's view of one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The follower's ID.
    pub id: NodeId,
    /// Index of the last entry known to be on its disk.
    pub matched: u64,
    /// Replication lag, in entries.
    pub lag: u64,
    /// Whether the lag is small enough for promotion to voter.
    pub caught_up: bool,
    /// Whether its disk was rolled back. It then does not vote, even as a voter, until it is made a learner.
    pub rolled_back: bool,
    /// Whether it lacks entries and has stored none for a while.
    pub is_stalled: bool,
}

/// This node's view of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The highest term seen.
    pub term: u64,
    /// The voters. During a change, the union of the old and new sets.
    pub voters: BTreeSet<NodeId>,
    /// The nodes that receive the log but do not vote.
    pub learners: BTreeSet<NodeId>,
    /// Whether a voter change is in progress.
    pub changing: bool,
    /// Index of the last entry in this node's log.
    pub last_log: u64,
    /// Index of the last entry that this node has applied.
    pub last_applied: u64,
    /// Last index in this node's latest snapshot.
    pub snapshot: u64,
    /// On the leader: all other nodes of the group.
    pub followers: Vec<Follower>,
    /// Whether this node's own disk was rolled back, so that it does not vote.
    pub rolled_back: bool,
}

impl Inner {
    pub(crate) async fn initialize(&self) -> Result<(), MembershipError> {
        match self.raft.initialize(BTreeSet::from([self.id])).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(MembershipError::Refused("this node already belongs to a cluster".into()))
            }
            Err(error) => Err(MembershipError::unknown(error)),
        }
    }

    pub(crate) async fn add_learner(&self, id: NodeId) -> Result<(), MembershipError> {
        // `false`: do not wait until the learner has caught up. `Follower::caught_up` reports that.
        self.commit_change(|| self.raft.add_learner(id, (), false)).await
    }

    async fn change(&self, change: ChangeMembers<NodeId, ()>, former: FormerVoters) -> Result<(), MembershipError> {
        let retain = former == FormerVoters::BecomeLearners;
        self.commit_change(|| self.raft.change_membership(change.clone(), retain)).await
    }

    /// Appends a membership change and waits until it is committed.
    async fn commit_change<T, F>(&self, append: impl Fn() -> F) -> Result<(), MembershipError>
    where
        F: Future<Output = Written<T>>,
    {
        let limit = CHANGE_TIMEOUT + self.timers.slack() * 2;
        let Ok(written) = timeout(limit, self.leased(append)).await else {
            return Err(MembershipError::Unknown(format!("no quorum within {CHANGE_TIMEOUT:?}")));
        };

        match written {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(redirect))) => {
                Err(MembershipError::NotLeader(redirect.leader_id))
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(MembershipError::Refused(error.to_string()))
            }
            Err(error) => Err(MembershipError::unknown(error)),
        }
    }

    pub(crate) async fn change_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError> {
        if voters.is_empty() {
            return Err(MembershipError::Refused("there must be at least one voter".into()));
        }

        // The lock keeps `finish_changes` from taking this change's joint configuration for an interrupted one.
        let _guard = self.changing.lock().await;
        self.change(voters.into(), FormerVoters::BecomeLearners).await
    }

    pub(crate) async fn remove(&self, id: NodeId) -> Result<(), MembershipError> {
        // Lock before reading the voters, so that a change that completes in between is not undone.
        let _guard = self.changing.lock().await;

        let mut voters = self.status().voters;
        let was_voter = voters.remove(&id);
        if !was_voter {
            return self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id])), FormerVoters::Leave).await;
        }

        if voters.is_empty() {
            return Err(MembershipError::Refused(format!("{id} is the only voter")));
        }
        self.change(voters.into(), FormerVoters::Leave).await
    }

    /// Transfers leadership, and returns once another leader is known.
    pub(crate) async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        let mut leadership = self.leadership.subscribe();
        let term = leadership.borrow().term;

        // Stop the heartbeats first. If the transfer then fails, the followers' lease expires and they elect a leader.
        self.heartbeats.resign(term);
        self.raft.trigger().transfer_leader(to).await.map_err(MembershipError::unknown)?;

        let moved = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != self.id));
        match timeout(TRANSFER_TIMEOUT + self.timers.slack() * 2, moved).await {
            Ok(Ok(_)) => Ok(()),
            _ => {
                // With a hung disk, openraft cannot store its vote for the successor, and never reports the new term.
                self.leadership.send_modify(|leadership| self.end_work_if_resigned(leadership));
                Err(MembershipError::Unknown(format!("{to} is not the leader yet")))
            }
        }
    }

    pub(crate) fn status(&self) -> Status {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let last_log = metrics.last_log_index.unwrap_or(0);

        let mut followers = Vec::new();
        for (&id, &matched) in metrics.replication.iter().flatten() {
            if id != self.id {
                followers.push(self.follower_status(id, matched, last_log));
            }
        }

        Status {
            leader: metrics.current_leader,
            term: metrics.current_term,
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            changing: membership.get_joint_config().len() > 1,
            last_log,
            last_applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot: metrics.snapshot.map_or(0, |id| id.index),
            followers,
            rolled_back: matches!(self.positions.disk_state(), DiskState::RolledBack(_)),
        }
    }

    fn follower_status(&self, id: NodeId, matched: Option<LogId>, last_log: u64) -> Follower {
        let matched = matched.map_or(0, |entry| entry.index);
        let lag = last_log.saturating_sub(matched);
        Follower {
            id,
            matched,
            lag,
            // In a short log, even a follower that has never replied is within the allowed lag.
            caught_up: lag <= CAUGHT_UP_LAG && matched > 0,
            rolled_back: self.positions.is_rolled_back(id),
            is_stalled: self.stalls.is_stalled(id, matched),
        }
    }

    /// Returns the target voter set of the change in progress.
    fn target_voters(&self) -> Option<BTreeSet<NodeId>> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        match metrics.membership_config.membership().get_joint_config().as_slice() {
            [_old, .., target] => Some(target.clone()),
            _ => None,
        }
    }

    /// Returns the most up-to-date electable voter, as this leader's successor.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        let status = self.status();
        let is_electable = |follower: &&Follower| status.voters.contains(&follower.id) && !follower.rolled_back;
        let voters = status.followers.iter().filter(is_electable);
        voters.max_by_key(|follower| follower.matched).map(|follower| follower.id)
    }
}

/// Completes voter changes that were left in joint consensus, because the leader died between the two entries or the
/// caller gave up. Until then, both sets need a majority and no other change is possible.
pub(crate) async fn finish_changes(inner: Arc<Inner>) {
    let mut metrics = inner.raft.server_metrics();
    loop {
        if !inner.raft.is_leader() || inner.target_voters().is_none() {
            if metrics.changed().await.is_err() {
                return;
            }
            continue;
        }

        // Let a change that is still in progress finish first.
        let guard = inner.changing.lock().await;
        let Some(voters) = inner.target_voters() else { continue };
        let finished = inner.change(voters.into(), FormerVoters::BecomeLearners).await;
        drop(guard);

        match finished {
            Ok(()) => info!("completed an interrupted voter change"),
            // This also fails until a new leader's first entry is committed.
            Err(error) => {
                debug!(%error, "failed to complete an interrupted voter change; retrying");
                sleep(FINISH_PAUSE).await;
            }
        }
    }
}
