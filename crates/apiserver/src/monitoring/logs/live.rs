//! Follows container logs on all nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    Stream, StreamExt,
    future::join_all,
    stream::{self, BoxStream, SelectAll},
};
use jiff::{SignedDuration, Timestamp};
use logs::{Answer, Question};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::{
    monitoring::fan_out,
    node_client::monitoring::{self, Records, RecordsError},
    status::ApiError,
};

/// Interval for connecting to new or recovered nodes.
const LOOK_PERIOD: Duration = Duration::from_secs(5);

/// A node name and a part of its response, or `None` at the end of the response.
type Part = (String, Option<Result<Bytes, RecordsError>>);

/// An update for a client that follows logs.
pub(in crate::monitoring) enum News {
    /// Lines from one node.
    Lines(Answer),
    /// A node's lines are missing from now on.
    Warning(String),
}

/// A merged live stream of the nodes' logs.
pub(in crate::monitoring) struct Live {
    records: Arc<dyn Records>,
    question: Question,
    parts: SelectAll<BoxStream<'static, Part>>,
    /// Each node's connection state and the time to resume from.
    nodes: BTreeMap<String, Followed>,
    /// Warnings to send before any more lines.
    warnings: Vec<String>,
}

struct Followed {
    since: Timestamp,
    is_open: bool,
    is_told: bool,
}

impl Live {
    /// Starts following. On return every reachable node has subscribed, so no line after `since` is missed.
    ///
    /// # Errors
    /// 400 if the query is invalid.
    pub(in crate::monitoring) async fn open(
        records: &Arc<dyn Records>,
        question: &Question,
        since: Timestamp,
    ) -> Result<Self, ApiError> {
        let question = Question { follow: true, since: Some(since), until: None, ..question.clone() };
        let (parts, nodes) = (SelectAll::new(), BTreeMap::new());
        let mut live = Self { records: records.clone(), question, parts, nodes, warnings: Vec::new() };
        live.look().await?;
        // The caller's search for earlier lines reports the same warnings.
        live.warnings.clear();
        Ok(live)
    }

    /// Connects to the nodes that are not being followed.
    async fn look(&mut self) -> Result<(), ApiError> {
        let since = self.question.since.unwrap_or_default();
        let mut closed = self.records.nodes();
        closed.retain(|node| self.nodes.get(&node.name).is_none_or(|known| !known.is_open));
        let mut asked = Vec::new();
        for node in closed {
            let known =
                self.nodes.entry(node.name.clone()).or_insert(Followed { since, is_open: false, is_told: false });
            match fan_out::silent(&node) {
                Some(why) if !std::mem::replace(&mut known.is_told, true) => self.warnings.push(why),
                Some(_) => {}
                None => asked.push((node.name, known.since)),
            }
        }
        let asking = asked.into_iter().map(|(node, since)| {
            let (records, question) = (self.records.clone(), Question { since: Some(since), ..self.question.clone() });
            async move {
                let late = || RecordsError::Unreachable("it did not respond in time".to_owned());
                let opened = timeout(fan_out::PATIENCE, open(&*records, &node, question)).await;
                (node, opened.unwrap_or_else(|_| Err(late())))
            }
        });
        for (node, opened) in join_all(asking).await {
            match opened {
                Ok(parts) => {
                    let (name, end) = (node.clone(), node.clone());
                    let parts = parts.map(move |part| (name.clone(), Some(part)));
                    self.parts.push(parts.chain(stream::iter([(end, None)])).boxed());
                    self.nodes.entry(node).and_modify(|known| (known.is_open, known.is_told) = (true, false));
                }
                Err(RecordsError::Invalid(why)) => return Err(ApiError::bad_request(why)),
                Err(error) => self.lost(&node, &error.to_string()),
            }
        }
        Ok(())
    }

    fn lost(&mut self, node: &str, why: &str) {
        let Some(known) = self.nodes.get_mut(node) else { return };
        known.is_open = false;
        if !std::mem::replace(&mut known.is_told, true) {
            self.warnings.push(fan_out::missing(node, why));
        }
    }

    /// Returns an endless stream of lines and warnings.
    pub(in crate::monitoring) fn news(self) -> impl Stream<Item = News> + Send {
        let mut ticks = interval(LOOK_PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        stream::unfold((self, ticks), |(mut live, mut ticks)| async move {
            loop {
                if !live.warnings.is_empty() {
                    return Some((News::Warning(live.warnings.remove(0)), (live, ticks)));
                }
                let found = tokio::select! {
                    Some((node, part)) = live.parts.next() => live.take(&node, part),
                    _ = ticks.tick() => {
                        // The query has already been validated.
                        let _ = live.look().await;
                        None
                    }
                };
                if let Some(found) = found.filter(|found| !found.lines.is_empty()) {
                    return Some((News::Lines(found), (live, ticks)));
                }
            }
        })
    }

    fn take(&mut self, node: &str, part: Option<Result<Bytes, RecordsError>>) -> Option<Answer> {
        let read = match part {
            Some(part) => part.and_then(|part| fan_out::read::<Answer>(&part)).map_err(|error| error.to_string()),
            None => Err("its stream ended".to_owned()),
        };
        let answer = read.inspect_err(|why| self.lost(node, why)).ok()?;
        let last =
            answer.lines.iter().map(|line| line.time.as_str()).max().and_then(|time| time.parse::<Timestamp>().ok());
        if let (Some(last), Some(known)) = (last, self.nodes.get_mut(node)) {
            known.since = known.since.max(last.saturating_add(SignedDuration::from_nanos(1)).unwrap_or(last));
        }
        Some(answer)
    }
}

/// Opens a node's stream and consumes the first part, which confirms the subscription.
async fn open(
    records: &dyn Records,
    node: &str,
    question: Question,
) -> Result<BoxStream<'static, Result<Bytes, RecordsError>>, RecordsError> {
    let mut parts = records.ask(node, &monitoring::Question::Logs(question)).await?;
    match parts.next().await {
        Some(Ok(_)) => Ok(parts),
        Some(Err(error)) => Err(error),
        None => Err(RecordsError::Unreachable("it closed the connection".to_owned())),
    }
}
