//! Queries of the monitoring history that each node stores locally. An API server reads its own node's files directly
//! and queries other nodes with [`RECORDS`]. [`HistoryClient`] is the client, and [`serve`] handles other nodes'
//! queries.

mod events;
mod figures;
mod logs;
mod objects;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use apiserver::monitoring::{Node, Question, Records, RecordsError};
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use net_cluster::calls::RECORDS;
use net_cluster::{Channel, Dial, NodeId, Protocol};
use tokio::time::timeout;

use crate::context::Context;
pub(crate) use events::keep as keep_events;
pub(crate) use figures::keep as keep_figures;
use supervisor::Error;

/// Maximum query size in bytes, including filters and namespaces.
const QUESTION_BYTES_MAX: usize = 1 << 20;

/// Timeout for receiving the query.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);

/// One chunk of a streamed response.
type Part = Result<Bytes, RecordsError>;

/// Queries the monitoring history of any node.
pub(crate) struct Archives {
    context: Arc<Context>,
}

impl Archives {
    /// Creates a client.
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context }
    }

    async fn ask_other(&self, id: NodeId, question: &Question) -> Result<BoxStream<'static, Part>, RecordsError> {
        let unreachable = |error: &dyn std::fmt::Display| RecordsError::Unreachable(error.to_string());
        let opened = self.context.endpoint.open(id, Protocol::Rpc, RECORDS).await;
        let mut channel = opened.map_err(|error| unreachable(&error))?;
        let question = serde_json::to_vec(question).map_err(|error| unreachable(&error))?;
        channel.send(&question).await.map_err(|error| unreachable(&error))?;
        // Keep both directions open: the node stops when our side closes.
        let parts = stream::unfold(Some(channel), |channel| async move {
            let mut channel = channel?;
            match channel.receive().await {
                // The first byte is the frame type. An older release closes the stream without sending one.
                Ok(Some(frame)) if frame.first() == Some(&GOOD) => Some((Ok(frame.slice(1..)), Some(channel))),
                Ok(Some(frame)) if frame.first() == Some(&END) => None,
                Ok(Some(frame)) => {
                    let refused = serde_json::from_slice(frame.get(1..).unwrap_or_default());
                    Some((Err(refused.unwrap_or_else(|_| RecordsError::Failed("the node rejected the query".into()))), None))
                }
                Ok(None) => Some((Err(RecordsError::Unreachable("the node closed the stream".into())), None)),
                Err(error) => Some((Err(RecordsError::Unreachable(error.to_string())), None)),
            }
        });
        Ok(parts.boxed())
    }
}

#[async_trait]
impl Records for Archives {
    fn nodes(&self) -> Vec<Node> {
        let peers = self.context.peers.load();
        let node = |peer: &Arc<net_cluster::Peer>| {
            let silence = || self.context.liveness.silence(peer.id);
            Node { name: peer.name.clone(), silence: (peer.id != self.context.id()).then(silence).flatten() }
        };
        peers.iter().map(node).collect()
    }

    async fn ask(&self, node: &str, question: &Question) -> Result<BoxStream<'static, Part>, RecordsError> {
        if node == self.context.name {
            return Ok(answer(&self.context, question.clone()));
        }
        let id = self.context.peers.load().iter().find(|peer| peer.name == node).map(|peer| peer.id);
        let id = id.ok_or_else(|| RecordsError::Unreachable("it is not a member of this cluster".into()))?;
        self.ask_other(id, question).await
    }
}

/// Frame types, sent as the first byte of each frame.
const GOOD: u8 = 0;
const REFUSED: u8 = 1;
const END: u8 = 2;

fn answer(context: &Arc<Context>, question: Question) -> BoxStream<'static, Part> {
    match question {
        Question::Logs(question) => logs::answer(context, question),
        Question::Figures(question) => figures::answer(context, question),
        Question::Events(question) => events::answer(context, question),
        Question::Counts(count) => logs::counts(context, count),
    }
}

/// Streams the response to another node's API server until it is complete or the client disconnects.
///
/// # Errors
/// Fails if the query is malformed or the channel fails.
pub(crate) async fn serve(context: &Arc<Context>, mut channel: Channel) -> Result<(), Error> {
    let question = timeout(QUESTION_TIMEOUT, channel.receive_within(QUESTION_BYTES_MAX)).await??;
    let question = serde_json::from_slice(&question.ok_or("no query received")?)?;
    let mut parts = answer(context, question);
    let (mut receiver, mut sender) = channel.split();
    let sending = async {
        while let Some(part) = parts.next().await {
            match part {
                Ok(part) => sender.send(&[&[GOOD], &part[..]].concat()).await?,
                Err(error) => {
                    sender.send(&[&[REFUSED], &serde_json::to_vec(&error)?[..]].concat()).await?;
                    return Ok(sender.finish().await?);
                }
            }
        }
        sender.send(&[END]).await?;
        Ok(sender.finish().await?)
    };
    tokio::select! {
        sent = sending => sent,
        // The client sends nothing more, so any result means that it has disconnected.
        _ = receiver.receive() => Ok(()),
    }
}
