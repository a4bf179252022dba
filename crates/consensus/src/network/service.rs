//! Serves other nodes' Raft calls on [`net_cluster::Protocol::Raft`].
//!
//! In addition to the caller table in `net`, a caller must be in this Raft group or have a role that can be. It may act
//! only for itself: a vote or append in another node's name is rejected.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use net_cluster::{Caller, Channel, ChannelError, Method, NodeId, Role, Serve, calls, channel};
use openraft::alias::SnapshotOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use serde::Serialize;
use tokio::time::timeout;
use tracing::debug;

use crate::disk::snapshot::{SnapshotData, Snapshots};
use crate::network::transfer::Meter;
use crate::node::Inner;
use crate::types::TypeConfig;
use crate::wire::codec::{self, DecodeError};
use crate::wire::convert::{self, InvalidMembership};
use crate::wire::{self, Reply};

/// Timeout for receiving the request of a unary call.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the sender of a snapshot may stall.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the Raft calls of other nodes.
pub struct RaftService {
    pub(crate) inner: Arc<Inner>,
    pub(crate) snapshots: Snapshots,
}

/// The reason why a call was not served.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error("the caller is not in this Raft group")]
    NotInGroup,
    #[error("request made in the name of {0}")]
    WrongSender(NodeId),
    #[error("this node's disk may have been rolled back, so it does not vote")]
    MayNotVote,
    #[error("method {0:?} is unknown")]
    Method(Method),
    #[error("timed out waiting for the request")]
    TimedOut,
    #[error("channel failed")]
    Channel(#[from] ChannelError),
    #[error("failed to decode the request")]
    Decode(#[from] DecodeError),
    #[error("invalid request: {0}")]
    Invalid(InvalidMembership),
    #[error("failed to store the snapshot")]
    Snapshot(#[from] std::io::Error),
}

impl Serve for RaftService {
    fn serve(self: Arc<Self>, caller: Caller, method: Method, channel: Channel) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Err(error) = self.handle(caller, method, channel).await {
                debug!(%error, ?caller, ?method, "Raft call failed");
            }
        })
    }

    /// Handles a heartbeat datagram, whose payload is the sender's term.
    fn on_heartbeat(&self, from: NodeId, term: u64) {
        let followed = wire::Vote::from(self.inner.raft.server_metrics().borrow_watched().vote);
        if followed == (wire::Vote { term, node: from.0, committed: true }) {
            self.inner.contact.record();
            self.inner.heartbeats.on_datagram(term);
        }
    }
}

impl RaftService {
    async fn handle(&self, caller: Caller, method: Method, mut channel: Channel) -> Result<(), ServeError> {
        let caller = self.admit(caller)?;
        match method {
            calls::APPEND => self.append(caller, channel).await,
            calls::STANDING => self.position_report(caller, channel).await,
            calls::VOTE | calls::PRE_VOTE | calls::TRANSFER if !self.inner.positions.may_vote() => {
                respond(&mut channel, Err::<(), _>(ServeError::MayNotVote)).await
            }
            calls::VOTE | calls::PRE_VOTE => self.vote(caller, method, channel).await,
            calls::SNAPSHOT => self.snapshot(caller, channel).await,
            calls::TRANSFER => self.transfer_leader(caller, channel).await,
            unknown => Err(ServeError::Method(unknown)),
        }
    }

    async fn position_report(&self, caller: NodeId, mut channel: Channel) -> Result<(), ServeError> {
        let report: wire::PositionReport = request(&mut channel).await?;

        // A node that has just started may have lost entries or the commit index. An RPC repairs both.
        if report.position.index == 0 {
            self.inner.heartbeats.revoke(caller);
        }

        let remembered = self.inner.positions.on_report(caller, report);
        respond(&mut channel, Ok::<_, Infallible>(remembered)).await
    }

    async fn vote(&self, caller: NodeId, method: Method, mut channel: Channel) -> Result<(), ServeError> {
        let request: wire::VoteRequest = request(&mut channel).await?;
        check_sender(caller, request.vote.node)?;

        let response = match method {
            calls::VOTE => self.inner.handle_vote(request).await,
            _ => self.inner.handle_pre_vote(request).await,
        };
        respond(&mut channel, response.map(wire::VoteResponse::from)).await
    }

    async fn transfer_leader(&self, caller: NodeId, mut channel: Channel) -> Result<(), ServeError> {
        let request: wire::TransferRequest = request(&mut channel).await?;
        check_sender(caller, request.from.node)?;

        match self.inner.raft.handle_transfer_leader(request.into()).await {
            Ok(response) => respond(&mut channel, response).await,
            Err(fatal) => respond(&mut channel, Err::<(), _>(fatal)).await,
        }
    }

    /// Checks that the caller may make Raft calls. The role in the replicated membership counts too, because a new
    /// standby has no Raft membership yet and a voter that was down for long has an outdated one.
    fn admit(&self, caller: Caller) -> Result<NodeId, ServeError> {
        let is_in_group = |id: NodeId| {
            let metrics = self.inner.raft.server_metrics().borrow_watched().clone();
            metrics.membership_config.get_node(&id).is_some()
        };

        match caller {
            Caller::Member(id, Role::Voter | Role::Standby) => Ok(id),
            Caller::Member(id, Role::Worker) if is_in_group(id) => Ok(id),
            Caller::Member(..) | Caller::Anonymous => Err(ServeError::NotInGroup),
        }
    }

    /// Counts each part of a large frame from the leader as a heartbeat, since real ones may be queued behind it.
    fn meter(&self, caller: NodeId, channel: Channel) -> (Channel, Meter) {
        let inner = self.inner.clone();
        Meter::attach(channel, move || {
            // A node without disk space discards what it receives, which is no progress.
            if inner.leadership.borrow().leader == Some(caller) && !inner.log.is_exhausted() {
                inner.contact.record();
                inner.transfers.record_received();
            }
        })
    }

    async fn append(&self, caller: NodeId, channel: Channel) -> Result<(), ServeError> {
        let (channel, _) = self.meter(caller, channel);
        let (mut receiver, mut sender) = channel.split();

        // A leader's heartbeats use their own channel, and get a response without waiting for pending disk writes.
        let first = loop {
            let Some(request) = next_append(caller, &mut receiver).await? else { return Ok(sender.finish().await?) };
            self.inner.contact.record();
            if !request.entries.is_empty() {
                break request;
            }

            let term = request.vote.leader_id.term;
            let response = self.inner.raft.append_entries(request).await.map(wire::AppendResponse::from);
            let receives_datagrams = self.inner.heartbeats.is_receiving_from(term);
            let response = if receives_datagrams { response.map(wire::AppendResponse::pulsed) } else { response };
            sender.send(&reply(response)).await?;
        };

        let requests = AppendRequests { inner: self.inner.clone(), caller, first: Some(first), receiver };
        let mut responses = Box::pin(self.inner.raft.stream_append(Box::pin(requests.into_stream())));
        while let Some(response) = responses.next().await {
            sender.send(&reply(response.map(wire::AppendResponse::from))).await?;
        }
        Ok(sender.finish().await?)
    }

    async fn snapshot(&self, caller: NodeId, channel: Channel) -> Result<(), ServeError> {
        let (mut channel, meter) = self.meter(caller, channel);
        let header: wire::SnapshotHeader = request(&mut channel).await?;
        check_sender(caller, header.vote.node)?;
        let meta = convert::meta_from_wire(header.meta.clone()).map_err(ServeError::Invalid)?;

        let mut incoming = self.snapshots.receive(&header)?;
        loop {
            let received = meter.unless_stalled(STALL_TIMEOUT, channel.receive()).await.ok_or(ServeError::TimedOut)?;
            let Some(piece) = received? else { break };
            self.inner.contact.record();

            let write = move |_: &Snapshots| {
                incoming.write(&piece)?;
                Ok(incoming)
            };
            incoming = self.snapshots.blocking(write).await?;
        }

        let snapshot = self.snapshots.blocking(|_| incoming.finish()).await?;
        let snapshot = SnapshotOf::<TypeConfig, SnapshotData> { meta, snapshot };
        let response = self.inner.raft.install_full_snapshot(header.vote.into(), snapshot).await;
        respond(&mut channel, response.map(|response| wire::Vote::from(response.vote))).await
    }
}

/// The requests on a leader's replication channel.
struct AppendRequests {
    inner: Arc<Inner>,
    caller: NodeId,
    /// The request that has already been read from `receiver`.
    first: Option<AppendEntriesRequest<TypeConfig>>,
    receiver: channel::Receiver,
}

impl AppendRequests {
    fn into_stream(self) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> {
        futures::stream::unfold(self, |mut requests| async move {
            let request = requests.next().await?;
            Some((request, requests))
        })
    }

    async fn next(&mut self) -> Option<AppendEntriesRequest<TypeConfig>> {
        let request = match self.first.take() {
            Some(first) => first,
            None => self.receive().await?,
        };
        self.inner.contact.record();
        self.inner.activity.record_remote();

        // On an exhausted disk, drop the entries; the leader will resend them. The remaining space is needed for votes.
        if !request.entries.is_empty() && self.inner.log.is_exhausted() {
            return None;
        }
        Some(request)
    }

    async fn receive(&mut self) -> Option<AppendEntriesRequest<TypeConfig>> {
        next_append(self.caller, &mut self.receiver).await.unwrap_or_else(|error| {
            debug!(%error, caller = %self.caller, "append channel ended");
            None
        })
    }
}

fn check_sender(caller: NodeId, named: u64) -> Result<(), ServeError> {
    if caller.0 == named { Ok(()) } else { Err(ServeError::WrongSender(NodeId(named))) }
}

async fn next_append(
    caller: NodeId,
    receiver: &mut channel::Receiver,
) -> Result<Option<AppendEntriesRequest<TypeConfig>>, ServeError> {
    let Some(frame) = receiver.receive().await? else { return Ok(None) };
    let request: wire::AppendRequest = codec::decode(&frame)?;
    check_sender(caller, request.vote.node)?;
    convert::append_from_wire(request).map(Some).map_err(ServeError::Invalid)
}

async fn request<Q: serde::de::DeserializeOwned>(channel: &mut Channel) -> Result<Q, ServeError> {
    let frame = timeout(REQUEST_TIMEOUT, channel.receive()).await.map_err(|_| ServeError::TimedOut)??;
    Ok(codec::decode(&frame.ok_or(ServeError::TimedOut)?)?)
}

fn reply<A: Serialize, E: ToString>(response: Result<A, E>) -> bytes::Bytes {
    codec::encode(&match response {
        Ok(response) => Reply::Ok(response),
        Err(error) => Reply::Failed(error.to_string()),
    })
}

async fn respond<A: Serialize, E: ToString>(channel: &mut Channel, response: Result<A, E>) -> Result<(), ServeError> {
    channel.send(&reply(response)).await?;
    Ok(channel.finish().await?)
}
