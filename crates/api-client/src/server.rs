//! The voter's side: runs a member's API calls through the pipeline as that member's user.

use std::sync::Arc;

use api_common::ApiError;
use api_common::client::LocalClient;
use api_common::request::Change;
use bytes::Bytes;
use net_cluster::NodeId;
use net_cluster::rpc::{Handlers, Hold, Json, Many, Receiver, Sender, Then};
use supervisor::Error;
use tokio::sync::Semaphore;

use super::backend::{Local, LocalWatch, call_local, watch_local};
use super::bookmarks::BookmarkFilter;
use super::encoded::EventCache;
use super::pace::{Pace, Pacer};
use super::wire::{API_CALL, API_WATCH, Call, EventBatch, Reply, RequestFrame, WireEvent};

/// Maximum number of concurrent calls from all members, including watches. Enough for 3,000 nodes with about 40 watches
/// each (kinds, and their pods' ConfigMaps and Secrets). A member that is over the limit tries another voter.
const MAX_CALLS: usize = 1 << 17;

/// Batches up to this size are encoded without a permit.
const SMALL_BATCH: usize = 32;

/// Maximum frame size in bytes, unless a single event is larger.
const FRAME_BYTES: usize = 256 << 10;

/// Returns a member's node name.
pub type NameOf = Arc<dyn Fn(NodeId) -> Option<String> + Send + Sync>;

/// Serves API calls from other members.
#[derive(Clone)]
pub struct Server {
    local: Local,
    name_of: NameOf,
    permits: Arc<Semaphore>,
    encoded: Arc<EventCache>,
    /// Permits for encoding batches larger than [`SMALL_BATCH`].
    encode_permits: Arc<Semaphore>,
    pacer: Arc<Pacer>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Server")
    }
}

impl Server {
    /// Creates a server for the local API. Member names come from the replicated membership.
    pub fn new(local: Local, name_of: NameOf) -> Self {
        Self {
            local,
            name_of,
            permits: Arc::new(Semaphore::new(MAX_CALLS)),
            encoded: Arc::default(),
            encode_permits: Arc::new(Semaphore::new(
                std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)),
            )),
            pacer: Arc::default(),
        }
    }

    /// Starts serving the members' API calls and watches.
    pub fn register(self, handlers: &Handlers) {
        handlers.stream(API_CALL, self.clone(), Self::serve_call);
        handlers.stream(API_WATCH, self, Self::serve_watch);
    }

    /// Encodes a batch. Large batches use at most half of the cores, so that Raft is not starved when hundreds of
    /// members relist at once.
    async fn encode_batch(&self, feed: &mut LocalWatch, changes: Vec<Change>) -> Vec<Bytes> {
        let permit = if changes.len() > SMALL_BATCH { self.encode_permits.acquire().await.ok() } else { None };
        let events = changes.into_iter().map(|change| feed.encode(change, &self.encoded)).collect();
        if permit.is_some() {
            tokio::task::yield_now().await;
        }
        events
    }

    async fn serve_call(
        self,
        caller: NodeId,
        mut sender: Sender<Json<Reply>>,
        mut receiver: Receiver<RequestFrame>,
    ) -> Result<(), Error> {
        let _permit = self.permits.try_acquire()?;
        let call = Call::try_from(receiver.receive().await?)?;

        let client = self.client(caller, &call)?;
        let reply = match client {
            Some(client) => reply(call_local(&*client, call).await),
            None => Reply::Elsewhere,
        };
        Ok(sender.send(&reply).await?)
    }

    async fn serve_watch(
        self,
        caller: NodeId,
        sender: Sender<Many<EventBatch>>,
        receiver: Receiver<Then<RequestFrame, Hold>>,
    ) -> Result<(), Error> {
        let _permit = self.permits.try_acquire()?;
        let (request, hold) = receiver.receive().await?;
        let call = Call::try_from(request)?;
        let Some(client) = self.client(caller, &call)? else { return reject(sender, WireEvent::Elsewhere).await };

        let pace = self.pacer.register(caller, &call);
        // Boxed, so that a watch does not hold a request-sized future for its whole lifetime.
        let feed = Box::pin(watch_local(&*client, call)).await;
        match feed {
            Ok(feed) => stream(sender, hold, feed, &self, pace).await,
            Err(error) => reject(sender, WireEvent::Failed(error.status)).await,
        }
    }

    /// Returns a client that acts as the caller, or `None` if this node is not serving the API.
    fn client(&self, caller: NodeId, call: &Call) -> Result<Option<Box<dyn LocalClient>>, Error> {
        let name = (self.name_of)(caller).ok_or("the calling member is unknown to this node")?;
        Ok(self.local.client(call.identity, &name))
    }
}

fn reply(result: Result<api_json::Value, ApiError>) -> Reply {
    match result {
        Ok(object) => Reply::Done(object),
        Err(error) => Reply::Refused(error.status),
    }
}

async fn reject(mut sender: Sender<Many<EventBatch>>, event: WireEvent) -> Result<(), Error> {
    sender.send(&EventBatch::Events(vec![event])).await?;
    Ok(sender.finish().await?)
}

/// Streams events until the caller closes its side.
async fn stream(
    mut sender: Sender<Many<EventBatch>>,
    mut hold: Receiver<Hold>,
    mut feed: LocalWatch,
    server: &Server,
    mut pace: Option<Pace<'_>>,
) -> Result<(), Error> {
    // Confirm the watch immediately, however long the first events take.
    sender.send(&EventBatch::Events(Vec::new())).await?;

    let mut bookmarks = BookmarkFilter::default();
    loop {
        let next = async {
            match &mut pace {
                Some(pace) => pace.next(&mut feed).await,
                None => feed.changes().await,
            }
        };
        let changes = tokio::select! {
            changes = next => changes,
            () = hold.closed() => return Ok(()),
        };
        let Some(mut changes) = changes else { return Ok(sender.finish().await?) };
        changes.retain(|change| bookmarks.admit(change));

        let events = server.encode_batch(&mut feed, changes).await;
        for frame in frames(&events) {
            sender.send(&EventBatch::Encoded(frame.into())).await?;
        }
    }
}

/// Packs events into JSON arrays of about [`FRAME_BYTES`] each.
fn frames(events: &[Bytes]) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let mut frame = Vec::new();
    for bytes in events {
        if !frame.is_empty() && frame.len() + bytes.len() > FRAME_BYTES {
            frame.push(b']');
            frames.push(std::mem::take(&mut frame));
        }
        frame.push(if frame.is_empty() { b'[' } else { b',' });
        frame.extend_from_slice(bytes);
    }

    if !frame.is_empty() {
        frame.push(b']');
        frames.push(frame);
    }
    frames
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn frames_have_bounded_size() {
        let large = json!({ "data": "x".repeat(FRAME_BYTES * 2 / 3) });
        let events = [
            WireEvent::Put(large.clone().into()),
            WireEvent::Put(large.into()),
            WireEvent::Bookmark { revision: 1, initial: true },
        ];
        let frames = frames(&events.map(|event| EventCache::encode(&event)));
        let pieces: Vec<usize> =
            frames.iter().map(|frame| serde_json::from_slice::<Vec<WireEvent>>(frame).unwrap().len()).collect();
        assert_eq!(pieces, [1, 2]);
    }
}
