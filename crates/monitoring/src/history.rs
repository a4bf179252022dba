//! Queries of the monitoring history that each node stores locally. An API server reads its own node's files directly
//! and queries other nodes with `RECORDS`. [`HistoryClient`] is the client, and [`register`] serves other nodes'
//! queries.

mod events;
mod host;
mod logs;
mod metrics;
mod objects;
mod wire;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use apiserver::monitoring::{MonitoringBackend, Node, NodeQuery, NodeQueryError};
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use net_cluster::rpc::{CallError, Handlers, Many, Sender};
use net_cluster::{Endpoint, NodeId};
use node_base::handles::pod_streams::LocalStreams;
use node_base::handles::problems::Problems;
use node_base::handles::problems::groups;
use node_base::handles::{LocalNode, Members, MetricHistory, Store};
use tokio::time::timeout;

use self::wire::{Frame, RECORDS};
use super::network_map::{self, MapCache};
pub use events::record_events;
pub use metrics::MetricsRecorder;
pub use metrics::record_metrics;

/// Timeout for receiving the query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// One chunk of a streamed response.
type Part = Result<Bytes, NodeQueryError>;

/// The handle for querying the history that this node stores.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct LocalHistory {
    pub node: LocalNode,
    pub members: Members,
    pub streams: Arc<LocalStreams>,
    pub metric_history: MetricHistory,
}

/// The handles of [`HistoryClient`].
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub local_history: LocalHistory,
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
    pub problems: Arc<Problems>,
}

/// Queries the monitoring history of any node.
pub struct HistoryClient {
    handles: Handles,
    network_map: MapCache,
}

impl HistoryClient {
    /// Creates a client.
    pub fn new(handles: Handles) -> Self {
        Self { handles, network_map: MapCache::default() }
    }

    async fn query_remote(&self, id: NodeId, query: &NodeQuery) -> Result<BoxStream<'static, Part>, NodeQueryError> {
        let (sender, frames) = RECORDS.open(&self.handles.endpoint, id).await.map_err(unreachable)?;
        // The other node stops the query when `hold` is dropped, so the stream owns it.
        let hold = sender.send(query).await.map_err(unreachable)?;

        let parts = stream::try_unfold((hold, frames), |(hold, mut frames)| async move {
            match frames.receive().await.map_err(unreachable)? {
                Some(Frame::Data(part)) => Ok(Some((part, (hold, frames)))),
                Some(Frame::Error(error)) => Err(error),
                Some(Frame::End) => Ok(None),
                None => Err(unreachable(CallError::Closed)),
            }
        });
        Ok(parts.boxed())
    }
}

fn unreachable(error: impl ToString) -> NodeQueryError {
    NodeQueryError::Unreachable(error.to_string())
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
        let verdicts = self.handles.problems.verdicts.lock().clone();
        let verdicts = verdicts.iter();
        let in_scope: Vec<_> =
            verdicts.filter(|verdict| namespace.is_empty() || verdict.id.namespace == namespace).collect();
        serde_json::json!({ "applications": in_scope }).to_string().into_bytes()
    }

    fn problems(&self) -> Vec<u8> {
        let listed = self.handles.problems.listed.borrow().clone();
        let verdicts = self.handles.problems.verdicts.lock().clone();

        let groups = groups::by_cause(&listed, &verdicts);
        serde_json::json!({ "problems": *listed, "problemGroups": groups }).to_string().into_bytes()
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

fn query_local(history: &LocalHistory, query: NodeQuery) -> BoxStream<'static, Part> {
    match query {
        NodeQuery::Logs(query) => logs::query_local(&history.node, &history.streams, query),
        NodeQuery::Metrics(query) => metrics::query_local(&history.metric_history, query),
        NodeQuery::Events(query) => events::query_local(&history.node, &history.members, query),
        NodeQuery::Counts(count) => logs::counts(&history.node, count),
        NodeQuery::Audit(query) => logs::audit(&history.node, query),
    }
}

/// Serves other members' queries of this node's history.
pub fn register(history: LocalHistory, handlers: &Handlers) {
    handlers.stream(RECORDS, history, |history, _, sender, receiver| async move {
        let (query, mut hold) = timeout(QUERY_TIMEOUT, receiver.receive()).await??;

        tokio::select! {
            sent = send_parts(sender, query_local(&history, query)) => Ok(sent?),
            () = hold.closed() => Ok(()),
        }
    });
}

async fn send_parts(mut sender: Sender<Many<Frame>>, mut parts: BoxStream<'static, Part>) -> Result<(), CallError> {
    let last = loop {
        match parts.next().await {
            Some(Ok(part)) => sender.send(&Frame::Data(part)).await?,
            Some(Err(error)) => break Frame::Error(error),
            None => break Frame::End,
        }
    };

    sender.send(&last).await?;
    sender.finish().await
}
