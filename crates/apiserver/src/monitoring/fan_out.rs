//! Sends a query to all nodes. A node that does not respond is named in a warning, and delays the result by at most
//! [`NODE_TIMEOUT`].

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::{
    node_client::monitoring::{Node, Question, Records, RecordsError},
    state::query_limits::{Reservation, Tenant},
    status::ApiError,
};

/// Timeout for one node's response. A node ends its search slightly earlier and returns partial results.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

/// A node that has been unreachable for longer than this is not queried.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Number of nodes to query concurrently. Their responses are in memory at the same time.
const ASKED_AT_ONCE: usize = 16;

/// Functions that decode one part of a response and merge it into the previous parts.
pub(super) type Way<T> = (fn(&[u8]) -> Result<T, RecordsError>, fn(&mut T, T));

/// Returns a warning if the node has been unreachable for too long to query it.
pub(super) fn silent(node: &Node) -> Option<String> {
    let silence = node.silence.filter(|silence| *silence > SILENCE_MAX)?;
    Some(missing(&node.name, &format!("it has been unreachable for {} s", silence.as_secs())))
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
    (records, tenant): (&dyn Records, &Arc<Tenant>),
    question: &Question,
    (read, extend): Way<T>,
    mut take: impl FnMut(T, Reservation) -> Result<(), ApiError>,
) -> Result<Vec<String>, ApiError> {
    let _search = match question {
        Question::Figures(_) => None,
        _ => Some(tenant.search().await?),
    };
    let (asked, silent): (Vec<_>, Vec<_>) = records.nodes().into_iter().partition(|node| silent(node).is_none());
    let mut told: Vec<String> = silent.iter().filter_map(self::silent).collect();
    let asking = asked.into_iter().map(|node| async move {
        let answer = timeout(PATIENCE, one((records, tenant), &node.name, question, (read, extend))).await;
        let late = || RecordsError::Unreachable(format!("it did not respond within {PATIENCE:?}"));
        (node.name, answer.unwrap_or_else(|_| Err(Failure::Node(late()))))
    });
    let mut answers = stream::iter(asking).buffer_unordered(ASKED_AT_ONCE);
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Ok((answer, reservation)) => take(answer, reservation)?,
            Err(Failure::Memory(error)) => return Err(error),
            Err(Failure::Node(RecordsError::Invalid(why))) => return Err(ApiError::bad_request(why)),
            Err(Failure::Node(error)) => told.push(missing(&node, &error.to_string())),
        }
    }
    told.sort();
    Ok(told)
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
pub(super) async fn encoded(from: (&dyn Records, &Arc<Tenant>), question: &Question) -> Result<Encoded, ApiError> {
    let mut nodes = Vec::new();
    let way: Way<Vec<Vec<u8>>> = (|part| Ok(vec![part.to_vec()]), |parts, more| parts.extend(more));
    let take = |parts, reservation| {
        nodes.push((parts, reservation));
        Ok(())
    };
    let warnings = all(from, question, way, take).await?;
    Ok(Encoded { nodes, warnings })
}

enum Failure {
    Node(RecordsError),
    Memory(ApiError),
}

async fn one<T: Default>(
    (records, tenant): (&dyn Records, &Arc<Tenant>),
    node: &str,
    question: &Question,
    (read, extend): Way<T>,
) -> Result<(T, Reservation), Failure> {
    let (mut whole, mut reservation) = (T::default(), tenant.reserve(0).map_err(Failure::Memory)?);
    let mut parts = records.ask(node, question).await.map_err(Failure::Node)?;
    while let Some(part) = parts.next().await {
        let part = part.map_err(Failure::Node)?;
        reservation.grow(part.len()).map_err(Failure::Memory)?;
        extend(&mut whole, read(&part).map_err(Failure::Node)?);
    }
    Ok((whole, reservation))
}

/// Decodes a JSON response part.
pub(super) fn read<T: DeserializeOwned>(part: &[u8]) -> Result<T, RecordsError> {
    serde_json::from_slice(part).map_err(|error| RecordsError::Failed(format!("its response is invalid: {error}")))
}
