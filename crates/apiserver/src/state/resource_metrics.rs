//! The CPU and memory usage that the nodes reported last.

use std::collections::HashMap;
use std::sync::Arc;

use api_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The most recently fetched usage.
#[derive(Debug, Default)]
pub(crate) struct UsageCache(pub(crate) Mutex<Option<(Instant, Arc<ClusterUsage>)>>);

/// Resource usage by node name.
#[derive(Debug, Default)]
pub(crate) struct ClusterUsage(pub(crate) HashMap<String, NodeUsage>);

#[derive(Debug)]
pub(crate) struct NodeUsage {
    pub(crate) node: Value,
    /// By namespace and name.
    pub(crate) pods: HashMap<String, Value>,
}
