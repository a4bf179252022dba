//! The on-disk and network formats of this crate. Every version must stay readable, which the stored samples in the
//! tests verify.
//!
//! These are separate from openraft's types, whose layout is not stable; `convert.rs` translates between them. Never
//! reorder enum variants, and add new ones at the end.

pub(crate) mod codec;
pub(crate) mod convert;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Identifies a log entry by term and index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogId {
    /// The term in which it was proposed.
    pub term: u64,
    /// Its index in the log.
    pub index: u64,
}

/// A node's vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The candidate.
    pub node: u64,
    /// Whether a quorum has elected it.
    pub committed: bool,
}

/// The Raft membership: one voter set, or two during a change, and the learners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The voter sets. A quorum needs a majority of each.
    pub voters: Vec<Vec<u64>>,
    /// All nodes that receive the log, including voters.
    pub nodes: Vec<u64>,
}

/// A log entry, in the same format on disk and on the network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's term and index.
    pub id: LogId,
    /// The entry's content.
    pub payload: Payload,
}

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// A leader's empty first entry.
    Blank,
    /// An encoded [`store::Command`].
    Command(Bytes),
    /// A membership change.
    Membership(Membership),
}

/// Metadata of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last included entry.
    pub last: Option<LogId>,
    /// The entry that set the membership.
    pub membership_at: Option<LogId>,
    /// The membership as of the last entry.
    pub membership: Option<Membership>,
}

/// The request of `APPEND`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendRequest {
    /// The leader's vote.
    pub vote: Vote,
    /// The entry that precedes `entries`.
    pub previous: Option<LogId>,
    /// The leader's commit position.
    pub committed: Option<LogId>,
    /// The new entries. Empty in a heartbeat.
    pub entries: Vec<Entry>,
}

/// The response to an [`AppendRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendResponse {
    /// The log is durable up to this entry.
    Stored(Option<LogId>),
    /// The follower's log does not match at this entry.
    Conflict(LogId),
    /// The follower knows a higher vote.
    HigherVote(Vote),
    /// Like [`Self::Stored`], and confirms that the leader's heartbeat datagrams arrive. Sent only to leaders that send
    /// them.
    Pulsed(Option<LogId>),
}

impl AppendResponse {
    /// Adds the confirmation that heartbeat datagrams arrive.
    pub(crate) fn pulsed(self) -> Self {
        match self {
            Self::Stored(to) => Self::Pulsed(to),
            other => other,
        }
    }
}

/// The request of `VOTE` and `PRE_VOTE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The candidate's vote.
    pub vote: Vote,
    /// The candidate's last entry.
    pub last: Option<LogId>,
    /// Whether this is a leadership transfer, which overrides the leader lease.
    pub transfer: bool,
}

/// The response to a [`VoteRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteResponse {
    /// The responder's current vote.
    pub vote: Vote,
    /// Whether the vote was granted.
    pub granted: bool,
    /// The responder's last entry.
    pub last: Option<LogId>,
}

/// The first frame of `SNAPSHOT`. The content follows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The leader's vote.
    pub vote: Vote,
    /// The snapshot's metadata.
    pub meta: SnapshotMeta,
    /// Total size of the content in bytes.
    pub length: u64,
}

/// The request of `TRANSFER`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferRequest {
    /// The vote of the outgoing leader.
    pub from: Vote,
    /// The successor.
    pub to: u64,
    /// The last entry that the successor must have.
    pub last: Option<LogId>,
}

/// A node's durable log position, which its disk must never fall behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurablePosition {
    /// The highest term in which it has voted.
    pub term: u64,
    /// Index of the last committed entry that it holds.
    pub index: u64,
}

/// The request of `STANDING`. The response is the previously known [`DurablePosition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PositionReport {
    /// The caller's position.
    #[serde(rename = "standing")]
    pub position: DurablePosition,
    /// Whether the caller's disk was rolled back, so that it must not vote.
    pub rewound: bool,
}

/// The response to `PROPOSE`, whose request is an encoded [`store::Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProposeResponse {
    /// Applied at this index, with this outcome, encoded by `store::wire`.
    Applied(u64, Bytes),
    /// Not applied. Retry with this leader, if one is known.
    NotLeader(Option<u64>),
    /// The command may still be applied.
    Unknown(String),
    /// Not applied, for this reason.
    Refused(String),
    /// Not applied, because the leader's disk is full.
    Full(String),
}

/// The response to `READ_INDEX`, whose request is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadIndexResponse {
    /// A quorum has confirmed the leader. Read once this index is applied.
    Index(u64),
    /// Retry with this leader, if one is known.
    NotLeader(Option<u64>),
    /// No quorum responded.
    NoQuorum,
}

/// The request of `MOVE`. The response is the new leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRequest {
    /// The new leader, or `None` for the most up-to-date voter.
    pub to: Option<u64>,
}

/// Wraps a response that can fail, for example because the node has stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply<T> {
    /// The response.
    Ok(T),
    /// The error message.
    Failed(String),
}

impl<T, E: ToString> From<Result<T, E>> for Reply<T> {
    fn from(result: Result<T, E>) -> Self {
        match result {
            Ok(response) => Self::Ok(response),
            Err(error) => Self::Failed(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests;
