//! `GET /mesh/v1/logs`: returns container logs from all nodes, as one JSON object per line ordered by time.
//!
//! Parameters: `namespace` (repeatable; defaults to all that the user may read), `labelSelector`, `pod`, `container`,
//! `node`, `grep` (regexes that a line must match), `since`, `until`, `limit` (the newest N) and `follow`. Without a
//! limit, logs are fetched page by page as the client reads them.

use std::{collections::BTreeSet, sync::Arc};

use ::logs::{Answer, Filter, LINES_MAX, Line, Matcher, Operator, Question, Source};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use http::Response;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::{Asked, fan_out, permissions, times};
use crate::{
    http::{body::ReplyBody, query::Query},
    node_client::monitoring::{self, Records},
    response::plain,
    state::query_limits::Tenant,
    status::ApiError,
};

pub(super) mod live;

/// Number of lines fetched per page.
const PAGE_LINES: usize = 5_000;

/// The default time range if the request has neither `since` nor `limit`.
const SINCE_DEFAULT: SignedDuration = SignedDuration::from_hours(1);

/// Handles a logs request.
pub(super) async fn answer(asked: Asked<'_>) -> Result<Response<ReplyBody>, ApiError> {
    let now = clock::now();
    let named = asked.query.all("namespace").filter(|name| !name.is_empty()).map(ToOwned::to_owned).collect();
    let mut question = question(&asked.query, now)?;
    let readable = permissions::namespaces(&asked, permissions::LOGS, named).await?;
    (question.namespaces, question.created) = (readable.namespaces, readable.created);
    let (records, tenant) = (asked.shared.archive.records()?, asked.tenant.clone());
    let place = (tenant.stream()?, asked.shared.streams.place()?);
    let live = match asked.query.flag("follow") {
        true => {
            let deleted = permissions::any_deleted(&asked, &question.created).await?;
            Some((live::Live::open(&records, &question, now).await?, deleted))
        }
        false => None,
    };
    if live.is_some() {
        question.until = Some(now);
    }
    // Read the first page before responding, so that an invalid query gets an error status.
    let first = Page::read((&*records, &tenant), question, BTreeSet::new()).await?;
    let pages = stream::unfold(Some(Step::Read(Box::new(first))), move |step| {
        let (records, tenant) = (records.clone(), tenant.clone());
        async move {
            let page = match step? {
                Step::Read(page) => *page,
                Step::Ask(question, told) => {
                    Page::read((&*records, &tenant), *question, told).await.unwrap_or_else(|error| Page::failed(&error))
                }
            };
            let next = page.next.map(|next| Step::Ask(Box::new(next), page.told));
            Some((page.text, next))
        }
    });
    let live =
        live.map(|(live, deleted)| live.news().map(|update| text(&update)).take_until(deleted).chain(ended()).boxed());
    let live = live.unwrap_or_else(|| stream::empty().boxed());
    let lines = pages.filter(|text| futures::future::ready(!text.is_empty())).chain(live);
    let lines = lines.take_until(asked.lease.ended().boxed()).map(move |part| {
        let _kept = &place;
        part
    });
    Ok(plain(200, "application/x-ndjson", ReplyBody::Stream(lines.boxed())))
}

/// Parses the `limit` parameter.
pub(super) fn limit(query: &Query) -> Result<Option<usize>, ApiError> {
    let Some(text) = query.get("limit") else { return Ok(None) };
    let limit = text.parse().ok().filter(|limit| *limit <= LINES_MAX);
    let refuse = || ApiError::bad_request(format!("limit: {text:?} must be a number of lines up to {LINES_MAX}"));
    limit.map(Some).ok_or_else(refuse)
}

/// Parses the query from the request's parameters, except for the namespaces.
fn question(query: &Query, now: Timestamp) -> Result<Question, ApiError> {
    let limit = limit(query)?;
    let matcher = |label: &str| {
        let value = query.get(label)?.to_owned();
        Some(Matcher { label: label.to_owned(), operator: Operator::Is, value })
    };
    let filter = |pattern: &str| Filter { operator: Operator::Matches, pattern: pattern.to_owned() };
    let since = times::time(query, "since", now)?;
    Ok(Question {
        selector: query.get("labelSelector").unwrap_or_default().to_owned(),
        matchers: ["pod", "container", "node"].into_iter().filter_map(matcher).collect(),
        filters: query.all("grep").filter(|pattern| !pattern.is_empty()).map(filter).collect(),
        since: since.or_else(|| limit.is_none().then(|| now.saturating_sub(SINCE_DEFAULT).ok()).flatten()),
        until: times::time(query, "until", now)?,
        limit: limit.unwrap_or(PAGE_LINES),
        newest: limit.is_some(),
        ..Question::default()
    })
}

/// Queries all nodes. Returns the merged lines, and warnings about nodes whose lines are missing.
pub(super) async fn search(
    from: (&dyn Records, &Arc<Tenant>),
    question: &Question,
) -> Result<(Answer, Vec<String>), ApiError> {
    let (limit, newest) = (question.limit, question.newest);
    let mut found = Answer::default();
    let asked = monitoring::Question::Logs(question.clone());
    let mut merged = None;
    let take = |answer, reservation| {
        found = Answer::merge([std::mem::take(&mut found), answer], limit, newest);
        // Merging drops most lines, so only what is left stays charged.
        drop((reservation, merged.take()));
        merged = Some(from.1.reserve(found.text_bytes())?);
        Ok(())
    };
    let mut told = fan_out::all(from, &asked, (fan_out::read, Answer::extend), take).await?;
    if found.late {
        told.push("some logs were not read in time; use a shorter time range or select fewer pods".to_owned());
    }
    Ok((found, told))
}

/// The next step of a paged response.
enum Step {
    Read(Box<Page>),
    Ask(Box<Question>, BTreeSet<String>),
}

/// A page of lines, and the query for the next page.
struct Page {
    text: Bytes,
    next: Option<Question>,
    told: BTreeSet<String>,
}

impl Page {
    async fn read(
        from: (&dyn Records, &Arc<Tenant>),
        question: Question,
        mut told: BTreeSet<String>,
    ) -> Result<Self, ApiError> {
        let (found, warnings) = search(from, &question).await?;
        let mut text = Vec::new();
        // Report each warning once.
        warnings.into_iter().filter(|warning| told.insert(warning.clone())).for_each(|one| warn(&one, &mut text));
        write(&found, &mut text);
        // A page never splits lines that have the same timestamp.
        let last = found.lines.last().filter(|_| found.more && !question.newest);
        let after =
            last.and_then(|line| line.time.parse::<Timestamp>().ok()?.checked_add(SignedDuration::from_nanos(1)).ok());
        let next = after.map(|after| Question { since: Some(after), ..question });
        Ok(Self { text: from.1.buffer(text)?, next, told })
    }
}

impl Page {
    fn failed(error: &ApiError) -> Self {
        let mut text = Vec::new();
        warn(&format!("the remaining logs are missing: {error}"), &mut text);
        Self { text: text.into(), next: None, told: BTreeSet::new() }
    }
}

fn text(news: &live::News) -> Bytes {
    let mut text = Vec::new();
    match news {
        live::News::Lines(found) => write(found, &mut text),
        live::News::Warning(warning) => warn(warning, &mut text),
    }
    text.into()
}

fn write(found: &Answer, text: &mut Vec<u8>) {
    found.lines.iter().for_each(|line| push(&object(line, &found.sources[line.source]), text));
}

/// The warning that ends a followed stream.
pub(super) fn ended() -> impl futures::Stream<Item = Bytes> {
    stream::iter([text(&live::News::Warning(permissions::STREAM_ENDED.to_owned()))])
}

pub(super) fn warn(warning: &str, text: &mut Vec<u8>) {
    push(&json!({ "warning": warning }), text);
}

fn push(value: &Value, text: &mut Vec<u8>) {
    text.extend_from_slice(value.to_string().as_bytes());
    text.push(b'\n');
}

fn object(line: &Line, source: &Source) -> Value {
    json!({
        "time": line.time,
        "node": source.node,
        "namespace": source.namespace,
        "pod": source.pod,
        "container": source.container,
        "stream": if line.is_error { "stderr" } else { "stdout" },
        "text": line.text,
    })
}
