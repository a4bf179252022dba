//! Queries of the monitoring history that each node stores locally. An API server reads its own node's files directly
//! and queries other nodes with [`RECORDS`]. [`HistoryClient`] is the client, and [`serve`] handles other nodes'
//! queries.

mod events;
mod host;
mod logs;
mod metrics;
mod objects;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use apiserver::monitoring::{MonitoringBackend, Node, NodeQuery, NodeQueryError};
use async_trait::async_trait;
use bytes::Bytes;
pub(crate) use events::record_events;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
pub(crate) use metrics::record_metrics;
use net_cluster::calls::RECORDS;
use net_cluster::{Channel, Dial, NodeId, Protocol};
use supervisor::Error;
use tokio::time::timeout;

use super::network_map::MapCache;
use crate::context::Context;

/// Maximum query size in bytes, including filters and namespaces.
const MAX_QUERY_BYTES: usize = 1 << 20;

/// Timeout for receiving the query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// One chunk of a streamed response.
type Part = Result<Bytes, NodeQueryError>;

/// Queries the monitoring history of any node.
pub(crate) struct HistoryClient {
    context: Arc<Context>,
    network_map: MapCache,
}

impl HistoryClient {
    /// Creates a client.
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, network_map: MapCache::default() }
    }

    async fn query_remote(&self, id: NodeId, query: &NodeQuery) -> Result<BoxStream<'static, Part>, NodeQueryError> {
        let unreachable = |error: &dyn std::fmt::Display| NodeQueryError::Unreachable(error.to_string());
        let opened = self.context.endpoint.open(id, Protocol::Rpc, RECORDS).await;
        let mut channel = opened.map_err(|error| unreachable(&error))?;
        let query = serde_json::to_vec(query).map_err(|error| unreachable(&error))?;
        channel.send(&query).await.map_err(|error| unreachable(&error))?;
        // Keep both directions open: the node stops when our side closes.
        let parts = stream::unfold(Some(channel), |channel| async move {
            let mut channel = channel?;
            match channel.receive().await {
                // The first byte is the frame type. An older release closes the stream without sending one.
                Ok(Some(frame)) if frame.first() == Some(&DATA) => Some((Ok(frame.slice(1..)), Some(channel))),
                Ok(Some(frame)) if frame.first() == Some(&END) => None,
                Ok(Some(frame)) => {
                    let refused = serde_json::from_slice(frame.get(1..).unwrap_or_default());
                    Some((
                        Err(refused.unwrap_or_else(|_| NodeQueryError::Failed("the node rejected the query".into()))),
                        None,
                    ))
                }
                Ok(None) => Some((Err(NodeQueryError::Unreachable("the node closed the stream".into())), None)),
                Err(error) => Some((Err(NodeQueryError::Unreachable(error.to_string())), None)),
            }
        });
        Ok(parts.boxed())
    }
}

#[async_trait]
impl MonitoringBackend for HistoryClient {
    fn nodes(&self) -> Vec<Node> {
        let peers = self.context.peers.load();
        let node = |peer: &Arc<net_cluster::Peer>| {
            let unreachable_for = || self.context.liveness.unreachable_for(peer.id);
            Node {
                name: peer.name.clone(),
                unreachable_for: (peer.id != self.context.id()).then(unreachable_for).flatten(),
            }
        };
        peers.iter().map(node).collect()
    }

    fn problems(&self) -> Vec<u8> {
        let listed = self.context.problems.listed.borrow().clone();
        serde_json::json!({ "problems": *listed }).to_string().into_bytes()
    }

    async fn network_map(&self) -> Bytes {
        self.network_map.get(&self.context).await
    }

    async fn query(&self, node: &str, query: &NodeQuery) -> Result<BoxStream<'static, Part>, NodeQueryError> {
        if node == self.context.name {
            return Ok(query_local(&self.context, query.clone()));
        }
        let id = self.context.peers.load().iter().find(|peer| peer.name == node).map(|peer| peer.id);
        let id = id.ok_or_else(|| NodeQueryError::Unreachable("it is not a member of this cluster".into()))?;
        self.query_remote(id, query).await
    }
}

/// Frame types, sent as the first byte of each frame.
const DATA: u8 = 0;
const ERROR: u8 = 1;
const END: u8 = 2;

fn query_local(context: &Arc<Context>, query: NodeQuery) -> BoxStream<'static, Part> {
    match query {
        NodeQuery::Logs(query) => logs::query_local(context, query),
        NodeQuery::Metrics(query) => metrics::query_local(context, query),
        NodeQuery::Events(query) => events::query_local(context, query),
        NodeQuery::Counts(count) => logs::counts(context, count),
        NodeQuery::Audit(query) => logs::audit(context, query),
    }
}

/// Streams the response to another node's API server until it is complete or the client disconnects.
///
/// # Errors
/// Fails if the query is malformed or the channel fails.
pub(crate) async fn serve(context: &Arc<Context>, mut channel: Channel) -> Result<(), Error> {
    let query = timeout(QUERY_TIMEOUT, channel.receive_within(MAX_QUERY_BYTES)).await??;
    let query = serde_json::from_slice(&query.ok_or("no query received")?)?;
    let mut parts = query_local(context, query);
    let (mut receiver, mut sender) = channel.split();
    let sending = async {
        while let Some(part) = parts.next().await {
            match part {
                Ok(part) => sender.send(&[&[DATA], &part[..]].concat()).await?,
                Err(error) => {
                    sender.send(&[&[ERROR], &serde_json::to_vec(&error)?[..]].concat()).await?;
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
