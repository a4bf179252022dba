//! `GET /mesh/v1/logs`: returns container logs from all nodes, as one JSON object per line ordered by time.
//!
//! Parameters: `namespace` (repeatable; defaults to all that the user may read), `labelSelector`, `pod`, `container`,
//! `node`, `jobs` (a regex for the whole name of the pod's Job), `grep` (regexes that a line must match), `since`,
//! `until`, `limit` (the newest N) and `follow`. Without a limit, logs are fetched page by page as the client reads them.

use std::collections::BTreeSet;
use std::sync::Arc;

use ::monitoring_logs::{Filter, LINES_MAX, Line, LogQuery, Matcher, Operator, SearchResult, Source};
use api_json::{Value, json};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use http::Response;
use jiff::{SignedDuration, Timestamp};

use super::{MonitoringRequest, fan_out, permissions, times};
use crate::http::body::ReplyBody;
use crate::http::query::Query;
use crate::node_client::monitoring::{self, MonitoringBackend};
use crate::response::plain;
use crate::state::query_limits::Tenant;
use crate::status::ApiError;

pub(super) mod live;

/// Number of lines fetched per page.
const PAGE_LINES: usize = 5_000;

/// The default time range if the request has neither `since` nor `limit`.
const SINCE_DEFAULT: SignedDuration = SignedDuration::from_hours(1);

/// Handles a logs request.
pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    let now = clock::now();
    let named = req.query.all("namespace").filter(|name| !name.is_empty()).map(ToOwned::to_owned).collect();
    let mut log_query = log_query(&req.query, now)?;
    let readable = permissions::namespaces(&req, permissions::LOGS, named).await?;
    log_query.namespaces = readable.namespaces;
    log_query.created = readable.created;

    let records = req.shared.monitoring.records()?;
    let tenant = req.tenant.clone();
    let permits = (tenant.stream()?, req.shared.streams.acquire_permit()?);

    let live = match req.query.flag("follow") {
        true => {
            let deleted = permissions::any_deleted(&req, &log_query.created).await?;
            Some((live::LogFollower::open(&records, &log_query, now).await?, deleted))
        }
        false => None,
    };
    if live.is_some() {
        // The follower delivers the lines from `now` on.
        log_query.until = Some(now);
    }

    // Read the first page before responding, so that an invalid query gets an error status.
    let first = Page::read(&*records, &tenant, log_query, BTreeSet::new()).await?;

    let pages = stream::unfold(Some(Step::Read(Box::new(first))), move |step| {
        let records = records.clone();
        let tenant = tenant.clone();
        async move {
            let page = match step? {
                Step::Read(page) => *page,
                Step::Fetch(log_query, reported) => Page::read(&*records, &tenant, *log_query, reported)
                    .await
                    .unwrap_or_else(|error| Page::failed(&error)),
            };
            let next = page.next.map(|next| Step::Fetch(Box::new(next), page.reported));
            Some((page.text, next))
        }
    });

    let live = live.map(|(live, deleted)| {
        live.updates().map(|update| encode_update(&update)).take_until(deleted).chain(end_warning()).boxed()
    });
    let live = live.unwrap_or_else(|| stream::empty().boxed());

    let lines = pages.filter(|text| futures::future::ready(!text.is_empty())).chain(live);
    // The closure owns the permits, so they are held for as long as the client reads.
    let lines = lines.take_until(req.lifetime.ended().boxed()).map(move |part| {
        let _permits = &permits;
        part
    });
    Ok(plain(200, "application/x-ndjson", ReplyBody::Stream(lines.boxed())))
}

/// Parses the `limit` parameter.
pub(super) fn limit(query: &Query) -> Result<Option<usize>, ApiError> {
    let Some(text) = query.get("limit") else { return Ok(None) };
    let limit = text.parse().ok().filter(|limit| *limit <= LINES_MAX);
    let invalid = || ApiError::bad_request(format!("limit: {text:?} must be a number of lines up to {LINES_MAX}"));
    limit.map(Some).ok_or_else(invalid)
}

/// Parses the query from the request's parameters, except for the namespaces.
fn log_query(query: &Query, now: Timestamp) -> Result<LogQuery, ApiError> {
    let limit = limit(query)?;
    let matcher = |label: &str| {
        let value = query.get(label)?.to_owned();
        Some(Matcher { label: label.to_owned(), operator: Operator::Is, value })
    };
    let jobs = query.get("jobs").map(|pattern| Matcher {
        label: "job_name".to_owned(),
        operator: Operator::Matches,
        value: pattern.to_owned(),
    });
    let filter = |pattern: &str| Filter { operator: Operator::Matches, pattern: pattern.to_owned() };

    let since = times::time(query, "since", now)?;
    Ok(LogQuery {
        selector: query.get("labelSelector").unwrap_or_default().to_owned(),
        matchers: ["pod", "container", "node"].into_iter().filter_map(matcher).chain(jobs).collect(),
        filters: query.all("grep").filter(|pattern| !pattern.is_empty()).map(filter).collect(),
        since: since.or_else(|| limit.is_none().then(|| now.saturating_sub(SINCE_DEFAULT).ok()).flatten()),
        until: times::time(query, "until", now)?,
        limit: limit.unwrap_or(PAGE_LINES),
        newest: limit.is_some(),
        ..LogQuery::default()
    })
}

/// Queries all nodes. Returns the merged lines, and warnings about nodes whose lines are missing.
pub(super) async fn search(
    records: &dyn MonitoringBackend,
    tenant: &Arc<Tenant>,
    log_query: &LogQuery,
) -> Result<(SearchResult, Vec<String>), ApiError> {
    let limit = log_query.limit;
    let newest = log_query.newest;

    let mut found = SearchResult::default();
    let node_query = monitoring::NodeQuery::Logs(log_query.clone());
    let mut merged = None;
    let take = |partial, reservation| {
        found = SearchResult::merge([std::mem::take(&mut found), partial], limit, newest);
        // Merging drops most lines, so only what is left stays charged.
        drop((reservation, merged.take()));
        merged = Some(tenant.reserve(found.text_bytes())?);
        Ok(())
    };
    let mut warnings = fan_out::all(
        records,
        tenant,
        &node_query,
        &fan_out::Decoder { read: fan_out::read, extend: SearchResult::extend },
        take,
    )
    .await?;

    if found.late {
        warnings.push("some logs were not read in time; use a shorter time range or select fewer pods".to_owned());
    }
    Ok((found, warnings))
}

/// The next step of a paged response.
enum Step {
    Read(Box<Page>),
    Fetch(Box<LogQuery>, BTreeSet<String>),
}

/// A page of lines, and the query for the next page.
struct Page {
    text: Bytes,
    next: Option<LogQuery>,
    reported: BTreeSet<String>,
}

impl Page {
    /// Fetches and encodes one page. `reported` holds the warnings that earlier pages have already sent.
    async fn read(
        records: &dyn MonitoringBackend,
        tenant: &Arc<Tenant>,
        log_query: LogQuery,
        mut reported: BTreeSet<String>,
    ) -> Result<Self, ApiError> {
        let (found, warnings) = search(records, tenant, &log_query).await?;

        let mut text = Vec::new();
        // Report each warning once.
        warnings
            .into_iter()
            .filter(|warning| reported.insert(warning.clone()))
            .for_each(|warning| warn(&warning, &mut text));
        write_lines(&found, &mut text);

        // A page never splits lines that have the same timestamp.
        let last = found.lines.last().filter(|_| found.more && !log_query.newest);
        let after =
            last.and_then(|line| line.time.parse::<Timestamp>().ok()?.checked_add(SignedDuration::from_nanos(1)).ok());
        let next = after.map(|after| LogQuery { since: Some(after), ..log_query });
        Ok(Self { text: tenant.buffer(text)?, next, reported })
    }
}

impl Page {
    /// Returns a last page that holds only a warning about the error.
    fn failed(error: &ApiError) -> Self {
        let mut text = Vec::new();
        warn(&format!("the remaining logs are missing: {error}"), &mut text);
        Self { text: text.into(), next: None, reported: BTreeSet::new() }
    }
}

fn encode_update(update: &live::LogUpdate) -> Bytes {
    let mut text = Vec::new();
    match update {
        live::LogUpdate::Lines(found) => write_lines(found, &mut text),
        live::LogUpdate::Warning(warning) => warn(warning, &mut text),
    }
    text.into()
}

fn write_lines(found: &SearchResult, text: &mut Vec<u8>) {
    found.lines.iter().for_each(|line| push(&object(line, &found.sources[line.source]), text));
}

/// The warning that ends a followed stream.
pub(super) fn end_warning() -> impl futures::Stream<Item = Bytes> {
    stream::iter([encode_update(&live::LogUpdate::Warning(permissions::STREAM_ENDED.to_owned()))])
}

/// Appends a warning to a response, as a line of JSON.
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
