//! Queries for the logs, events and metrics that each node stores.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};

/// A query to one node. Variants may only be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NodeQuery {
    /// Container logs. Each response part is the JSON of a log search result.
    Logs(::monitoring_logs::LogQuery),
    /// Node and pod metrics. Each response part is a `monitoring_tsdb::Block`.
    #[serde(rename = "figures")]
    Metrics(monitoring_tsdb::SampleQuery),
    /// Retained Events. Each response part is the JSON of a log search result.
    Events(::monitoring_logs::LogQuery),
    /// Counts of container log lines. Each response part is a [`::monitoring_logs::count::Counts`].
    Counts(::monitoring_logs::count::CountQuery),
    /// Audit events. Each response part is the JSON of a log search result.
    Audit(::monitoring_logs::LogQuery),
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node name.
    pub name: String,
    /// How long the node has been unreachable, or `None` if it is reachable.
    pub unreachable_for: Option<Duration>,
}

/// An error from querying a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NodeQueryError {
    /// The node did not respond.
    #[error("{0}")]
    Unreachable(String),
    /// The query is invalid, so every node would reject it.
    #[error("{0}")]
    Invalid(String),
    /// The node failed to run the query.
    #[error("{0}")]
    Failed(String),
}

/// The API server's access to the monitoring history of the nodes.
#[async_trait]
pub trait MonitoringBackend: Send + Sync + 'static {
    /// Returns all members.
    fn nodes(&self) -> Vec<Node>;

    /// Returns the verdicts of a namespace's workloads, as JSON. An empty name means all namespaces.
    fn applications(&self, namespace: &str) -> Vec<u8>;

    /// Returns the cluster's problems, as JSON.
    fn problems(&self) -> Vec<u8>;

    /// Returns the recent failures that this node has seen, as JSON.
    fn timeline(&self) -> Vec<u8>;

    /// Returns the members and the paths between them, as JSON.
    async fn network_map(&self) -> Bytes;

    /// Queries a node and returns the parts of its response. An error ends the stream.
    async fn query(
        &self,
        node: &str,
        node_query: &NodeQuery,
    ) -> Result<BoxStream<'static, Result<Bytes, NodeQueryError>>, NodeQueryError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_sample_round_trips() {
        const SAMPLE: &str = r#"{"logs":{"namespaces":["d"],"selector":"app=web","matchers":[{"label":"pod","operator":"=~","value":"a.*"}],"filters":[{"operator":"!=","pattern":"x"}],"since":"2026-01-02T03:04:05Z","until":null,"limit":5,"newest":true,"follow":false,"onlySources":false}}"#;
        let query: NodeQuery = serde_json::from_str(SAMPLE).expect("a valid query");
        assert_eq!(serde_json::to_string(&query).expect("JSON"), SAMPLE);
        let events = NodeQuery::Events(::monitoring_logs::LogQuery::default());
        assert!(serde_json::to_string(&events).expect("JSON").starts_with(r#"{"events":{"namespaces":null"#));
        let refused = serde_json::to_string(&NodeQueryError::Invalid("why".into())).expect("JSON");
        assert_eq!(refused, r#"{"Invalid":"why"}"#);
    }
}
