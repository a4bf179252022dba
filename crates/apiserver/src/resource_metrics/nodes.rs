//! Fetches the resource usage of all nodes and their pods, and caches it for a few seconds for all clients.

use std::{sync::Arc, time::Duration};

use api::{
    condition,
    kinds::{
        node::NODE,
        read::{items, text},
    },
    meta,
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, header};
use http_body_util::Full;
use serde_json::Value;
use store::{Freshness, Record};
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::{
    egress::exchange,
    node_client::kubelet::{Kubelets, Place},
    object,
    state::{
        ServerState,
        resource_metrics::{Asked, OfNode, Told},
    },
    status::ApiError,
};

/// How long the usage is cached.
const GOOD_FOR: Duration = Duration::from_secs(10);

/// Timeout for a node, after which it is omitted. On its first request a node takes two samples a second apart.
const PATIENCE: Duration = Duration::from_secs(3);

/// Number of nodes to query concurrently.
const AT_ONCE: usize = 64;

/// The kubelet API path.
const PATH: &str = "/stats/usage";

impl Asked {
    /// Returns the cached usage, fetching it if it is stale. Concurrent callers share one fetch.
    pub(super) async fn of_nodes(&self, shared: &ServerState) -> Result<Arc<Told>, ApiError> {
        let mut known = self.0.lock().await;
        if let Some((at, told)) = known.as_ref().filter(|(at, _)| at.elapsed() < GOOD_FOR) {
            debug!(age = ?at.elapsed(), "using cached node usage");
            return Ok(told.clone());
        }
        let told = Arc::new(ask(shared).await?);
        *known = Some((Instant::now(), told.clone()));
        Ok(told)
    }
}

async fn ask(shared: &ServerState) -> Result<Told, ApiError> {
    let kubelets = shared.streams.kubelets()?;
    let view = shared.storage.read(Freshness::Any).await?;
    let prefix = object::prefix(&NODE, "");
    let nodes = view.range(&prefix, None).map(|record| object::decode(record));
    // Do not wait for nodes that are known to be unreachable.
    let heard = |node: &Value| condition::of(node, "Ready").is_none_or(|ready| text(ready, "/status") != "Unknown");
    let names: Vec<String> = nodes.filter(heard).map(|node| meta::name(&node).to_owned()).collect();
    let told = stream::iter(names).map(|node| async {
        let told =
            timeout(PATIENCE, of_node(&*kubelets, &node)).await.unwrap_or_else(|_| Err("timed out".into()));
        told.inspect_err(|why| debug!(%node, %why, "cannot fetch node usage")).ok().map(|told| (node, told))
    });
    Ok(Told(told.buffer_unordered(AT_ONCE).filter_map(std::future::ready).collect().await))
}

async fn of_node(kubelets: &dyn Kubelets, node: &str) -> Result<OfNode, String> {
    let place = Place { node: node.to_owned(), ..Place::default() };
    let connection = kubelets.port_forward(&place, 0).await.map_err(|error| error.to_string())?;
    let request = Request::get(PATH).header(header::HOST, node).body(Full::new(Bytes::new()));
    let told = exchange(connection, request.map_err(|error| error.to_string())?).await?;
    let mut told: Value = serde_json::from_slice(&told).map_err(|error| error.to_string())?;
    let named = |pod: &Value| (format!("{}/{}", meta::namespace(pod), meta::name(pod)), pod.clone());
    Ok(OfNode { pods: items(&told, "/pods").iter().map(named).collect(), itself: told["node"].take() })
}

impl Told {
    /// Returns the usage of a Node.
    pub(super) fn node(&self, record: &Record) -> Option<Value> {
        Some(self.0.get(object::name_of(&record.key))?.itself.clone()).filter(Value::is_object)
    }

    /// Returns the usage of a Pod from the node that it is bound to. Another node may still report an older pod with
    /// the same name.
    pub(super) fn pod(&self, record: &Record) -> Option<Value> {
        let at = api::key::parse(&record.key)?;
        let (_, node) = record.fields.iter().find(|(name, _)| **name == *"spec.nodeName")?;
        self.0.get(&**node)?.pods.get(&format!("{}/{}", at.namespace, at.name)).cloned()
    }
}
