//! The voter's side: runs a member's API calls through the pipeline as that member's user.

use std::sync::Arc;

use api_common::ApiError;
use api_common::request::Change;
use bytes::Bytes;
use futures::future::BoxFuture;
use net_cluster::calls::{API_CALL, API_WATCH};
use net_cluster::{Caller, Channel, Method, NodeId};
use supervisor::Error;
use tokio::sync::Semaphore;
use tracing::debug;

use super::backend::{Local, LocalWatch, call_local, watch_local};
use super::bookmarks::BookmarkFilter;
use super::encoded::EventCache;
use super::pace::{Pace, Pacer};
use super::wire::{Call, REQUEST_LIMIT, Reply, Request, WireEvent};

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

    /// Returns whether this server handles `method`.
    pub fn serves(method: Method) -> bool {
        [API_CALL, API_WATCH].contains(&method)
    }

    /// Serves one call until it ends.
    pub fn serve(&self, caller: Caller, method: Method, channel: Channel) -> BoxFuture<'static, ()> {
        let server = self.clone();
        Box::pin(async move {
            let Ok(_permit) = server.permits.clone().try_acquire_owned() else { return };
            if let Err(error) = server.exchange(caller, method, channel).await {
                debug!(?caller, ?method, %error, "member API call failed");
            }
        })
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

    async fn exchange(&self, caller: Caller, method: Method, mut channel: Channel) -> Result<(), Error> {
        let Caller::Member(id, _) = caller else { return Err("only members may call the API".into()) };
        let name = (self.name_of)(id).ok_or("the calling member is unknown to this node")?;
        let request_bytes = channel.receive_within(REQUEST_LIMIT).await?.ok_or("no request received")?;
        let call = Call::try_from(serde_json::from_slice::<Request>(&request_bytes)?)?;
        let client = self.local.client(call.identity, &name);
        match (method == API_WATCH, client) {
            (false, client) => {
                let reply = match client {
                    None => Reply::Elsewhere,
                    Some(client) => reply(Box::pin(call_local(&*client, call)).await),
                };
                send(&mut channel, &reply).await?;
            }
            (true, None) => send(&mut channel, &[WireEvent::Elsewhere]).await?,
            (true, Some(client)) => {
                let pace = self.pacer.register(id, &call);
                // Boxed, so that a watch does not hold a request-sized future for its whole lifetime.
                stream(channel, Box::pin(watch_local(&*client, call)).await, self, pace).await?;
            }
        }
        Ok(())
    }
}

fn reply(result: Result<api_json::Value, ApiError>) -> Reply {
    match result {
        Ok(object) => Reply::Done(object),
        Err(error) => Reply::Refused(error.status),
    }
}

async fn send(channel: &mut Channel, what: &(impl serde::Serialize + ?Sized)) -> Result<(), Error> {
    channel.send(&serde_json::to_vec(what)?).await?;
    Ok(channel.finish().await?)
}

/// Streams events until the caller closes its side.
async fn stream(
    channel: Channel,
    feed: Result<LocalWatch, ApiError>,
    server: &Server,
    mut pace: Option<Pace<'_>>,
) -> Result<(), Error> {
    let (mut receiver, mut sender) = channel.split();
    let mut feed = match feed {
        Ok(feed) => feed,
        Err(error) => {
            sender.send(&serde_json::to_vec(&[WireEvent::Failed(error.status)])?).await?;
            return Ok(sender.finish().await?);
        }
    };
    // Confirm the watch immediately, however long the first events take.
    sender.send(b"[]").await?;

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
            _ = receiver.receive() => return Ok(()),
        };
        let Some(mut changes) = changes else { return Ok(sender.finish().await?) };
        changes.retain(|change| bookmarks.admit(change));

        let events = server.encode_batch(&mut feed, changes).await;
        for frame in frames(&events) {
            sender.send(&frame).await?;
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
