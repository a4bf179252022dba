//! Follows container logs on all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, BoxStream, SelectAll};
use futures::{Stream, StreamExt};
use jiff::{SignedDuration, Timestamp};
use monitoring_logs::{LogQuery, SearchResult};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::monitoring::fan_out;
use crate::node_client::monitoring::{self, MonitoringBackend, NodeQueryError};
use crate::status::ApiError;

/// Interval for connecting to new or recovered nodes.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

/// A node name and a part of its response, or `None` at the end of the response.
type Part = (String, Option<Result<Bytes, NodeQueryError>>);

/// An update for a client that follows logs.
pub(in crate::monitoring) enum LogUpdate {
    /// Lines from one node.
    Lines(SearchResult),
    /// A node's lines are missing from now on.
    Warning(String),
}

/// A merged live stream of the nodes' logs.
pub(in crate::monitoring) struct LogFollower {
    records: Arc<dyn MonitoringBackend>,
    log_query: LogQuery,
    parts: SelectAll<BoxStream<'static, Part>>,
    /// Each node's connection state and the time to resume from.
    nodes: BTreeMap<String, NodeState>,
    /// Warnings to send before any more lines.
    warnings: Vec<String>,
}

struct NodeState {
    since: Timestamp,
    is_open: bool,
    is_reported: bool,
}

impl LogFollower {
    /// Starts following. On return every reachable node has subscribed, so no line after `since` is missed.
    ///
    /// # Errors
    /// 400 if the query is invalid.
    pub(in crate::monitoring) async fn open(
        records: &Arc<dyn MonitoringBackend>,
        log_query: &LogQuery,
        since: Timestamp,
    ) -> Result<Self, ApiError> {
        let log_query = LogQuery { follow: true, since: Some(since), until: None, ..log_query.clone() };
        let parts = SelectAll::new();
        let nodes = BTreeMap::new();
        let mut live = Self { records: records.clone(), log_query, parts, nodes, warnings: Vec::new() };
        live.connect_missing().await?;
        // The caller's search for earlier lines reports the same warnings.
        live.warnings.clear();
        Ok(live)
    }

    /// Connects to the nodes that are not being followed.
    async fn connect_missing(&mut self) -> Result<(), ApiError> {
        let since = self.log_query.since.unwrap_or_default();
        let mut unfollowed = self.records.nodes();
        unfollowed.retain(|node| self.nodes.get(&node.name).is_none_or(|state| !state.is_open));

        let mut to_open = Vec::new();
        for node in unfollowed {
            let state =
                self.nodes.entry(node.name.clone()).or_insert(NodeState { since, is_open: false, is_reported: false });
            match fan_out::unreachable_warning(&node) {
                Some(why) if !std::mem::replace(&mut state.is_reported, true) => self.warnings.push(why),
                Some(_) => {}
                None => to_open.push((node.name, state.since)),
            }
        }

        let opening = to_open.into_iter().map(|(node, since)| {
            let records = self.records.clone();
            let log_query = LogQuery { since: Some(since), ..self.log_query.clone() };
            async move {
                let timed_out = || NodeQueryError::Unreachable("it did not respond in time".to_owned());
                let opened = timeout(fan_out::NODE_TIMEOUT, open(&*records, &node, log_query)).await;
                (node, opened.unwrap_or_else(|_| Err(timed_out())))
            }
        });

        for (node, opened) in join_all(opening).await {
            match opened {
                Ok(parts) => {
                    let name = node.clone();
                    let end = node.clone();
                    let parts = parts.map(move |part| (name.clone(), Some(part)));
                    // A final `None` reports that this node's stream has ended.
                    self.parts.push(parts.chain(stream::iter([(end, None)])).boxed());
                    self.nodes.entry(node).and_modify(|state| {
                        state.is_open = true;
                        state.is_reported = false;
                    });
                }
                Err(NodeQueryError::Invalid(why)) => return Err(ApiError::bad_request(why)),
                Err(error) => self.mark_disconnected(&node, &error.to_string()),
            }
        }

        Ok(())
    }

    /// Marks a node for reconnection, and queues a warning unless this outage has already been reported.
    fn mark_disconnected(&mut self, node: &str, why: &str) {
        let Some(state) = self.nodes.get_mut(node) else { return };
        state.is_open = false;
        if !std::mem::replace(&mut state.is_reported, true) {
            self.warnings.push(fan_out::missing(node, why));
        }
    }

    /// Returns an endless stream of lines and warnings.
    pub(in crate::monitoring) fn updates(self) -> impl Stream<Item = LogUpdate> + Send {
        let mut ticks = interval(RECONNECT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        stream::unfold((self, ticks), |(mut live, mut ticks)| async move {
            loop {
                if !live.warnings.is_empty() {
                    return Some((LogUpdate::Warning(live.warnings.remove(0)), (live, ticks)));
                }
                let found = tokio::select! {
                    Some((node, part)) = live.parts.next() => live.take(&node, part),
                    _ = ticks.tick() => {
                        // The query has already been validated.
                        let _ = live.connect_missing().await;
                        None
                    }
                };
                if let Some(found) = found.filter(|found| !found.lines.is_empty()) {
                    return Some((LogUpdate::Lines(found), (live, ticks)));
                }
            }
        })
    }

    /// Decodes a part of a node's stream, and advances the time to resume from. Returns `None` and marks the node as
    /// disconnected if the stream has failed or ended.
    fn take(&mut self, node: &str, part: Option<Result<Bytes, NodeQueryError>>) -> Option<SearchResult> {
        let read = match part {
            Some(part) => part.and_then(|part| fan_out::read::<SearchResult>(&part)).map_err(|error| error.to_string()),
            None => Err("its stream ended".to_owned()),
        };
        let result = read.inspect_err(|why| self.mark_disconnected(node, why)).ok()?;

        // After a reconnection, the node continues behind the last line that was received.
        let last =
            result.lines.iter().map(|line| line.time.as_str()).max().and_then(|time| time.parse::<Timestamp>().ok());
        if let (Some(last), Some(state)) = (last, self.nodes.get_mut(node)) {
            state.since = state.since.max(last.saturating_add(SignedDuration::from_nanos(1)).unwrap_or(last));
        }
        Some(result)
    }
}

/// Opens a node's stream and consumes the first part, which confirms the subscription.
async fn open(
    records: &dyn MonitoringBackend,
    node: &str,
    log_query: LogQuery,
) -> Result<BoxStream<'static, Result<Bytes, NodeQueryError>>, NodeQueryError> {
    let mut parts = records.query(node, &monitoring::NodeQuery::Logs(log_query)).await?;
    match parts.next().await {
        Some(Ok(_)) => Ok(parts),
        Some(Err(error)) => Err(error),
        None => Err(NodeQueryError::Unreachable("it closed the connection".to_owned())),
    }
}
