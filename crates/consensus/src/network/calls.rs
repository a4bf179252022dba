//! The calls between Raft nodes, and their encodings.

use std::marker::PhantomData;

use bytes::Bytes;
use net_cluster::declare_calls;
use net_cluster::rpc::{CallError, Empty, Encoding, Many, Raw, Then};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::types::Proposal;
use crate::wire::{
    AppendRequest, AppendResponse, DurablePosition, MoveRequest, PositionReport, ProposeResponse, ReadIndexResponse,
    Reply, SnapshotHeader, TransferRequest, Vote, VoteRequest, VoteResponse, codec,
};

declare_calls! {
    /// Replicates entries, or sends heartbeats. Each request gets one response, in order.
    pub(crate) APPEND = Raft 0x001 for LogHolders: AppendRequests => AppendResponses;

    /// Requests a vote.
    pub(crate) VOTE = Raft 0x002 for LogHolders: Versioned<VoteRequest> => Fallible<VoteResponse>;

    /// Returns whether a vote would be granted.
    pub(crate) PRE_VOTE = Raft 0x003 for LogHolders: Versioned<VoteRequest> => Fallible<VoteResponse>;

    /// Installs a snapshot, and returns the follower's vote.
    pub(crate) SNAPSHOT = Raft 0x004 for LogHolders: SnapshotFrames => Fallible<Vote>;

    /// Announces the leader's successor, which then campaigns.
    pub(crate) TRANSFER = Raft 0x005 for LogHolders: Versioned<TransferRequest> => Fallible<()>;

    /// Reports the caller's durable log position, and returns the one that the callee knew before.
    pub(crate) STANDING = Raft 0x006 for LogHolders: Versioned<PositionReport> => Fallible<DurablePosition>;

    /// Forwards a command to the leader.
    pub(crate) PROPOSE = Rpc 0x100 for Voters: Proposal => Versioned<ProposeResponse>;

    /// Returns the leader's index that a linearizable read waits for.
    pub(crate) READ_INDEX = Rpc 0x101 for Voters: Empty => Versioned<ReadIndexResponse>;

    /// Makes the leader transfer its leadership, and returns the ID of the new leader.
    pub(crate) MOVE = Rpc 0x102 for Voters: Versioned<MoveRequest> => Fallible<u64>;
}

pub(crate) type AppendRequests = Many<Versioned<AppendRequest>>;
pub(crate) type AppendResponses = Many<Fallible<AppendResponse>>;
pub(crate) type SnapshotFrames = Then<Versioned<SnapshotHeader>, Many<Raw>>;

/// A `T`, or the callee's error message.
pub(crate) type Fallible<T> = Versioned<Reply<T>>;

/// A `T` in the format of [`codec`], which the log uses too.
pub(crate) struct Versioned<T>(PhantomData<T>);

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Encoding for Versioned<T> {
    type Message = T;

    fn encode(message: &T) -> Result<Bytes, CallError> {
        Ok(codec::encode(message))
    }

    fn decode(frame: Bytes) -> Result<T, CallError> {
        codec::decode(&frame).map_err(CallError::malformed)
    }
}

/// A command travels in the encoding that its proposer gave it, and enters the log unchanged.
impl Encoding for Proposal {
    type Message = Self;

    fn encode(message: &Self) -> Result<Bytes, CallError> {
        Ok(message.0.clone())
    }

    fn decode(frame: Bytes) -> Result<Self, CallError> {
        Ok(Self(frame))
    }
}
