//! `GET /mesh/v1/events`: returns Events, including those that have expired from the store, as one JSON object per line
//! ordered by last occurrence.
//!
//! Parameters: `namespace` (repeatable; defaults to all that the user may read), `kind` (any of its names), `name`,
//! `type`, `reason`, `since`, `until`, `limit` (the newest N) and `follow`. Permission to list Events also grants
//! access to their history.

use ::monitoring_logs::{LINES_MAX, LogMatcher, LogQuery, Matcher, Operator, SearchResult, events};
use api::kinds::event::CORE_EVENT;
use futures::{FutureExt, StreamExt, stream};
use http::Response;
use jiff::{SignedDuration, Timestamp};
use store::{Freshness, Scope, View};

use super::{MonitoringRequest, fan_out, logs, permissions, times};
use crate::http::body::ReplyBody;
use crate::node_client::monitoring;
use crate::object;
use crate::response::plain;
use crate::status::ApiError;

/// The default time range if the request has neither `since` nor `limit`.
const SINCE_DEFAULT: SignedDuration = SignedDuration::from_hours(24);

/// Handles an events request.
pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    let named = req.query.all("namespace").filter(|name| !name.is_empty()).map(ToOwned::to_owned).collect();
    let permissions::Readable { namespaces, created } =
        permissions::namespaces(&req, permissions::EVENTS, named).await?;
    let log_query = LogQuery { namespaces, created, ..log_query(&req, clock::now())? };

    let view = newest(&req).await?;
    let scope = Scope { prefix: object::prefix(&CORE_EVENT, ""), index: None };
    // The watch starts at the revision that is searched, so no Event falls between the two.
    let live = match req.query.flag("follow") {
        true => {
            let permits = (req.tenant.stream()?, req.shared.streams.acquire_permit()?);
            Some((req.shared.storage.watch(scope, view.revision())?, permits))
        }
        false => None,
    };

    let (found, warnings) = search(&req, view, &log_query).await?;
    let mut text = Vec::new();
    warnings.iter().for_each(|warning| logs::warn(warning, &mut text));
    if found.more && !req.query.has("limit") {
        logs::warn(&format!("showing only the newest {LINES_MAX} events; use a shorter time range"), &mut text);
    }
    found.lines.iter().for_each(|line| push(&line.text, &mut text));

    let Some((updates, permits)) = live else { return req.respond(200, "application/x-ndjson", text) };

    let deleted = permissions::any_deleted(&req, &log_query.created).await?;
    let event_filter = LogMatcher::new(&log_query).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let updates = updates.map(move |batch| {
        let _permits = &permits;
        let mut text = Vec::new();
        match batch {
            Ok(batch) => {
                let written = batch.iter().filter_map(|event| event.new.as_deref());
                let lines = written.filter_map(|record| events::line(object::decode(record), &event_filter));
                lines.for_each(|(_, line)| push(&line.text, &mut text));
            }
            Err(error) => logs::warn(&format!("the remaining events are missing: {error}"), &mut text),
        }
        text.into()
    });

    let body = stream::iter([req.tenant.buffer(text)?])
        .chain(updates.take_until(deleted))
        .chain(logs::end_warning())
        .filter(|text: &bytes::Bytes| std::future::ready(!text.is_empty()));
    let body = body.take_until(req.lifetime.ended().boxed());
    Ok(plain(200, "application/x-ndjson", ReplyBody::Stream(body.boxed())))
}

fn push(line: &str, text: &mut Vec<u8>) {
    text.extend_from_slice(line.as_bytes());
    text.push(b'\n');
}

/// Parses the query from the request's parameters, except for the namespaces.
fn log_query(req: &MonitoringRequest<'_>, now: Timestamp) -> Result<LogQuery, ApiError> {
    let query = &req.query;
    let limit = logs::limit(&req.query)?;
    let matcher = |label: &str| {
        let value = query.get(label).filter(|value| !value.is_empty())?;
        let value = if label == "kind" { kind(req, value) } else { value.to_owned() };
        Some(Matcher { label: label.to_owned(), operator: Operator::Is, value })
    };

    let since = times::time(query, "since", now)?;
    Ok(LogQuery {
        matchers: ["kind", "name", "type", "reason"].into_iter().filter_map(matcher).collect(),
        since: since.or_else(|| limit.is_none().then(|| now.saturating_sub(SINCE_DEFAULT).ok()).flatten()),
        until: times::time(query, "until", now)?,
        limit: limit.unwrap_or(LINES_MAX),
        newest: true,
        ..LogQuery::default()
    })
}

/// Resolves any name of a kind that kubectl accepts. An unknown name is returned unchanged.
fn kind(req: &MonitoringRequest<'_>, name: &str) -> String {
    let served = req.shared.catalogs.current();
    let is_named = |kind: &&api::kinds::Kind| {
        let mut names = [kind.kind(), kind.plural(), kind.singular()].into_iter().chain(kind.short_names());
        names.any(|known| known.eq_ignore_ascii_case(name))
    };
    served.catalog.kinds().find(is_named).map_or_else(|| name.to_owned(), |kind| kind.kind().to_owned())
}

/// Returns a linearizable view, or the local view if there is no leader.
pub(super) async fn newest(req: &MonitoringRequest<'_>) -> Result<View, ApiError> {
    match req.shared.storage.read(Freshness::Linearizable).await {
        Ok(view) => Ok(view),
        Err(_) => Ok(req.shared.storage.read(Freshness::Any).await?),
    }
}

/// Merges the Events in `view` with those retained by the nodes, without duplicates. Also returns warnings about nodes
/// whose data is missing.
pub(super) async fn search(
    req: &MonitoringRequest<'_>,
    view: View,
    log_query: &LogQuery,
) -> Result<(SearchResult, Vec<String>), ApiError> {
    let records = req.shared.monitoring.records()?;

    let query = log_query.clone();
    let choosing = req.evaluate(move |budget| {
        let prefixes = match &query.namespaces {
            Some(all) => all.iter().map(|namespace| object::prefix(&CORE_EVENT, namespace)).collect(),
            None => vec![object::prefix(&CORE_EVENT, "")],
        };
        let records = prefixes.iter().flat_map(|prefix| view.range(prefix, None));
        // A cancelled evaluation has no reader, so its partial result is never used.
        let records = records.take_while(|_| budget.poll().is_ok());
        events::choose(records.map(|record| object::decode(record)), &query)
    });
    let live = choosing.await?.map_err(|error| ApiError::bad_request(error.to_string()))?;

    let mut reservations = vec![req.tenant.reserve(live.text_bytes())?];
    let mut results = vec![live];
    let take = |partial, reservation| {
        results.push(partial);
        reservations.push(reservation);
        Ok(())
    };
    let node_query = monitoring::NodeQuery::Events(log_query.clone());
    let mut warnings = fan_out::all(
        &*records,
        &req.tenant,
        &node_query,
        &fan_out::Decoder { read: fan_out::read, extend: SearchResult::extend },
        take,
    )
    .await?;
    // Another node holds a copy of most of these Events.
    warnings.iter_mut().for_each(|warning| *warning = warning.replacen("data from node", "data held only by node", 1));

    let limit = log_query.limit;
    let newest = log_query.newest;
    let merging = req.evaluate(move |_| {
        let mut found = SearchResult::merge(results, usize::MAX, newest);
        events::distinct(&mut found);
        found.limit(limit, newest);
        found
    });
    let found = merging.await?;

    if found.late {
        warnings.push("some events were not read in time; use a shorter time range".to_owned());
    }
    Ok((found, warnings))
}
