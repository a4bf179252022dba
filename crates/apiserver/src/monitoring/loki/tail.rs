//! Loki's live tail: sends the latest lines and then all new ones as WebSocket messages. See
//! <https://grafana.com/docs/loki/latest/reference/loki-http-api/#stream-logs>.
//!
//! Events cannot be tailed; `/mesh/v1/events` follows them. Missing nodes are not reported, because the message format
//! has no field for warnings.

use std::future::ready;

use ::logs::{Answer, Question, logql};
use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use serde_json::json;

use super::{Scope, limit, refused, span, streams};
use crate::{
    monitoring::{
        Asked,
        logs::{
            self,
            live::{Live, News},
        },
        permissions,
    },
    status::ApiError,
};

/// Returns the message stream, which ends when the caller's credentials are no longer valid.
pub(in crate::monitoring) async fn messages(asked: Asked<'_>) -> Result<BoxStream<'static, Bytes>, ApiError> {
    let ((since, _), now) = (span(&asked)?, clock::now());
    let lines = question(&asked).await?;
    let before =
        Question { limit: limit(&asked)?, newest: true, since: Some(since), until: Some(now), ..lines.clone() };
    let (records, permit) = (asked.shared.archive.records()?, asked.tenant.stream()?);
    let deleted = permissions::any_deleted(&asked, &lines.created).await?;
    // Start following first, so that no line is lost between the search and the live stream.
    let live = Live::open(&records, &lines, now).await?.news().filter_map(|news| {
        ready(match news {
            News::Lines(found) => Some(found),
            News::Warning(_) => None,
        })
    });
    let (first, _) = logs::search((&*records, &asked.tenant), &before).await?;
    let first = message(first).map(|first| asked.tenant.buffer(first.into())).transpose()?;
    let all = stream::iter(first).chain(live.filter_map(move |found| {
        let _held = &permit;
        ready(message(found))
    }));
    Ok(all.take_until(deleted).take_until(asked.lease.ended()).boxed())
}

async fn question(asked: &Asked<'_>) -> Result<Question, ApiError> {
    let query = asked.query.get("query").unwrap_or_default();
    let (matchers, filters) = logql::parse(query).map_err(|error| refused(&error))?;
    match Scope::of(asked, matchers, filters, false).await? {
        Scope { lines: Some(lines), events: None } => Ok(lines),
        _ => Err(ApiError::bad_request("events cannot be tailed; follow them with `mesh events -f`")),
    }
}

fn message(found: Answer) -> Option<Bytes> {
    (!found.lines.is_empty()).then(|| json!({ "streams": streams(found, usize::MAX, false) }).to_string().into())
}

#[cfg(test)]
mod tests {
    use ::logs::{Line, Source};

    use super::*;

    #[test]
    fn message_groups_lines_by_stream_oldest_first() {
        let line =
            |second: u8| Line { time: format!("1970-01-01T00:00:0{second}Z"), text: "a".into(), ..Line::default() };
        let sources = vec![Source { pod: "p".into(), ..Source::default() }];
        let found = Answer { sources, lines: vec![line(1), line(2)], ..Answer::default() };
        let expect = r#"{"streams":[{"stream":{"pod":"p"},"values":[["1000000000","a"],["2000000000","a"]]}]}"#;
        assert_eq!(message(found), Some(expect.into()));
        assert_eq!(message(Answer::default()), None);
    }
}
