//! Asks all nodes what they and their pods use, at most every few seconds however many want to know. Main type: [`Asked`].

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

/// How long answers are good for.
const GOOD_FOR: Duration = Duration::from_secs(10);

/// How long a node may take: it looks twice, a second apart, where nobody asked it before. Who takes longer is left out.
const PATIENCE: Duration = Duration::from_secs(3);

/// Nodes that are asked at once.
const AT_ONCE: usize = 64;

/// Where a node tells it.
const PATH: &str = "/stats/usage";

impl Asked {
    /// What nodes told lately; asks them where that is too long ago. Whoever comes meanwhile waits for the same answers.
    pub(super) async fn of_nodes(&self, shared: &ServerState) -> Result<Arc<Told>, ApiError> {
        let mut known = self.0.lock().await;
        if let Some((at, told)) = known.as_ref().filter(|(at, _)| at.elapsed() < GOOD_FOR) {
            debug!(age = ?at.elapsed(), "what nodes use is known");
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
    // Of a node that is known to be silent nobody waits for an answer.
    let heard = |node: &Value| condition::of(node, "Ready").is_none_or(|ready| text(ready, "/status") != "Unknown");
    let names: Vec<String> = nodes.filter(heard).map(|node| meta::name(&node).to_owned()).collect();
    let told = stream::iter(names).map(|node| async {
        let told =
            timeout(PATIENCE, of_node(&*kubelets, &node)).await.unwrap_or_else(|_| Err("no answer in time".into()));
        told.inspect_err(|why| debug!(%node, %why, "what a node uses is not known")).ok().map(|told| (node, told))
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
    /// Of a Node.
    pub(super) fn node(&self, record: &Record) -> Option<Value> {
        Some(self.0.get(object::name_of(&record.key))?.itself.clone()).filter(Value::is_object)
    }

    /// Of a Pod, by the node that it is bound to: another may still know one of that name.
    pub(super) fn pod(&self, record: &Record) -> Option<Value> {
        let at = api::key::parse(&record.key)?;
        let (_, node) = record.fields.iter().find(|(name, _)| **name == *"spec.nodeName")?;
        self.0.get(&**node)?.pods.get(&format!("{}/{}", at.namespace, at.name)).cloned()
    }
}
