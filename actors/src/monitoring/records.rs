//! What nodes keep of their past, asked by API servers: of this node's own files, or of another's by [`RECORDS`]. Main items: [`Archives`], the
//! API server's way to all nodes, and [`serve`], which answers others.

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

/// Bytes of a question: filters and namespaces.
const QUESTION_BYTES_MAX: usize = 1 << 20;

/// How long a caller may take to ask.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A part of an answer, as it goes by.
type Part = Result<Bytes, RecordsError>;

/// All nodes' records.
pub(crate) struct Archives {
    context: Arc<Context>,
}

impl Archives {
    /// As the node of this context reaches them.
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context }
    }

    async fn ask_other(&self, id: NodeId, question: &Question) -> Result<BoxStream<'static, Part>, RecordsError> {
        let unreachable = |error: &dyn std::fmt::Display| RecordsError::Unreachable(error.to_string());
        let opened = self.context.endpoint.open(id, Protocol::Rpc, RECORDS).await;
        let mut channel = opened.map_err(|error| unreachable(&error))?;
        let question = serde_json::to_vec(question).map_err(|error| unreachable(&error))?;
        channel.send(&question).await.map_err(|error| unreachable(&error))?;
        // The channel stays whole: the node ends when our side of it does.
        let parts = stream::unfold(Some(channel), |channel| async move {
            let mut channel = channel?;
            match channel.receive().await {
                // One byte tells what follows; an older release hangs up without any.
                Ok(Some(frame)) if frame.first() == Some(&GOOD) => Some((Ok(frame.slice(1..)), Some(channel))),
                Ok(Some(frame)) if frame.first() == Some(&END) => None,
                Ok(Some(frame)) => {
                    let refused = serde_json::from_slice(frame.get(1..).unwrap_or_default());
                    Some((Err(refused.unwrap_or_else(|_| RecordsError::Failed("it refused".into()))), None))
                }
                Ok(None) => Some((Err(RecordsError::Unreachable("it hung up".into())), None)),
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
        let id = id.ok_or_else(|| RecordsError::Unreachable("it is no member of this cluster".into()))?;
        self.ask_other(id, question).await
    }
}

/// What a frame between nodes begins with.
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

/// Answers an API server elsewhere, until it has all or hangs up.
///
/// # Errors
/// Where the question is none, or the channel breaks.
pub(crate) async fn serve(context: &Arc<Context>, mut channel: Channel) -> Result<(), Error> {
    let question = timeout(QUESTION_TIMEOUT, channel.receive_within(QUESTION_BYTES_MAX)).await??;
    let question = serde_json::from_slice(&question.ok_or("no question")?)?;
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
        // The caller sends nothing: what comes is his end.
        _ = receiver.receive() => Ok(()),
    }
}
