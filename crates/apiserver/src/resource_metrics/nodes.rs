//! Fetches the resource usage of all nodes and their pods, and caches it for a few seconds for all clients.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::node::NODE;
use api::kinds::read::{items, text};
use api::{condition, meta};
use api_json::Value;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, header};
use http_body_util::Full;
use store::{Freshness, Record};
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::egress::exchange;
use crate::node_client::kubelet::{Kubelets, PodTarget};
use crate::object;
use crate::state::ServerState;
use crate::state::resource_metrics::{ClusterUsage, NodeUsage, UsageCache};
use crate::status::ApiError;

/// How long the usage is cached.
const CACHE_TTL: Duration = Duration::from_secs(10);

/// Timeout for a node, after which it is omitted. On its first request a node takes two samples a second apart.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of nodes to query concurrently.
const CONCURRENT_NODES: usize = 64;

/// The kubelet API path.
const PATH: &str = "/stats/usage";

impl UsageCache {
    /// Returns the cached usage, fetching it if it is stale. Concurrent callers share one fetch.
    pub(super) async fn get(&self, shared: &ServerState) -> Result<Arc<ClusterUsage>, ApiError> {
        // The lock is held during the fetch, which is how concurrent callers share it.
        let mut cached = self.0.lock().await;
        if let Some((at, usage)) = cached.as_ref().filter(|(at, _)| at.elapsed() < CACHE_TTL) {
            debug!(age = ?at.elapsed(), "using cached node usage");
            return Ok(usage.clone());
        }

        let usage = Arc::new(fetch_all(shared).await?);
        *cached = Some((Instant::now(), usage.clone()));
        Ok(usage)
    }
}

/// Fetches the usage of all reachable nodes. A node that fails or times out is left out.
async fn fetch_all(shared: &ServerState) -> Result<ClusterUsage, ApiError> {
    let kubelets = shared.streams.kubelets()?;
    let view = shared.storage.read(Freshness::Any).await?;
    let prefix = object::prefix(&NODE, "");
    let nodes = view.range(&prefix, None).map(|record| object::decode(record));

    // Do not wait for nodes that are known to be unreachable.
    let is_reachable =
        |node: &Value| condition::of(node, "Ready").is_none_or(|ready| text(ready, "/status") != "Unknown");
    let names: Vec<String> = nodes.filter(is_reachable).map(|node| meta::name(&node).to_owned()).collect();

    let usage = stream::iter(names).map(|node| async {
        let usage =
            timeout(NODE_TIMEOUT, fetch_node(&*kubelets, &node)).await.unwrap_or_else(|_| Err("timed out".into()));
        usage.inspect_err(|why| debug!(%node, %why, "cannot fetch node usage")).ok().map(|usage| (node, usage))
    });
    Ok(ClusterUsage(usage.buffer_unordered(CONCURRENT_NODES).filter_map(std::future::ready).collect().await))
}

async fn fetch_node(kubelets: &dyn Kubelets, node: &str) -> Result<NodeUsage, String> {
    let target = PodTarget { node: node.to_owned(), ..PodTarget::default() };
    // Port 0 stands for the kubelet API.
    let connection = kubelets.connect(&target, 0).await.map_err(|error| error.to_string())?;

    let request = Request::get(PATH).header(header::HOST, node).body(Full::new(Bytes::new()));
    let usage = exchange(connection, request.map_err(|error| error.to_string())?).await;
    let usage = usage.map_err(|error| error.to_string())?;
    let mut usage: Value = serde_json::from_slice(&usage).map_err(|error| error.to_string())?;

    let named = |pod: &Value| (format!("{}/{}", meta::namespace(pod), meta::name(pod)), pod.clone());
    Ok(NodeUsage { pods: items(&usage, "/pods").iter().map(named).collect(), node: usage["node"].take() })
}

impl ClusterUsage {
    /// Returns the usage of a Node.
    pub(super) fn node(&self, record: &Record) -> Option<Value> {
        Some(self.0.get(object::name_of(&record.key))?.node.clone()).filter(Value::is_object)
    }

    /// Returns the usage of a Pod from the node that it is bound to. Another node may still report an older pod with
    /// the same name.
    pub(super) fn pod(&self, record: &Record) -> Option<Value> {
        let at = api::key::parse(&record.key)?;
        let (_, node) = record.fields.iter().find(|(name, _)| **name == *"spec.nodeName")?;
        self.0.get(&**node)?.pods.get(&format!("{}/{}", at.namespace, at.name)).cloned()
    }
}
