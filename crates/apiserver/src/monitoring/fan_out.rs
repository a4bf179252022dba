//! Sends a query to all nodes. A node that does not respond is named in a warning, and delays the result by at most
//! [`NODE_TIMEOUT`].

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::node_client::monitoring::{MonitoringBackend, Node, NodeQuery, NodeQueryError};
use crate::state::query_limits::{Reservation, Tenant};
use crate::status::ApiError;

/// Timeout for one node's response. A node ends its search slightly earlier and returns partial results.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// A node that has been unreachable for longer than this is not queried.
const MAX_UNREACHABLE: Duration = Duration::from_secs(5);

/// Number of nodes to query concurrently. Their responses are in memory at the same time.
const CONCURRENT_NODES: usize = 16;

/// Turns the parts of a node's response into a `T`.
pub(super) struct Decoder<T> {
    /// Decodes one part.
    pub(super) read: fn(&[u8]) -> Result<T, NodeQueryError>,
    /// Merges a part into the previous ones.
    pub(super) extend: fn(&mut T, T),
}

/// Returns a warning if the node has been unreachable for too long to query it.
pub(super) fn unreachable_warning(node: &Node) -> Option<String> {
    let duration = node.unreachable_for.filter(|duration| *duration > MAX_UNREACHABLE)?;
    Some(missing(&node.name, &format!("it has been unreachable for {} s", duration.as_secs())))
}

/// Returns the warning for a node whose data is missing from the result.
pub(super) fn missing(node: &str, why: &str) -> String {
    format!("data from node {node:?} is missing: {why}")
}

/// Queries every node. Passes each complete response to `take`, with the reservation that covers its memory. Returns a
/// warning for each node whose data is missing.
///
/// # Errors
/// 400 if the query is invalid, and 422 or 429 if the responses do not fit in the tenant's memory.
pub(super) async fn all<T: Default>(
    records: &dyn MonitoringBackend,
    tenant: &Arc<Tenant>,
    node_query: &NodeQuery,
    decoder: &Decoder<T>,
    mut take: impl FnMut(T, Reservation) -> Result<(), ApiError>,
) -> Result<Vec<String>, ApiError> {
    let _search = match node_query {
        NodeQuery::Metrics(_) => None,
        _ => Some(tenant.search().await?),
    };

    let (reachable, unreachable): (Vec<_>, Vec<_>) =
        records.nodes().into_iter().partition(|node| unreachable_warning(node).is_none());
    let mut warnings: Vec<String> = unreachable.iter().filter_map(self::unreachable_warning).collect();

    let queries = reachable.into_iter().map(|node| async move {
        let response = timeout(NODE_TIMEOUT, query_node(records, tenant, &node.name, node_query, decoder)).await;
        let late = || NodeQueryError::Unreachable(format!("it did not respond within {NODE_TIMEOUT:?}"));
        (node.name, response.unwrap_or_else(|_| Err(Failure::Node(late()))))
    });

    let mut responses = stream::iter(queries).buffer_unordered(CONCURRENT_NODES);
    while let Some((node, response)) = responses.next().await {
        match response {
            Ok((response, reservation)) => take(response, reservation)?,
            Err(Failure::Memory(error)) => return Err(error),
            Err(Failure::Node(NodeQueryError::Invalid(why))) => return Err(ApiError::bad_request(why)),
            Err(Failure::Node(error)) => warnings.push(missing(&node, &error.to_string())),
        }
    }

    // Responses arrive in any order.
    warnings.sort();
    Ok(warnings)
}

/// The responses of all nodes, not yet decoded.
#[derive(Default)]
pub(super) struct Encoded {
    /// For each node, the parts of its response.
    pub(super) nodes: Vec<(Vec<Vec<u8>>, Reservation)>,
    /// One for each node whose data is missing.
    pub(super) warnings: Vec<String>,
}

/// Queries every node and leaves decoding to the caller, which does it off the serving threads.
///
/// # Errors
/// As [`all`].
pub(super) async fn encoded(
    records: &dyn MonitoringBackend,
    tenant: &Arc<Tenant>,
    node_query: &NodeQuery,
) -> Result<Encoded, ApiError> {
    let mut nodes = Vec::new();
    let decoder: Decoder<Vec<Vec<u8>>> = Decoder { read: |part| Ok(vec![part.to_vec()]), extend: Extend::extend };
    let take = |parts, reservation| {
        nodes.push((parts, reservation));
        Ok(())
    };
    let warnings = all(records, tenant, node_query, &decoder, take).await?;
    Ok(Encoded { nodes, warnings })
}

enum Failure {
    Node(NodeQueryError),
    Memory(ApiError),
}

/// Queries one node, and merges the parts of its response. Their size is charged to the tenant.
async fn query_node<T: Default>(
    records: &dyn MonitoringBackend,
    tenant: &Arc<Tenant>,
    node: &str,
    node_query: &NodeQuery,
    decoder: &Decoder<T>,
) -> Result<(T, Reservation), Failure> {
    let mut whole = T::default();
    let mut reservation = tenant.reserve(0).map_err(Failure::Memory)?;
    let mut parts = records.query(node, node_query).await.map_err(Failure::Node)?;
    while let Some(part) = parts.next().await {
        let part = part.map_err(Failure::Node)?;
        reservation.grow(part.len()).map_err(Failure::Memory)?;
        (decoder.extend)(&mut whole, (decoder.read)(&part).map_err(Failure::Node)?);
    }
    Ok((whole, reservation))
}

/// Decodes a JSON response part.
pub(super) fn read<T: DeserializeOwned>(part: &[u8]) -> Result<T, NodeQueryError> {
    serde_json::from_slice(part).map_err(|error| NodeQueryError::Failed(format!("its response is invalid: {error}")))
}
