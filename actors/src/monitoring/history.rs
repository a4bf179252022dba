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
pub(crate) use metrics::{MetricsRecorder, record_metrics};
use net_cluster::calls::RECORDS;
use net_cluster::{Channel, Dial, Endpoint, NodeId, Protocol};
use supervisor::Error;
use tokio::time::timeout;

use super::network_map::{self, MapCache};
use crate::handles::pod_streams::LocalStreams;
use crate::handles::problems::Problems;
use crate::handles::{LocalNode, Members, MetricHistory, Store};

/// Maximum query size in bytes, including filters and namespaces.
const MAX_QUERY_BYTES: usize = 1 << 20;

/// Timeout for receiving the query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// One chunk of a streamed response.
type Part = Result<Bytes, NodeQueryError>;

/// The handle for querying the history that this node stores.
#[derive(Clone)]
pub(crate) struct LocalHistory {
    pub(crate) node: LocalNode,
    pub(crate) members: Members,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) metric_history: MetricHistory,
}

/// The handles of [`HistoryClient`].
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) local_history: LocalHistory,
    pub(crate) store: Store,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) problems: Arc<Problems>,
}

/// Queries the monitoring history of any node.
pub(crate) struct HistoryClient {
    handles: Handles,
    network_map: MapCache,
}

impl HistoryClient {
    /// Creates a client.
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles, network_map: MapCache::default() }
    }

    async fn query_remote(&self, id: NodeId, query: &NodeQuery) -> Result<BoxStream<'static, Part>, NodeQueryError> {
        let unreachable = |error: &dyn std::fmt::Display| NodeQueryError::Unreachable(error.to_string());
        let opened = self.handles.endpoint.open(id, Protocol::Rpc, RECORDS).await;
        let mut channel = opened.map_err(|error| unreachable(&error))?;

        let query = serde_json::to_vec(query).map_err(|error| unreachable(&error))?;
        channel.send(&query).await.map_err(|error| unreachable(&error))?;

        // Keep both directions open: the node stops when our side closes.
        let parts = stream::try_unfold(channel, |mut channel| async move {
            let part = receive_part(&mut channel).await?;
            Ok(part.map(|part| (part, channel)))
        });
        Ok(parts.boxed())
    }
}

/// Returns the next chunk of a response, or `None` at its end.
async fn receive_part(channel: &mut Channel) -> Result<Option<Bytes>, NodeQueryError> {
    let frame = match channel.receive().await {
        Ok(Some(frame)) => frame,
        // An older release closes the stream without sending a frame.
        Ok(None) => return Err(NodeQueryError::Unreachable("the node closed the stream".into())),
        Err(error) => return Err(NodeQueryError::Unreachable(error.to_string())),
    };

    match frame.first() {
        Some(&DATA) => Ok(Some(frame.slice(1..))),
        Some(&END) => Ok(None),
        _ => {
            let error = serde_json::from_slice(frame.get(1..).unwrap_or_default());
            Err(error.unwrap_or_else(|_| NodeQueryError::Failed("the node rejected the query".into())))
        }
    }
}

#[async_trait]
impl MonitoringBackend for HistoryClient {
    fn nodes(&self) -> Vec<Node> {
        let members = &self.handles.members;
        let node = |peer: &Arc<net_cluster::Peer>| {
            let is_local = peer.id == members.local_id;
            let unreachable_for = if is_local { None } else { members.liveness.unreachable_for(peer.id) };
            Node { name: peer.name.clone(), unreachable_for }
        };

        members.peers.load().iter().map(node).collect()
    }

    fn applications(&self, namespace: &str) -> Vec<u8> {
        let evaluation = self.handles.problems.verdicts.lock().clone();
        let verdicts = evaluation.verdicts.iter();
        let in_scope: Vec<_> =
            verdicts.filter(|verdict| namespace.is_empty() || verdict.id.namespace == namespace).collect();
        serde_json::json!({ "applications": in_scope }).to_string().into_bytes()
    }

    fn problems(&self) -> Vec<u8> {
        let listed = self.handles.problems.listed.borrow().clone();
        serde_json::json!({ "problems": *listed }).to_string().into_bytes()
    }

    fn timeline(&self) -> Vec<u8> {
        self.handles.problems.timeline.to_json()
    }

    async fn network_map(&self) -> Bytes {
        let Handles { local_history, store, members, endpoint, .. } = self.handles.clone();
        let handles = network_map::Handles { node: local_history.node, members, endpoint };
        self.network_map.get(&handles, &store).await
    }

    async fn query(&self, node: &str, query: &NodeQuery) -> Result<BoxStream<'static, Part>, NodeQueryError> {
        let local_history = &self.handles.local_history;
        if node == local_history.node.name {
            return Ok(query_local(local_history, query.clone()));
        }

        let id = self.handles.members.peers.load().iter().find(|peer| peer.name == node).map(|peer| peer.id);
        let id = id.ok_or_else(|| NodeQueryError::Unreachable("it is not a member of this cluster".into()))?;
        self.query_remote(id, query).await
    }
}

/// Frame types, sent as the first byte of each frame.
const DATA: u8 = 0;
const ERROR: u8 = 1;
const END: u8 = 2;

fn query_local(history: &LocalHistory, query: NodeQuery) -> BoxStream<'static, Part> {
    match query {
        NodeQuery::Logs(query) => logs::query_local(&history.node, &history.streams, query),
        NodeQuery::Metrics(query) => metrics::query_local(&history.metric_history, query),
        NodeQuery::Events(query) => events::query_local(&history.node, &history.members, query),
        NodeQuery::Counts(count) => logs::counts(&history.node, count),
        NodeQuery::Audit(query) => logs::audit(&history.node, query),
    }
}

/// Streams the response to another node's API server until it is complete or the client disconnects.
///
/// # Errors
/// Fails if the query is malformed or the channel fails.
pub(crate) async fn serve(history: &LocalHistory, mut channel: Channel) -> Result<(), Error> {
    let query = timeout(QUERY_TIMEOUT, channel.receive_within(MAX_QUERY_BYTES)).await??;
    let query = serde_json::from_slice(&query.ok_or("no query received")?)?;

    let mut parts = query_local(history, query);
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
