//! Pipelines a stream of append requests over one channel. If no response is outstanding at the end, the channel is
//! saved for the next stream, so that a heartbeat costs one frame each way and no channel setup.

use std::{collections::VecDeque, pin::pin, sync::Arc};

use futures::{Stream, StreamExt};
use net_cluster::{NodeId, channel};
use openraft::{
    errors::RPCError,
    raft::{AppendEntriesRequest, StreamAppendResult},
};
use parking_lot::Mutex;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{CallError, Peer, RETRY_PAUSE, broken, unwrap_reply};
use crate::{
    codec, convert,
    transfer::{LARGE_BYTES, REPORT_PERIOD, STALL_LIMIT, Transfers},
    types::TypeConfig,
    wire,
};

/// The reusable channel of a stream that ended with every response received.
pub(super) type Kept = Arc<Mutex<Option<(channel::Receiver, channel::Sender)>>>;

/// The send time and size of each outstanding request.
type Waiting = Arc<Mutex<VecDeque<(Instant, usize)>>>;

type Answer = Result<wire::AppendResponse, RPCError<TypeConfig>>;

/// Sends the requests from `input` and yields the responses in order. Dropping the stream closes the channel.
pub(super) fn answers<S>(
    peer: &Peer,
    input: S,
    receiver: channel::Receiver,
    sender: channel::Sender,
) -> impl Stream<Item = Answer> + Send + use<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let (follower, transfers, kept) = (peer.id, peer.shared.transfers.clone(), peer.kept.clone());
    let waiting = Waiting::default();
    let pump = Pump { task: tokio::spawn(pump(input, sender, waiting.clone())), ended: false, sender: None };
    futures::stream::unfold(Some(Exchange { follower, transfers, receiver, waiting, pump, kept }), next_answer)
}

/// The sending task, which is aborted with the response stream.
struct Pump {
    task: JoinHandle<Option<channel::Sender>>,
    ended: bool,
    /// Set once everything has been sent.
    sender: Option<channel::Sender>,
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
    mut sender: channel::Sender,
    waiting: Waiting,
) -> Option<channel::Sender> {
    while let Some(request) = input.next().await {
        let frame = codec::encode(&convert::append_to_wire(request));
        waiting.lock().push_back((Instant::now(), frame.len()));
        sender.send(&frame).await.ok()?;
    }
    Some(sender)
}

struct Exchange {
    follower: NodeId,
    transfers: Arc<Transfers>,
    receiver: channel::Receiver,
    waiting: Waiting,
    pump: Pump,
    kept: Kept,
}

async fn next_answer(state: Option<Exchange>) -> Option<(Answer, Option<Exchange>)> {
    let mut exchange = state?;
    match exchange.receive().await {
        Ok(None) => {
            exchange.keep();
            None
        }
        Ok(Some(answer)) => {
            let is_taken = StreamAppendResult::<TypeConfig>::from(answer).is_ok();
            let rest = is_taken.then_some(exchange);
            Some((Ok(answer), rest))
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
        let Self { follower, transfers, receiver, waiting, pump, .. } = self;
        let mut frame = pin!(receiver.receive());
        let frame = loop {
            // With no response outstanding, no partial frame has been read, so dropping `frame` loses nothing.
            if pump.sender.is_some() && waiting.lock().is_empty() {
                return Ok(None);
            }
            tokio::select! {
                frame = timeout(REPORT_PERIOD, &mut frame) => if let Ok(frame) = frame {
                    break frame?;
                },
                () = pump.end(), if !pump.ended => {}
            }
            let Some((sent, bytes)) = waiting.lock().front().copied() else { continue };
            let last_activity = transfers.last_reply(*follower).map_or(sent, |reply| reply.max(sent));
            if last_activity.elapsed() >= STALL_LIMIT {
                return Err(CallError::Late(STALL_LIMIT));
            }
            if bytes >= LARGE_BYTES {
                transfers.record_sending();
            }
        };
        // If the peer closed the channel, the outstanding requests stay unacknowledged.
        let Some(frame) = frame else { return Ok(None) };
        waiting.lock().pop_front();
        transfers.record_reply(*follower);
        unwrap_reply(&frame).map(Some)
    }

    /// Saves the channel for the next stream, unless requests are still outstanding.
    fn keep(mut self) {
        let sender = self.pump.sender.take().filter(|_| self.waiting.lock().is_empty());
        *self.kept.lock() = sender.map(|sender| (self.receiver, sender));
    }
}
