//! The voter's side: answers a member's questions through the pipeline, as that member's user. Main type: [`Server`].

use std::sync::Arc;
use std::time::Duration;

use api::kinds::endpoint_slice::ENDPOINT_SLICE;
use api_common::ApiError;
use api_common::request::Change;
use bytes::Bytes;
use futures::future::BoxFuture;
use net_cluster::calls::{API_CALL, API_WATCH};
use net_cluster::{Caller, Channel, Method, NodeId};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tracing::debug;

use super::backend::{Local, LocalFeed, answer, follow};
use super::encoded::Encoded;
use super::pace::{Pace, coalesced};
use super::wire::{Call, REQUEST_LIMIT, Reply, Request, Told};
use supervisor::Error;

/// Questions of all members that are answered at a time, watches included: 3,000 nodes with some 40 watched collections
/// each (kinds, and the ConfigMaps and Secrets of their pods). Who is one too many asks another voter.
const EXCHANGES: usize = 1 << 17;

/// Changes that wait for the end of a pause; more end it.
const GATHERED_MAX: usize = 2048;

/// Changes that are encoded without waiting for a turn.
const FEW: usize = 32;

/// News that are sent in one frame, in bytes, unless one alone is larger.
const FRAME_BYTES: usize = 256 << 10;

/// The name of a member.
pub type NameOf = Arc<dyn Fn(NodeId) -> Option<String> + Send + Sync>;

/// Answers members' questions.
#[derive(Clone)]
pub struct Server {
    local: Local,
    name_of: NameOf,
    places: Arc<Semaphore>,
    encoded: Arc<Encoded>,
    /// To encode more than a [`FEW`] changes.
    turns: Arc<Semaphore>,
    pace: Arc<Pace>,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Server")
    }
}

impl Server {
    /// Answers from this API; members' names come from the replicated membership.
    pub fn new(local: Local, name_of: NameOf) -> Self {
        Self {
            local,
            name_of,
            places: Arc::new(Semaphore::new(EXCHANGES)),
            encoded: Arc::default(),
            turns: Arc::new(Semaphore::new(
                std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)),
            )),
            pace: Arc::default(),
        }
    }

    /// Whether this is for here.
    pub fn serves(method: Method) -> bool {
        [API_CALL, API_WATCH].contains(&method)
    }

    /// Runs one exchange to its end.
    pub fn serve(&self, caller: Caller, method: Method, channel: Channel) -> BoxFuture<'static, ()> {
        let server = self.clone();
        Box::pin(async move {
            let Ok(_place) = server.places.clone().try_acquire_owned() else { return };
            if let Err(error) = server.exchange(caller, method, channel).await {
                debug!(?caller, ?method, %error, "a member's question ended");
            }
        })
    }

    /// Where hundreds of members begin anew at once, they take half of the cores: else the agreement would wait behind them all.
    async fn told(&self, feed: &mut LocalFeed, changes: Vec<Change>) -> Vec<Bytes> {
        let turn = if changes.len() > FEW { self.turns.acquire().await.ok() } else { None };
        let news = changes.into_iter().map(|change| feed.told(change, &self.encoded)).collect();
        if turn.is_some() {
            tokio::task::yield_now().await;
        }
        news
    }

    async fn exchange(&self, caller: Caller, method: Method, mut channel: Channel) -> Result<(), Error> {
        let Caller::Member(id, _) = caller else { return Err("only members ask".into()) };
        let name = (self.name_of)(id).ok_or("this member is unknown here")?;
        let question = channel.receive_within(REQUEST_LIMIT).await?.ok_or("no question")?;
        let call = Call::try_from(serde_json::from_slice::<Request>(&question)?)?;
        let client = self.local.client(call.face, &name);
        match (method == API_WATCH, client) {
            (false, client) => {
                let reply = match client {
                    None => Reply::Elsewhere,
                    Some(client) => reply(Box::pin(answer(&*client, call)).await),
                };
                send(&mut channel, &reply).await?;
            }
            (true, None) => send(&mut channel, &[Told::Elsewhere]).await?,
            (true, Some(client)) => {
                let pace = std::ptr::eq(call.kind, &ENDPOINT_SLICE).then(|| Pace::clone(&self.pace));
                // Boxed, or each watch would keep the room of a request for as long as it lasts.
                stream(channel, Box::pin(follow(&*client, call)).await, self, pace).await?;
            }
        }
        Ok(())
    }
}

fn reply(answer: Result<serde_json::Value, ApiError>) -> Reply {
    match answer {
        Ok(object) => Reply::Done(object),
        Err(error) => Reply::Refused(error.status),
    }
}

async fn send(channel: &mut Channel, what: &(impl serde::Serialize + ?Sized)) -> Result<(), Error> {
    channel.send(&serde_json::to_vec(what)?).await?;
    Ok(channel.finish().await?)
}

/// Sends news as they come; the asker's end of its direction ends it.
async fn stream(
    channel: Channel,
    feed: Result<LocalFeed, ApiError>,
    server: &Server,
    pace: Option<Pace>,
) -> Result<(), Error> {
    let (mut asker, mut sender) = channel.split();
    let mut feed = match feed {
        Ok(feed) => feed,
        Err(error) => {
            sender.send(&serde_json::to_vec(&[Told::Failed(error.status)])?).await?;
            return Ok(sender.finish().await?);
        }
    };
    // The asker knows at once that it is answered, however long the first news take.
    sender.send(b"[]").await?;
    let mut pause = None;
    loop {
        let changes = tokio::select! {
            changes = gather(&mut feed, pause) => changes,
            _ = asker.receive() => return Ok(()),
        };
        let Some(changes) = changes else { return Ok(sender.finish().await?) };
        let news = server.told(&mut feed, changes).await;
        for frame in frames(&news) {
            sender.send(&frame).await?;
        }
        pause = pace.as_ref().map(Pace::pause);
    }
}

/// The changes of a pause, or the first after it. They are read as they come: a watch that lags for long ends.
async fn gather(feed: &mut LocalFeed, pause: Option<Duration>) -> Option<Vec<Change>> {
    let Some(pause) = pause else { return feed.changes().await };
    let mut gathered = Vec::new();
    let read = async {
        while gathered.len() < GATHERED_MAX {
            gathered.extend(feed.changes().await?);
        }
        Some(())
    };
    tokio::select! {
        _ = read => {}
        () = sleep(pause) => {}
    }
    if gathered.is_empty() { feed.changes().await } else { Some(coalesced(gathered)) }
}

/// JSON arrays of news, near [`FRAME_BYTES`] each.
fn frames(news: &[Bytes]) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    let mut frame = Vec::new();
    for bytes in news {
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
    use serde_json::json;

    use super::*;

    #[test]
    fn news_travel_in_frames_of_bounded_size() {
        let large = json!({ "data": "x".repeat(FRAME_BYTES * 2 / 3) });
        let news =
            [Told::Put(large.clone().into()), Told::Put(large.into()), Told::Bookmark { revision: 1, initial: true }];
        let frames = frames(&news.map(|told| Encoded::anew(&told)));
        let pieces: Vec<usize> =
            frames.iter().map(|frame| serde_json::from_slice::<Vec<Told>>(frame).unwrap().len()).collect();
        assert_eq!(pieces, [1, 2]);
    }
}
