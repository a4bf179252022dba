//! The calls openraft makes to other nodes, over [`net::Dial`]. Main type: [`Peers`].
//!
//! Replication is one long channel per follower on which requests are pipelined (Raft dissertation §10.2.1); the
//! rest are unary. Every call has a deadline: a peer that is silent is a peer that is gone.

use std::{future::Future, io, sync::Arc, time::Duration};

use futures::{FutureExt, Stream, StreamExt, stream};
use net_cluster::{Channel, ChannelError, Dial, DialError, Method, NodeId, Protocol, calls};
use openraft::{
    EntryPayload, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    alias::SnapshotOf,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    codec::{self, DecodeError},
    convert,
    pulse::Pulses,
    sending::Sending,
    snapshot::SnapshotData,
    transfer::{LARGE_BYTES, STALL_LIMIT, Transfers},
    types::{Entry, LogId, TypeConfig, Vote},
    votes::Ballots,
    wire::{self, Reply},
};

mod append;

/// How long opening a channel may take: a handshake on a long path, with a lost packet. Each peer has its own task, so a
/// dead one delays no other.
pub(crate) const OPEN_LIMIT: Duration = Duration::from_secs(3);

/// How long a pre-vote may take. An older reply says little about the present.
const PRE_VOTE_LIMIT: Duration = Duration::from_secs(3);

/// How long a follower may take for one piece of a snapshot: a quarter of a MiB, behind whatever its disk does.
const PIECE_LIMIT: Duration = Duration::from_secs(30);

/// Pause after a failed append channel. openraft opens the next one at once, which a peer that refuses at once
/// would turn into a busy loop.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Why a call gave no answer. None of them says whether the peer has acted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("no channel")]
    Dial(#[from] DialError),
    #[error("channel failed")]
    Channel(#[from] ChannelError),
    #[error("peer ended the channel without an answer")]
    NoAnswer,
    #[error("no answer within {0:?}")]
    Late(Duration),
    #[error("answer not understood")]
    Decode(#[from] DecodeError),
    #[error("peer failed: {0}")]
    Remote(String),
    #[error("an earlier vote request is still unanswered")]
    VotePending,
    #[error("local snapshot not readable")]
    Local(#[from] io::Error),
}

/// Makes one [`Peer`] per follower and task.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) sending: Sending,
    pub(crate) pulses: Arc<Pulses>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) ballots: Arc<Ballots>,
}

impl Peers {
    pub(crate) fn new(dial: Arc<dyn Dial>) -> Self {
        let (sending, pulses, transfers, ballots) = Default::default();
        Self { dial, sending, pulses, transfers, ballots }
    }
}

/// One other node, as openraft reaches it.
pub(crate) struct Peer {
    id: NodeId,
    shared: Peers,
    /// An append channel with no answer due. Each heartbeat is a stream of one request to openraft, and would open one.
    kept: append::Kept,
}

/// Opens a channel, or fails in time.
pub(crate) async fn open(
    dial: &dyn Dial,
    to: NodeId,
    protocol: Protocol,
    method: Method,
    limit: Duration,
) -> Result<Channel, CallError> {
    Ok(timeout(limit, dial.open(to, protocol, method)).await.map_err(|_| CallError::Late(limit))??)
}

/// Sends one frame and awaits one.
pub(crate) async fn exchange(channel: &mut Channel, request: &[u8]) -> Result<bytes::Bytes, CallError> {
    channel.send(request).await?;
    channel.finish().await?;
    channel.receive().await?.ok_or(CallError::NoAnswer)
}

impl Peer {
    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        method: Method,
        request: &Q,
        limit: Duration,
    ) -> Result<A, CallError> {
        let call = async {
            let mut channel = open(&*self.shared.dial, self.id, Protocol::Raft, method, limit).await?;
            let answer = exchange(&mut channel, &codec::encode(request)).await?;
            unwrap_reply(&answer)
        };
        timeout(limit, call).await.map_err(|_| CallError::Late(limit))?
    }

    /// The last entry of a large request, if the follower turns out to have it. A new leader finds the end of each
    /// follower's log by binary search and sends a full batch with every probe, which takes seconds on a thin link.
    async fn already_has(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let size = |entry: &Entry| if let EntryPayload::Normal(command) = &entry.payload { command.0.len() } else { 0 };
        let (first, last) = (request.entries.first()?.log_id, request.entries.last()?.log_id);
        let is_inherited = wire::LogId::from(first).term < request.vote.leader_id.term;
        if !is_inherited || request.entries.iter().map(size).sum::<usize>() < LARGE_BYTES {
            return None;
        }
        let (vote, leader_commit) = (request.vote, request.leader_commit);
        let empty = AppendEntriesRequest { vote, prev_log_id: Some(last), entries: Vec::new(), leader_commit };
        let reply: wire::AppendResponse =
            self.call(calls::APPEND, &convert::append_to_wire(empty), STALL_LIMIT).await.ok()?;
        StreamAppendResult::<TypeConfig>::from(reply).ok().flatten().filter(|stored| *stored == last)
    }

    /// However long it takes, as long as it goes on; the last answer comes once the follower has it on its disk, within
    /// `limit`.
    async fn send_snapshot(
        &self,
        header: wire::SnapshotHeader,
        snapshot: SnapshotData,
        limit: Duration,
    ) -> Result<wire::Vote, CallError> {
        let mut channel = open(&*self.shared.dial, self.id, Protocol::Raft, calls::SNAPSHOT, OPEN_LIMIT).await?;
        channel.send(&codec::encode(&header)).await?;
        let mut pieces = snapshot.pieces();
        while let Some(piece) = pieces.next().await {
            let sent = timeout(PIECE_LIMIT, channel.send(&piece?)).await;
            sent.map_err(|_| CallError::Late(PIECE_LIMIT))??;
        }
        channel.finish().await?;
        let answer = timeout(limit, channel.receive()).await.map_err(|_| CallError::Late(limit))??;
        unwrap_reply(&answer.ok_or(CallError::NoAnswer)?)
    }
}

/// The answer in a frame.
pub(crate) fn unwrap_reply<A: DeserializeOwned>(frame: &[u8]) -> Result<A, CallError> {
    match codec::decode::<Reply<A>>(frame)? {
        Reply::Ok(answer) => Ok(answer),
        Reply::Failed(reason) => Err(CallError::Remote(reason)),
    }
}

/// With a pause before the next try: the peer was not reached.
fn unreachable_peer(error: CallError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

/// Tried again soon: the peer was there a moment ago.
fn broken(error: CallError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&error))
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, _node: &()) -> Peer {
        Peer { id: target, shared: self.clone(), kept: append::Kept::default() }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = convert::append_to_wire(request);
        let answer: wire::AppendResponse =
            self.call(calls::APPEND, &request, option.soft_ttl()).await.map_err(unreachable_peer)?;
        Ok(StreamAppendResult::<TypeConfig>::from(answer).into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let first = input.next().now_or_never();
            if let Some(Some(request)) = &first
                && let Some(last) = self.already_has(request).await
            {
                return Ok(Box::pin(stream::iter([Ok(Ok(Some(last)))])) as BoxStream<'s, _>);
            }
            let rest = if matches!(first, Some(None)) { 0 } else { usize::MAX };
            let input = stream::iter(first.flatten()).chain(input.take(rest));
            let kept = self.kept.lock().take();
            let (receiver, sender) = match kept {
                Some(halves) => halves,
                None => match open(&*self.shared.dial, self.id, Protocol::Raft, calls::APPEND, OPEN_LIMIT).await {
                    Ok(channel) => channel.split(),
                    Err(error) => {
                        sleep(RETRY_PAUSE).await;
                        return Err(unreachable_peer(error));
                    }
                },
            };
            let answers = append::answers(self, input, receiver, sender);
            let (id, pulses) = (self.id, self.shared.pulses.clone());
            let noted = answers.inspect(move |answer| {
                if let Ok(wire::AppendResponse::Pulsed(_)) = answer {
                    pulses.note_arrival(id);
                }
            });
            Ok(Box::pin(noted.map(|answer| answer.map(Into::into))) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = wire::VoteRequest::from(request);
        let _pending = self.shared.ballots.request_vote(self.id);
        let answer = self.call::<_, wire::VoteResponse>(calls::VOTE, &request, option.soft_ttl()).await;
        answer.map(Into::into).map_err(unreachable_peer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let Peers { ballots, pulses, .. } = &self.shared;
        if ballots.is_pending(self.id) {
            return Err(unreachable_peer(CallError::VotePending));
        }
        let (request, sent) = (wire::VoteRequest::from(request), Instant::now());
        let answer = self.call::<_, wire::VoteResponse>(calls::PRE_VOTE, &request, PRE_VOTE_LIMIT).await;
        let mut response: VoteResponse<TypeConfig> = answer.map_err(unreachable_peer)?.into();
        let leader_is_back = pulses.heard() > Some(sent);
        response.vote_granted &= !leader_is_back && !ballots.must_yield(NodeId(request.vote.node), sent);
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
        let _sent = self.shared.sending.begin(self.id, snapshot.meta.last_log_id.map_or(0, |id| id.index));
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
        self.call::<_, ()>(calls::TRANSFER, &request, option.soft_ttl()).await.map_err(unreachable_peer)?;
        Ok(Ok(()))
    }
}
