//! Serves other nodes' Raft calls on [`net_cluster::Protocol::Raft`].
//!
//! A caller may act only for itself: a vote or append in another node's name is rejected.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use net_cluster::rpc::{Call, CallError, Encoding, HandlerError, Handlers, Receiver, Sender};
use net_cluster::{NodeId, Protocol};
use openraft::alias::SnapshotOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use tracing::debug;

use crate::disk::snapshot::{SnapshotData, Snapshots};
use crate::network::calls::{self, Fallible};
use crate::network::transfer::Meter;
use crate::node::Inner;
use crate::types::TypeConfig;
use crate::wire::convert::{self, InvalidMembership};
use crate::wire::{self, Reply};

/// How long a caller may stall before its request is complete.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the sender of a snapshot may stall.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

const MAY_NOT_VOTE: &str = "this node's disk may have been rolled back, so it does not vote";

/// The reason why a call was not served.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error("request made in the name of {0}")]
    WrongSender(NodeId),
    #[error("timed out waiting for the request")]
    TimedOut,
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("invalid request: {0}")]
    Invalid(InvalidMembership),
}

type Served<T> = Result<Reply<T>, HandlerError>;

pub(crate) fn register(inner: &Arc<Inner>, snapshots: &Snapshots, handlers: &Handlers) {
    handlers.stream(calls::APPEND, inner.clone(), append);
    handlers.stream(calls::SNAPSHOT, (inner.clone(), snapshots.clone()), snapshot);
    register_unary(handlers, calls::VOTE, inner, vote);
    register_unary(handlers, calls::PRE_VOTE, inner, pre_vote);
    register_unary(handlers, calls::TRANSFER, inner, transfer_leader);
    register_unary(handlers, calls::STANDING, inner, position_report);

    let inner = inner.clone();
    handlers.heartbeats(Protocol::Raft, move |from, term| on_heartbeat(&inner, from, term));
}

/// Like [`Handlers::unary`], but gives up on a request that stalls. A large proposal may take any time while it moves.
pub(super) fn register_unary<Q: Encoding, R: Encoding, F>(
    handlers: &Handlers,
    call: Call<Q, R>,
    inner: &Arc<Inner>,
    handler: fn(Arc<Inner>, NodeId, Q::Message) -> F,
) where
    F: Future<Output = Result<R::Message, HandlerError>> + Send + 'static,
{
    handlers.stream(
        call,
        inner.clone(),
        move |inner, caller, mut sender: Sender<R>, receiver: Receiver<Q>| async move {
            let (mut receiver, meter) = Meter::attach(receiver, || ());
            let request =
                meter.unless_stalled(REQUEST_TIMEOUT, receiver.receive()).await.ok_or(ServeError::TimedOut)??;

            let response = handler(inner, caller, request).await?;
            Ok(sender.send(&response).await?)
        },
    );
}

/// Handles a heartbeat datagram, whose payload is the sender's term.
fn on_heartbeat(inner: &Inner, from: NodeId, term: u64) {
    // Only the followed leader renews the lease. A deposed one may still be sending, and must not delay an election.
    let followed = wire::Vote::from(inner.raft.server_metrics().borrow_watched().vote);
    if followed == (wire::Vote { term, node: from.0, committed: true }) {
        inner.contact.record();
        inner.heartbeats.on_datagram(term);
    }
}

async fn position_report(
    inner: Arc<Inner>,
    caller: NodeId,
    report: wire::PositionReport,
) -> Served<wire::DurablePosition> {
    // A node that has just started may have lost entries or the commit index. An RPC repairs both.
    if report.position.index == 0 {
        inner.heartbeats.revoke(caller);
    }

    Ok(Reply::Ok(inner.positions.on_report(caller, report)))
}

async fn vote(inner: Arc<Inner>, caller: NodeId, request: wire::VoteRequest) -> Served<wire::VoteResponse> {
    check_sender(caller, request.vote.node)?;
    if !inner.positions.may_vote() {
        return Ok(Reply::Failed(MAY_NOT_VOTE.into()));
    }

    Ok(inner.handle_vote(request).await.map(wire::VoteResponse::from).into())
}

async fn pre_vote(inner: Arc<Inner>, caller: NodeId, request: wire::VoteRequest) -> Served<wire::VoteResponse> {
    check_sender(caller, request.vote.node)?;
    if !inner.positions.may_vote() {
        return Ok(Reply::Failed(MAY_NOT_VOTE.into()));
    }

    Ok(inner.handle_pre_vote(request).await.map(wire::VoteResponse::from).into())
}

async fn transfer_leader(inner: Arc<Inner>, caller: NodeId, request: wire::TransferRequest) -> Served<()> {
    check_sender(caller, request.from.node)?;
    // A successor campaigns at once, which includes a vote for itself.
    if !inner.positions.may_vote() {
        return Ok(Reply::Failed(MAY_NOT_VOTE.into()));
    }

    match inner.raft.handle_transfer_leader(request.into()).await {
        Ok(response) => Ok(response.into()),
        Err(fatal) => Ok(Reply::Failed(fatal.to_string())),
    }
}

/// Counts each part of a large frame from the leader as a heartbeat, since real ones may be queued behind it.
fn meter_leader<F>(inner: Arc<Inner>, caller: NodeId, receiver: Receiver<F>) -> (Receiver<F>, Meter) {
    Meter::attach(receiver, move || {
        // A node without disk space discards what it receives, which is no progress.
        if inner.leadership.borrow().leader == Some(caller) && !inner.log.is_exhausted() {
            inner.contact.record();
            inner.transfers.record_received();
        }
    })
}

async fn append(
    inner: Arc<Inner>,
    caller: NodeId,
    mut sender: Sender<calls::AppendResponses>,
    receiver: Receiver<calls::AppendRequests>,
) -> Result<(), HandlerError> {
    let (mut receiver, _) = meter_leader(inner.clone(), caller, receiver);

    // A leader's heartbeats use their own channel, and do not count as activity.
    let first = loop {
        let Some(request) = next_append(caller, &mut receiver).await? else { return Ok(sender.finish().await?) };
        inner.contact.record();
        if !request.entries.is_empty() {
            break request;
        }

        let term = request.vote.leader_id.term;
        let response = inner.raft.append_entries(request).await.map(wire::AppendResponse::from);
        let receives_datagrams = inner.heartbeats.is_receiving_from(term);
        let response = if receives_datagrams { response.map(wire::AppendResponse::pulsed) } else { response };
        sender.send(&response.into()).await?;
    };

    let requests = Replication { inner: inner.clone(), caller, first: Some(first), receiver };
    let mut responses = Box::pin(inner.raft.stream_append(Box::pin(requests.into_stream())));
    while let Some(response) = responses.next().await {
        sender.send(&response.map(wire::AppendResponse::from).into()).await?;
    }
    Ok(sender.finish().await?)
}

async fn snapshot(
    (inner, snapshots): (Arc<Inner>, Snapshots),
    caller: NodeId,
    mut sender: Sender<Fallible<wire::Vote>>,
    receiver: Receiver<calls::SnapshotFrames>,
) -> Result<(), HandlerError> {
    let (receiver, meter) = meter_leader(inner.clone(), caller, receiver);
    let (header, mut pieces) =
        meter.unless_stalled(REQUEST_TIMEOUT, receiver.receive()).await.ok_or(ServeError::TimedOut)??;
    check_sender(caller, header.vote.node)?;
    let meta = convert::meta_from_wire(header.meta.clone()).map_err(ServeError::Invalid)?;

    let mut incoming = snapshots.receive(&header)?;
    loop {
        let received = meter.unless_stalled(STALL_TIMEOUT, pieces.receive()).await.ok_or(ServeError::TimedOut)?;
        let Some(piece) = received? else { break };
        inner.contact.record();

        // The closure may run on another thread, so it takes `incoming` and hands it back.
        let write = move |_: &Snapshots| {
            incoming.write(&piece)?;
            Ok(incoming)
        };
        incoming = snapshots.blocking(write).await?;
    }

    let snapshot = snapshots.blocking(|_| incoming.finish()).await?;
    let snapshot = SnapshotOf::<TypeConfig, SnapshotData> { meta, snapshot };
    let response = inner.raft.install_full_snapshot(header.vote.into(), snapshot).await;
    let vote = response.map(|response| wire::Vote::from(response.vote));
    Ok(sender.send(&vote.into()).await?)
}

/// The requests on a leader's replication channel.
struct Replication {
    inner: Arc<Inner>,
    caller: NodeId,
    /// The request that has already been read from `receiver`.
    first: Option<AppendEntriesRequest<TypeConfig>>,
    receiver: Receiver<calls::AppendRequests>,
}

impl Replication {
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
    receiver: &mut Receiver<calls::AppendRequests>,
) -> Result<Option<AppendEntriesRequest<TypeConfig>>, ServeError> {
    let Some(request) = receiver.receive().await? else { return Ok(None) };
    check_sender(caller, request.vote.node)?;
    convert::append_from_wire(request).map(Some).map_err(ServeError::Invalid)
}
