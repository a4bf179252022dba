//! Loki's live tail: sends the latest lines and then all new ones as WebSocket messages. See
//! <https://grafana.com/docs/loki/latest/reference/loki-http-api/#stream-logs>.
//!
//! Events cannot be tailed; `/mesh/v1/events` follows them. Missing nodes are not reported, because the message format
//! has no field for warnings.

use std::cell::Cell;
use std::future::ready;
use std::sync::Arc;

use ::monitoring_logs::pipeline::Pipeline;
use ::monitoring_logs::{LogQuery, SearchResult, logql};
use api_json::json;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};

use super::{Scope, compile, limit, parse_error, span, streams};
use crate::monitoring::logs::live::{LogFollower, LogUpdate};
use crate::monitoring::logs::{self};
use crate::monitoring::{MonitoringRequest, permissions};
use crate::status::ApiError;

/// Maximum bytes that a pipeline may make of the lines of one message. A larger message is dropped.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

/// Returns the message stream, which ends when the caller's credentials are no longer valid.
pub(in crate::monitoring) async fn messages(req: MonitoringRequest<'_>) -> Result<BoxStream<'static, Bytes>, ApiError> {
    let (since, _) = span(&req)?;
    let now = clock::now();
    let lines = tail_query(&req).await?;
    let pipeline = compile(&req, lines.filters.clone()).await?.map(Arc::new);
    let history_query =
        LogQuery { limit: limit(&req)?, newest: true, since: Some(since), until: Some(now), ..lines.clone() };
    let records = req.shared.monitoring.records()?;
    let permit = req.tenant.stream()?;
    let deleted = permissions::any_deleted(&req, &lines.created).await?;
    // Start following first, so that no line is lost between the search and the live stream.
    let live = LogFollower::open(&records, &lines, now).await?.updates().filter_map(|update| {
        ready(match update {
            LogUpdate::Lines(found) => Some(found),
            LogUpdate::Warning(_) => None,
        })
    });
    let (first, _) = logs::search(&*records, &req.tenant, &history_query).await?;
    let first = encode(first, pipeline.clone()).await.map(|first| req.tenant.buffer(first.into())).transpose()?;
    let all = stream::iter(first).chain(live.filter_map(move |found| {
        let _held = &permit;
        encode(found, pipeline.clone())
    }));
    Ok(all.take_until(deleted).take_until(req.lifetime.ended()).boxed())
}

async fn tail_query(req: &MonitoringRequest<'_>) -> Result<LogQuery, ApiError> {
    let query = req.query.get("query").unwrap_or_default();
    let (matchers, filters) = logql::parse(query).map_err(|error| parse_error(&error))?;
    match Scope::of(req, matchers, filters, false).await? {
        Scope { lines: Some(lines), events: None } => Ok(lines),
        _ => Err(ApiError::bad_request("events cannot be tailed; follow them with `mesh events -f`")),
    }
}

/// Like [`message`], but runs a pipeline on a thread that may block.
async fn encode(found: SearchResult, pipeline: Option<Arc<Pipeline>>) -> Option<Bytes> {
    match pipeline {
        None => message(found, None),
        Some(pipeline) => tokio::task::spawn_blocking(move || message(found, Some(&pipeline))).await.ok()?,
    }
}

/// Encodes lines as one tail message. Returns `None` if there are no lines, or if the pipeline's output is too large.
fn message(found: SearchResult, pipeline: Option<&Pipeline>) -> Option<Bytes> {
    let used = Cell::new(0);
    let reserve = |bytes: usize| used.replace(used.get() + bytes) + bytes <= OUTPUT_BYTES_MAX;
    let streams = streams(found, pipeline, usize::MAX, false, &reserve).filter(|streams| !streams.is_empty())?;
    Some(json!({ "streams": streams }).to_string().into())
}

#[cfg(test)]
mod tests {
    use ::monitoring_logs::{Line, Source};

    use super::*;

    #[test]
    fn message_groups_lines_by_stream_oldest_first() {
        let line =
            |second: u8| Line { time: format!("1970-01-01T00:00:0{second}Z"), text: "a".into(), ..Line::default() };
        let sources = vec![Source { pod: "p".into(), ..Source::default() }];
        let found = SearchResult { sources, lines: vec![line(1), line(2)], ..SearchResult::default() };
        let expect = r#"{"streams":[{"stream":{"pod":"p"},"values":[["1000000000","a"],["2000000000","a"]]}]}"#;
        assert_eq!(message(found, None), Some(expect.into()));
        assert_eq!(message(SearchResult::default(), None), None);
    }
}
