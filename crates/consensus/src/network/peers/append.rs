//! Pipelines a stream of append requests over one channel. If no response is outstanding at the end, the channel is
//! saved for the next stream, so that a heartbeat costs one frame each way and no channel setup.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use net_cluster::NodeId;
use net_cluster::rpc::{End, Receiver, Sender};
use openraft::errors::RPCError;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::{CallError, Peer, RETRY_PAUSE, broken, command_bytes, unwrap_reply};
use crate::network::calls::{AppendRequests, AppendResponses};
use crate::network::transfer::{LARGE_BYTES, REPORT_PERIOD, STALL_LIMIT, Transfers};
use crate::types::TypeConfig;
use crate::wire::{self, convert};

pub(super) type Channel = End<AppendRequests, AppendResponses>;

/// The reusable channel of a stream that ended with every response received.
pub(super) type IdleChannel = Arc<Mutex<Option<Channel>>>;

/// The outstanding requests, oldest first.
type InFlight = Arc<Mutex<VecDeque<SentRequest>>>;

#[derive(Clone, Copy)]
struct SentRequest {
    sent: Instant,
    bytes: usize,
}

type AppendResult = Result<wire::AppendResponse, RPCError<TypeConfig>>;

/// Sends the requests from `input` and yields the responses in order. Dropping the stream closes the channel.
pub(super) fn responses<S>(
    peer: &Peer,
    input: S,
    (sender, receiver): Channel,
) -> impl Stream<Item = AppendResult> + Send + use<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let in_flight = InFlight::default();
    let task = tokio::spawn(pump(input, sender, in_flight.clone()));

    let exchange = Exchange {
        follower: peer.id,
        transfers: peer.shared.transfers.clone(),
        receiver,
        in_flight,
        pump: Pump { task, ended: false, sender: None },
        idle_channel: peer.idle_channel.clone(),
    };
    futures::stream::unfold(Some(exchange), next_response)
}

/// The sending task, which is aborted with the response stream.
struct Pump {
    task: JoinHandle<Option<Sender<AppendRequests>>>,
    ended: bool,
    /// Set once everything has been sent.
    sender: Option<Sender<AppendRequests>>,
}

impl Pump {
    /// Waits for the task to finish. Must not be called again afterwards. Cancel safe.
    async fn end(&mut self) {
        self.sender = (&mut self.task).await.ok().flatten();
        self.ended = true;
    }
}

impl Drop for Pump {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Sends all requests and returns the sender. Returns `None` if the channel failed, which the receiving half also sees.
async fn pump(
    mut input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    mut sender: Sender<AppendRequests>,
    in_flight: InFlight,
) -> Option<Sender<AppendRequests>> {
    while let Some(request) = input.next().await {
        let bytes = request.entries.iter().map(command_bytes).sum();
        // Record the request first, because its response can arrive before `send` returns.
        in_flight.lock().push_back(SentRequest { sent: Instant::now(), bytes });
        sender.send(&convert::append_to_wire(request)).await.ok()?;
    }
    Some(sender)
}

struct Exchange {
    follower: NodeId,
    transfers: Arc<Transfers>,
    receiver: Receiver<AppendResponses>,
    in_flight: InFlight,
    pump: Pump,
    idle_channel: IdleChannel,
}

/// Returns the next response, and the exchange if it continues. It ends after a rejection or an error.
async fn next_response(state: Option<Exchange>) -> Option<(AppendResult, Option<Exchange>)> {
    let mut exchange = state?;
    match exchange.receive().await {
        Ok(None) => {
            exchange.save_channel();
            None
        }
        Ok(Some(response)) => {
            let is_accepted = openraft::raft::AppendResult::<TypeConfig>::from(response).is_ok();
            let rest = is_accepted.then_some(exchange);
            Some((Ok(response), rest))
        }
        Err(error) => {
            sleep(RETRY_PAUSE).await;
            Some((Err(broken(error)), None))
        }
    }
}

impl Exchange {
    /// Returns the next response, or `None` after the last. A request times out only if the follower stops replying on
    /// every channel. While it replies to heartbeats the connection is delivering data, and sending again would not
    /// help.
    async fn receive(&mut self) -> Result<Option<wire::AppendResponse>, CallError> {
        let Self { follower, transfers, receiver, in_flight, pump, .. } = self;
        // The loop keeps polling this one future. Starting a new one after a timeout would lose a partial frame.
        let mut frame = pin!(receiver.receive());
        let frame = loop {
            // With no response outstanding, no partial frame has been read, so dropping `frame` loses nothing.
            if pump.sender.is_some() && in_flight.lock().is_empty() {
                return Ok(None);
            }

            tokio::select! {
                frame = timeout(REPORT_PERIOD, &mut frame) => if let Ok(frame) = frame {
                    break frame?;
                },
                () = pump.end(), if !pump.ended => {}
            }

            let Some(SentRequest { sent, bytes }) = in_flight.lock().front().copied() else { continue };
            let last_activity = transfers.last_reply(*follower).map_or(sent, |reply| reply.max(sent));
            if last_activity.elapsed() >= STALL_LIMIT {
                return Err(CallError::TimedOut(STALL_LIMIT));
            }
            if bytes >= LARGE_BYTES {
                transfers.record_sending_to(*follower);
            }
        };

        // If the peer closed the channel, the outstanding requests stay unacknowledged.
        let Some(frame) = frame else { return Ok(None) };
        in_flight.lock().pop_front();
        transfers.record_reply(*follower);
        unwrap_reply(frame).map(Some)
    }

    /// Saves the channel for the next stream, unless requests are still outstanding.
    fn save_channel(mut self) {
        let reusable = match self.pump.sender.take() {
            Some(sender) if self.in_flight.lock().is_empty() => Some((sender, self.receiver)),
            _ => None,
        };
        *self.idle_channel.lock() = reusable;
    }
}
