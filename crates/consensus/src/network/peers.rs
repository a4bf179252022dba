//! openraft's network layer, implemented on [`net_cluster::Dial`].
//!
//! Replication uses one long-lived channel per follower with pipelined requests (Raft dissertation §10.2.1). All other
//! calls are unary. Every call has a deadline, after which the peer counts as unreachable.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt, stream};
use net_cluster::rpc::{self, Call, Encoding, End};
use net_cluster::{Dial, DialError, NodeId};
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{EntryPayload, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, sleep, timeout};

use crate::disk::snapshot::SnapshotData;
use crate::elections::votes::Ballots;
use crate::heartbeat::state::HeartbeatState;
use crate::network::calls;
use crate::network::sending::SnapshotTransfers;
use crate::network::transfer::{LARGE_BYTES, STALL_LIMIT, Transfers};
use crate::types::{Entry, LogId, TypeConfig, Vote};
use crate::wire::convert;
use crate::wire::{self, Reply};

mod append;

/// Timeout for opening a channel: a handshake on a high-latency path with one lost packet. Each peer has its own task,
/// so a dead peer delays no other.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout of a pre-vote. An older reply says little about the present.
const PRE_VOTE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for a follower to accept one 256 KiB snapshot chunk, including any disk stall.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Delay after a failed append channel. openraft reopens it immediately, which would be a busy loop with a peer that
/// rejects immediately.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A failed call. In every case the peer may or may not have acted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("failed to open a channel")]
    Dial(#[from] DialError),
    #[error(transparent)]
    Stream(#[from] rpc::CallError),
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    #[error("peer failed: {0}")]
    Remote(String),
    #[error("an earlier vote request is still unanswered")]
    VotePending,
    #[error("failed to read the local snapshot")]
    Local(#[from] io::Error),
}

/// Creates one [`Peer`] per follower and task.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) sending: SnapshotTransfers,
    pub(crate) heartbeats: Arc<HeartbeatState>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) ballots: Arc<Ballots>,
}

impl Peers {
    pub(crate) fn new(dial: Arc<dyn Dial>) -> Self {
        Self {
            dial,
            sending: SnapshotTransfers::default(),
            heartbeats: Arc::default(),
            transfers: Arc::default(),
            ballots: Arc::default(),
        }
    }
}

/// openraft's connection to one other node.
pub(crate) struct Peer {
    id: NodeId,
    shared: Peers,
    /// An idle append channel for reuse. openraft treats each heartbeat as a stream of one request, which would
    /// otherwise open a new channel.
    idle_channel: append::IdleChannel,
    is_for_heartbeats: bool,
}

/// Runs one step of a call, and fails with [`CallError::TimedOut`] after `limit`.
pub(crate) async fn within<T, E>(limit: Duration, step: impl Future<Output = Result<T, E>>) -> Result<T, CallError>
where
    CallError: From<E>,
{
    match timeout(limit, step).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(CallError::TimedOut(limit)),
    }
}

/// Opens a channel within [`OPEN_TIMEOUT`]. If that fails, the peer has received nothing.
pub(crate) async fn open<Q, R>(dial: &dyn Dial, to: NodeId, call: Call<Q, R>) -> Result<End<Q, R>, CallError> {
    within(OPEN_TIMEOUT, call.open(dial, to)).await
}

/// Sends the request on an open channel, and waits for the response.
pub(crate) async fn exchange<Q: Encoding, R: Encoding>(
    (mut sender, mut receiver): End<Q, R>,
    request: &Q::Message,
) -> Result<R::Message, CallError> {
    sender.send(request).await?;
    Ok(receiver.receive().await?)
}

impl Peer {
    async fn call<Q: Encoding, R: Encoding<Message = Reply<A>>, A>(
        &self,
        call: Call<Q, R>,
        request: &Q::Message,
        limit: Duration,
    ) -> Result<A, CallError> {
        unwrap_reply(within(limit, call.call(&*self.shared.dial, self.id, request)).await?)
    }

    /// Sends one append request on a channel of its own.
    async fn append_once(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, CallError> {
        let (mut sender, mut receiver) = calls::APPEND.open(&*self.shared.dial, self.id).await?;
        sender.send(&convert::append_to_wire(request)).await?;
        sender.finish().await?;

        let reply = receiver.receive().await?.ok_or(rpc::CallError::Closed)?;
        Ok(unwrap_reply(reply)?.into())
    }

    /// Returns the idle append channel, or opens a new one.
    async fn append_channel(&self) -> Result<append::Channel, RPCError<TypeConfig>> {
        let idle_channel = self.idle_channel.lock().take();
        if let Some(channel) = idle_channel {
            return Ok(channel);
        }

        match open(&*self.shared.dial, self.id, calls::APPEND).await {
            Ok(channel) => Ok(channel),
            Err(error) => {
                sleep(RETRY_PAUSE).await;
                Err(unreachable_peer(error))
            }
        }
    }

    /// Returns the last entry of a large request if the follower already has it. A new leader finds the end of each
    /// follower's log by binary search and sends a full batch with every probe, which takes seconds on a slow link.
    async fn already_has(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let first = request.entries.first()?.log_id;
        let last = request.entries.last()?.log_id;
        let is_inherited = wire::LogId::from(first).term < request.vote.leader_id.term;
        if !is_inherited || request.entries.iter().map(command_bytes).sum::<usize>() < LARGE_BYTES {
            return None;
        }

        let probe = AppendEntriesRequest {
            vote: request.vote,
            prev_log_id: Some(last),
            entries: Vec::new(),
            leader_commit: request.leader_commit,
        };

        match within(STALL_LIMIT, self.append_once(probe)).await.ok()? {
            Ok(Some(stored)) if stored == last => Some(last),
            _ => None,
        }
    }

    /// Sends a snapshot, with no overall deadline as long as it makes progress. The final response must arrive within
    /// `limit`, once the follower has persisted the snapshot.
    async fn send_snapshot(
        &self,
        header: wire::SnapshotHeader,
        snapshot: SnapshotData,
        limit: Duration,
    ) -> Result<wire::Vote, CallError> {
        let (sender, mut receiver) = open(&*self.shared.dial, self.id, calls::SNAPSHOT).await?;
        let mut sender = sender.send(&header).await?;

        let mut pieces = snapshot.pieces();
        while let Some(piece) = pieces.next().await {
            within(CHUNK_TIMEOUT, sender.send(&piece?)).await?;
        }
        sender.finish().await?;

        unwrap_reply(within(limit, receiver.receive()).await?)
    }
}

fn command_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// Returns the response, or the peer's error.
pub(crate) fn unwrap_reply<A>(reply: Reply<A>) -> Result<A, CallError> {
    match reply {
        Reply::Ok(reply) => Ok(reply),
        Reply::Failed(reason) => Err(CallError::Remote(reason)),
    }
}

/// Maps to an error that makes openraft back off before retrying.
fn unreachable_peer(error: CallError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

/// Maps to an error that openraft retries soon, because the peer was just reachable.
fn broken(error: CallError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, _node: &()) -> Peer {
        Peer {
            id: target,
            shared: self.clone(),
            idle_channel: append::IdleChannel::default(),
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &()) -> Peer {
        Peer { is_for_heartbeats: true, ..self.new_client(target, node).await }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        within(option.soft_ttl(), self.append_once(request)).await.map_err(unreachable_peer)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // openraft can only send a heartbeat to all nodes. It ignores one that has no response.
            if self.is_for_heartbeats && self.shared.heartbeats.is_quiet_learner(self.id) {
                return Ok(stream::empty().boxed());
            }

            // Do not wait for the first request: a stream may stay empty until there is something to replicate.
            let peeked = input.next().now_or_never();
            let has_ended = matches!(peeked, Some(None));
            let first = peeked.flatten();
            if let Some(request) = &first
                && let Some(last) = self.already_has(request).await
            {
                let stored = Ok(Some(last));
                return Ok(stream::iter([Ok(stored)]).boxed());
            }

            // A stream must not be polled again once it has ended.
            let rest = input.take(if has_ended { 0 } else { usize::MAX });
            let requests = stream::iter(first).chain(rest);
            let channel = self.append_channel().await?;

            let follower = self.id;
            let heartbeats = self.shared.heartbeats.clone();
            let responses = append::responses(self, requests, channel).map(move |response| {
                if let Ok(wire::AppendResponse::Pulsed(_)) = response {
                    heartbeats.confirm(follower);
                }
                response.map(Into::into)
            });
            Ok(responses.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = wire::VoteRequest::from(request);
        // Until the reply arrives, `pre_vote` skips this voter. See `Ballots::is_pending`.
        let _pending = self.shared.ballots.request_vote(self.id);
        let reply = self.call(calls::VOTE, &request, option.soft_ttl()).await;
        reply.map(Into::into).map_err(unreachable_peer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let Peers { ballots, heartbeats, .. } = &self.shared;
        if ballots.is_pending(self.id) {
            return Err(unreachable_peer(CallError::VotePending));
        }

        let request = wire::VoteRequest::from(request);
        let sent = Instant::now();
        let reply = self.call(calls::PRE_VOTE, &request, PRE_VOTE_TIMEOUT).await;
        let mut response: VoteResponse<TypeConfig> = reply.map_err(unreachable_peer)?.into();

        // The grant is out of date if a heartbeat arrived during the call. Campaigning would depose a live leader.
        let leader_is_back = heartbeats.last_received() > Some(sent);
        if leader_is_back || ballots.must_yield(NodeId(request.vote.node), sent) {
            response.vote_granted = false;
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let limit = option.soft_ttl();
        let meta = convert::meta_to_wire(&snapshot.meta);
        let header = wire::SnapshotHeader { vote: vote.into(), meta, length: snapshot.snapshot.length() };

        let last_index = snapshot.meta.last_log_id.map_or(0, |id| id.index);

        // While this guard lives, compaction retains the entries that the follower needs after the snapshot.
        let _transfer = self.shared.sending.begin(self.id, last_index);

        let send = self.send_snapshot(header, snapshot.snapshot, limit);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote.into())),
                Err(error) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = wire::TransferRequest::from(request);
        self.call(calls::TRANSFER, &request, option.soft_ttl()).await.map_err(unreachable_peer)?;
        Ok(Ok(()))
    }
}
