//! `GET /mesh/v1/events`: events, also those that the state has no more; a JSON object a line, by when they were last seen. Main functions:
//! [`answer`], [`search`].
//!
//! Parameters: `namespace` (any number; none: all that the user may read), `kind` (by any of its names), `name`, `type`, `reason`, `since`,
//! `until`, `limit` (the newest so many), `follow`. Who may list events now may read what they were.

use ::logs::{Answer, LINES_MAX, Matcher, Operator, Question, Sieve, events};
use api::kinds::event::CORE_EVENT;
use futures::{FutureExt, StreamExt, stream};
use http::Response;
use jiff::{SignedDuration, Timestamp};
use store::{Freshness, Scope, View};

use super::{Asked, fan_out, logs, permissions, times};
use crate::{http::body::ReplyBody, node_client::monitoring, object, response::plain, status::ApiError};

/// What an answer without `since` begins with, where no number is wanted.
const SINCE_DEFAULT: SignedDuration = SignedDuration::from_hours(24);

/// Answers a request.
pub(super) async fn answer(asked: Asked<'_>) -> Result<Response<ReplyBody>, ApiError> {
    let named = asked.query.all("namespace").filter(|name| !name.is_empty()).map(ToOwned::to_owned).collect();
    let permissions::Readable { namespaces, created } =
        permissions::namespaces(&asked, permissions::EVENTS, named).await?;
    let question = Question { namespaces, created, ..question(&asked, clock::now())? };
    let view = newest(&asked).await?;
    let scope = Scope { prefix: object::prefix(&CORE_EVENT, ""), index: None };
    let live = match asked.query.flag("follow") {
        true => {
            let place = (asked.tenant.stream()?, asked.shared.streams.place()?);
            Some((asked.shared.storage.watch(scope, view.revision())?, place))
        }
        false => None,
    };
    let (found, told) = search(&asked, view, &question).await?;
    let mut text = Vec::new();
    told.iter().for_each(|warning| logs::warn(warning, &mut text));
    if found.more && !asked.query.has("limit") {
        logs::warn(&format!("only the newest {LINES_MAX} events are here: ask for less time"), &mut text);
    }
    found.lines.iter().for_each(|line| push(&line.text, &mut text));
    let Some((news, place)) = live else { return asked.respond(200, "application/x-ndjson", text) };
    let deleted = permissions::any_deleted(&asked, &question.created).await?;
    let sieve = Sieve::new(&question).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let news = news.map(move |batch| {
        let (_kept, mut text) = (&place, Vec::new());
        match batch {
            Ok(batch) => {
                let now = batch.iter().filter_map(|event| event.new.as_deref());
                let lines = now.filter_map(|record| events::line(object::decode(record), &sieve));
                lines.for_each(|(_, line)| push(&line.text, &mut text));
            }
            Err(error) => logs::warn(&format!("the rest is missing: {error}"), &mut text),
        }
        text.into()
    });
    let all = stream::iter([asked.tenant.buffer(text)?])
        .chain(news.take_until(deleted))
        .chain(logs::ended())
        .filter(|text: &bytes::Bytes| std::future::ready(!text.is_empty()));
    let all = all.take_until(asked.lease.ended().boxed());
    Ok(plain(200, "application/x-ndjson", ReplyBody::Stream(all.boxed())))
}

fn push(line: &str, text: &mut Vec<u8>) {
    text.extend_from_slice(line.as_bytes());
    text.push(b'\n');
}

/// Reads what is asked for, but for namespaces.
fn question(asked: &Asked<'_>, now: Timestamp) -> Result<Question, ApiError> {
    let (query, limit) = (&asked.query, logs::limit(&asked.query)?);
    let matcher = |label: &str| {
        let value = query.get(label).filter(|value| !value.is_empty())?;
        let value = if label == "kind" { kind(asked, value) } else { value.to_owned() };
        Some(Matcher { label: label.to_owned(), operator: Operator::Is, value })
    };
    let since = times::time(query, "since", now)?;
    Ok(Question {
        matchers: ["kind", "name", "type", "reason"].into_iter().filter_map(matcher).collect(),
        since: since.or_else(|| limit.is_none().then(|| now.saturating_sub(SINCE_DEFAULT).ok()).flatten()),
        until: times::time(query, "until", now)?,
        limit: limit.unwrap_or(LINES_MAX),
        newest: true,
        ..Question::default()
    })
}

/// A kind by any of the names that kubectl takes; what is none stays as it is.
fn kind(asked: &Asked<'_>, name: &str) -> String {
    let served = asked.shared.catalogs.now();
    let is_named = |kind: &&'static api::kinds::Kind| {
        let mut names = [kind.kind, kind.plural, kind.singular].into_iter().chain(kind.short_names.iter().copied());
        names.any(|known| known.eq_ignore_ascii_case(name))
    };
    served.catalog.kinds().find(is_named).map_or_else(|| name.to_owned(), |kind| kind.kind.to_owned())
}

/// The state as it is now, or as it was while nobody leads.
pub(super) async fn newest(asked: &Asked<'_>) -> Result<View, ApiError> {
    match asked.shared.storage.read(Freshness::Linearizable).await {
        Ok(view) => Ok(view),
        Err(_) => Ok(asked.shared.storage.read(Freshness::Any).await?),
    }
}

/// Events of this state and those that nodes keep, each once. Returns what is to be told of nodes whose part is missing, too.
pub(super) async fn search(
    asked: &Asked<'_>,
    view: View,
    question: &Question,
) -> Result<(Answer, Vec<String>), ApiError> {
    let (records, chosen) = (asked.shared.archive.records()?, question.clone());
    let choosing = asked.evaluate(move |budget| {
        let prefixes = match &chosen.namespaces {
            Some(all) => all.iter().map(|namespace| object::prefix(&CORE_EVENT, namespace)).collect(),
            None => vec![object::prefix(&CORE_EVENT, "")],
        };
        let records = prefixes.iter().flat_map(|prefix| view.range(prefix, None));
        // A cancelled evaluation has no reader, so its partial result is never used.
        let records = records.take_while(|_| budget.poll().is_ok());
        events::choose(records.map(|record| object::decode(record)), &chosen)
    });
    let live = choosing.await?.map_err(|error| ApiError::bad_request(error.to_string()))?;
    let (mut reservations, mut all) = (vec![asked.tenant.reserve(live.text_bytes())?], vec![live]);
    let take = |answer, reservation| {
        all.push(answer);
        reservations.push(reservation);
        Ok(())
    };
    let ask = monitoring::Question::Events(question.clone());
    let mut told = fan_out::all((&*records, &asked.tenant), &ask, (fan_out::read, Answer::extend), take).await?;
    // Another node has most of it, too.
    told.iter_mut().for_each(|warning| *warning = warning.replacen("what node", "what only node", 1));
    let (limit, newest) = (question.limit, question.newest);
    let merging = asked.evaluate(move |_| {
        let mut found = Answer::merge(all, usize::MAX, newest);
        events::distinct(&mut found);
        found.limit(limit, newest);
        found
    });
    let found = merging.await?;
    if found.late {
        told.push("some events were not read in time: ask for less time".to_owned());
    }
    Ok((found, told))
}
