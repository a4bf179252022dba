//! Proposes a command and returns its outcome, on any node.
//!
//! The leader appends the command; other nodes forward it to the leader. It is sent again, under the same request ID,
//! if the channel breaks or the leader changes. The store applies each request only once. A slow attempt is never
//! repeated, because the copy would queue behind the original.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use net_cluster::NodeId;
use openraft::errors::{ClientWriteError, RaftError};
use store::{Command, Outcome, WriteError};
use tokio::time::{Instant, timeout, timeout_at};

use crate::elections::leadership;
use crate::network::{calls, peers};
use crate::node::Inner;
use crate::storage::limits;
use crate::types::Proposal;
use crate::wire::ProposeResponse;

/// Delay before a retry if the leader has not changed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How often a waiting proposal checks whether the leader's disk has filled up.
const FULL_CHECK_PERIOD: Duration = Duration::from_secs(3);

/// How long a proposal waits for a leader whose disk is not full: enough for a leadership transfer or a compaction.
const FULL_LIMIT: Duration = Duration::from_secs(3);

const NOT_COMMITTED: &str = "no quorum accepted the write in time";

/// This node has had no contact with a leader or a quorum for this long.
#[derive(Debug, thiserror::Error)]
#[error("no quorum has been reached for {} s", .0.as_secs())]
struct Partitioned(Duration);

/// The result of one attempt to propose a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// Applied at this log index.
    Applied(u64, Outcome),
    /// Not applied. A retry may succeed.
    NotLeader(Option<NodeId>),
    /// Not applied, and a retry will fail too.
    Refused(String),
    /// Not applied, because the leader's disk is full.
    Full(String),
    /// The command may still be applied.
    Unknown(String),
}

impl Inner {
    /// See [`store::Storage::propose`].
    pub(crate) async fn propose(&self, command: &Command) -> Result<Outcome, WriteError> {
        if let Some(reason) = limits::quota_error(&self.published.view(), command, self.config.state_limit_bytes) {
            return Err(WriteError::Full(reason));
        }
        let bytes = store::wire::encode_command(command).map_err(|error| WriteError::NotAccepted(error.to_string()))?;

        let deadline = self.propose_deadline();
        let Ok(Ok(_permit)) = timeout_at(deadline, self.in_flight.acquire()).await else {
            return Err(WriteError::NotAccepted("too many proposals are in flight".into()));
        };

        // The leader may apply the entry before this node does. Wait for it here too, so that the caller reads its own
        // write.
        let (index, outcome) = self.propose_until(bytes.into(), deadline).await?;
        if !self.wait_applied(index).await {
            return Err(WriteError::Unknown(format!("entry {index} is committed, but has not reached this node yet")));
        }
        Ok(outcome)
    }

    fn propose_deadline(&self) -> Instant {
        Instant::now() + self.config.propose_timeout + self.timers.slack()
    }

    /// Repeats attempts until one has a final result. Returns the entry's index and its outcome.
    async fn propose_until(&self, bytes: Bytes, deadline: Instant) -> Result<(u64, Outcome), WriteError> {
        let _activity = self.activity.begin();
        let mut leadership = self.leadership.subscribe();
        let full_until = Instant::now() + self.wait_for_space();

        // The leader that the last attempt was redirected to.
        let mut hint = None;
        // Set once an attempt may have reached a log. From then on, a failure must be reported as unknown.
        let mut uncertain = None;

        loop {
            let leader = hint.take().or(leadership.borrow_and_update().leader);
            match self.while_progressing(deadline, self.attempt(leader, bytes.clone())).await {
                Some(Attempt::Applied(index, outcome)) => return Ok((index, outcome)),
                Some(Attempt::Refused(reason)) if uncertain.is_none() => return Err(WriteError::NotAccepted(reason)),
                // Retry while another voter, which may have space, takes over.
                Some(Attempt::Full(_)) if Instant::now() < full_until => {}
                Some(Attempt::Full(reason)) if uncertain.is_none() => return Err(WriteError::Full(reason)),
                // An earlier attempt may be in the full leader's log, and may still be applied.
                Some(Attempt::Full(reason)) => return Err(WriteError::Unknown(reason)),
                Some(Attempt::Refused(reason) | Attempt::Unknown(reason)) => uncertain = Some(reason),
                // Following a redirect to the node that just refused would be a busy loop, because a hint skips the
                // pause.
                Some(Attempt::NotLeader(next)) => hint = next.filter(|next| Some(*next) != leader),
                None => uncertain = Some(NOT_COMMITTED.into()),
            }

            if Instant::now() >= deadline {
                return Err(match uncertain {
                    Some(reason) => WriteError::Unknown(reason),
                    None => WriteError::NotAccepted("no leader was found in time".into()),
                });
            }
            if hint.is_none() {
                leadership::changed(&mut leadership, RETRY_PAUSE).await;
            }
        }
    }

    /// Returns how long a proposal waits for a leader whose disk has free space: another voter, or this one after
    /// compaction.
    fn wait_for_space(&self) -> Duration {
        let has_other_voters = self.raft.voter_ids().nth(1).is_some();
        let can_compact = self.log.first() <= self.published.progress.borrow().index;
        if has_other_voters || can_compact {
            FULL_LIMIT.min(self.config.propose_timeout) + self.timers.slack()
        } else {
            Duration::ZERO
        }
    }

    async fn attempt(&self, leader: Option<NodeId>, bytes: Bytes) -> Attempt {
        if leader == Some(self.id) {
            return self.propose_here(bytes).await;
        }
        if let Err(partitioned) = self.check_connected() {
            return Attempt::Refused(partitioned.to_string());
        }

        match leader {
            Some(leader) => self.forward(leader, &bytes).await,
            None => Attempt::NotLeader(None),
        }
    }

    /// Rejects proposals on a partitioned node. A leader in a minority does not know that it was replaced, and what it
    /// accepts may be either applied or lost later.
    fn check_connected(&self) -> Result<(), Partitioned> {
        if self.is_leaderless() {
            return Err(Partitioned(self.contact.age(&self.raft)));
        }
        Ok(())
    }

    /// Proposes a command that another node forwarded to this one.
    pub(crate) async fn propose_forwarded(&self, bytes: Bytes) -> Attempt {
        let attempt = self.while_progressing(self.propose_deadline(), self.propose_here(bytes)).await;
        attempt.unwrap_or_else(|| Attempt::Unknown(NOT_COMMITTED.into()))
    }

    /// Proposes to this node's own Raft instance, which must be the leader.
    async fn propose_here(&self, bytes: Bytes) -> Attempt {
        let _window = self.transfers.admit(bytes.len()).await;

        if self.log.is_full() {
            self.refused_full.notify_one();
            if !self.may_use_reserve(&bytes) {
                return Attempt::Full(self.disk_full_message());
            }
        }
        if let Err(partitioned) = self.check_connected() {
            return Attempt::Refused(partitioned.to_string());
        }

        // An entry appended without a quorum has an unknown outcome. One that waits can still be rejected cleanly.
        if self.raft.is_leader() && !self.has_quorum() {
            return Attempt::NotLeader(None);
        }

        self.append_command(bytes).await
    }

    /// Deleting objects may be the only way to free space, so deletions may use the log's reserve.
    fn may_use_reserve(&self, bytes: &[u8]) -> bool {
        if self.log.is_exhausted() {
            return false;
        }
        store::wire::decode_command(bytes).is_ok_and(|command| limits::frees_space(&self.published.view(), &command))
    }

    fn disk_full_message(&self) -> String {
        format!("no space is left on the disk of {}; free disk space on the voters", self.id)
    }

    /// Appends a command to the log, and waits until it is applied or the disk fills up.
    async fn append_command(&self, bytes: Bytes) -> Attempt {
        let mut write = pin!(self.leased(|| self.raft.client_write(Proposal(bytes.clone()))));
        let written = loop {
            match timeout(FULL_CHECK_PERIOD, &mut write).await {
                Ok(written) => break written,
                Err(_) if self.log.is_full() => return Attempt::Unknown(self.disk_full_message()),
                Err(_) => {}
            }
        };

        match written {
            Ok(written) => match written.data.0 {
                Some(outcome) => Attempt::Applied(written.log_id.index, outcome),
                None => Attempt::Unknown("the entry was applied without an outcome".into()),
            },
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => Attempt::NotLeader(to.leader_id),
            Err(error) => Attempt::Unknown(error.to_string()),
        }
    }

    async fn forward(&self, leader: NodeId, bytes: &Bytes) -> Attempt {
        let mut replaced = pin!(self.leader_replaced(leader));

        let open = async {
            let window = self.transfers.admit(bytes.len()).await;
            let opened = peers::open(&*self.dial, leader, calls::PROPOSE).await;
            (window, opened)
        };

        // The two steps are separate because only a failure in the first proves that the command was not sent.
        let (_window, opened) = tokio::select! {
            biased;
            () = &mut replaced => return Attempt::NotLeader(self.leadership.borrow().leader),
            opened = open => opened,
        };
        let Ok(channel) = opened else { return Attempt::NotLeader(None) }; // Nothing was sent.

        let proposal = Proposal(bytes.clone());
        let reply = tokio::select! {
            reply = self.transfers.upload(bytes.len(), peers::exchange(channel, &proposal)) => reply,
            () = replaced => return Attempt::Unknown(format!("{leader} is no longer the leader")),
        };

        match reply {
            Ok(response) => Attempt::from(response),
            Err(error) => Attempt::Unknown(error.to_string()),
        }
    }

    /// Waits until this node has applied a committed entry. Returns `false` on timeout.
    pub(crate) async fn wait_applied(&self, index: u64) -> bool {
        let mut progress = self.published.progress.subscribe();
        let reached = async { progress.wait_for(|progress| progress.index >= index).await.is_ok() };
        self.while_progressing(Instant::now() + self.read_timeout(), reached).await.unwrap_or(false)
    }
}

impl From<ProposeResponse> for Attempt {
    fn from(response: ProposeResponse) -> Self {
        match response {
            ProposeResponse::Applied(index, outcome) => match store::wire::decode_outcome(&outcome) {
                Ok(outcome) => Self::Applied(index, outcome),
                Err(error) => Self::Unknown(error.to_string()),
            },
            ProposeResponse::NotLeader(leader) => Self::NotLeader(leader.map(NodeId)),
            ProposeResponse::Unknown(reason) => Self::Unknown(reason),
            ProposeResponse::Refused(reason) => Self::Refused(reason),
            ProposeResponse::Full(reason) => Self::Full(reason),
        }
    }
}

impl From<Attempt> for ProposeResponse {
    fn from(attempt: Attempt) -> Self {
        match attempt {
            Attempt::Applied(index, outcome) => match store::wire::encode_outcome(&outcome) {
                Ok(outcome) => Self::Applied(index, outcome.into()),
                Err(error) => Self::Unknown(error.to_string()),
            },
            Attempt::NotLeader(leader) => Self::NotLeader(leader.map(|id| id.0)),
            Attempt::Unknown(reason) => Self::Unknown(reason),
            Attempt::Refused(reason) => Self::Refused(reason),
            Attempt::Full(reason) => Self::Full(reason),
        }
    }
}
