//! The parts of the Loki HTTP API that Grafana's Explore and log panels use, under `/mesh/loki/api/v1`. The data source
//! URL is `https://<node>:6443/mesh`. See <https://grafana.com/docs/loki/latest/reference/loki-http-api/>.
//!
//! Events are a separate stream, `{job="events"}`. Pattern and field detection within lines is not supported.

mod metric_queries;
pub(super) mod tail;

use std::collections::{BTreeMap, BTreeSet};

use ::logs::{Answer, Filter, LINES_MAX, Matcher, Operator, Question, logql};
use http::Response;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::{Asked, events, logs, permissions, times};
use crate::{
    http::{accept::Encoding, body::ReplyBody},
    response::render,
    status::ApiError,
};

/// The default line limit, as in Loki.
const LIMIT_DEFAULT: usize = 100;

/// The default time range, as in Loki.
const RANGE_DEFAULT: SignedDuration = SignedDuration::from_hours(1);

/// Handles a Loki API request.
pub(super) async fn answer(asked: Asked<'_>, path: &[&str]) -> Result<Response<ReplyBody>, ApiError> {
    let query = asked.query.get("query").unwrap_or_default();
    let encoded = |value: Value| Vec::from(render::encode(Encoding::Json, &value));
    let body = match path {
        ["status", "buildinfo"] => encoded(json!({ "version": "3.0.0", "revision": "mesh" })),
        ["index", "stats"] => encoded(stats(&asked).await?),
        // Grafana's query editor requests the fields that parsers would detect.
        ["detected_fields"] => encoded(json!({ "fields": [] })),
        ["detected_field", _, "values"] => encoded(json!({ "values": [] })),
        ["query" | "query_range"] if !logql::is_of_numbers(query) => lines(&asked, query).await?,
        ["query"] => metric_queries::instant(&asked, query).await?,
        ["query_range"] => metric_queries::range(&asked, query).await?,
        ["index", "volume"] => metric_queries::volume(&asked, query).await?,
        ["index", "volume_range"] => metric_queries::volumes(&asked, query).await?,
        ["labels" | "label"] => sources(&asked, "query").await?.encode(names),
        ["label", name, "values"] => sources(&asked, "query").await?.encode(|all| values(&all, name)),
        ["series"] => sources(&asked, "match[]").await?.encode(|all| json!(all)),
        ["format_query"] => encoded(success((json!(query), Vec::new()))),
        _ => return Err(ApiError::no_such_path()),
    };
    asked.respond(200, "application/json", body)
}

/// A result, and warnings about nodes that are missing from it.
type Found = (Value, Vec<String>);

/// Grafana shows warnings only if they are next to `data`, not inside it.
fn success((data, told): Found) -> Value {
    let mut body = json!({ "status": "success" });
    body["data"] = data;
    if !told.is_empty() {
        body["warnings"] = told.into();
    }
    body
}

/// The log and event queries of a request, restricted to the namespaces that the user may read.
#[derive(Clone, Debug)]
struct Scope {
    lines: Option<Question>,
    events: Option<Question>,
}

impl Scope {
    /// Events are included if the matchers select their `job`, or if an unfiltered request lists labels.
    async fn of(
        asked: &Asked<'_>,
        matchers: Vec<Matcher>,
        filters: Vec<Filter>,
        is_open: bool,
    ) -> Result<Self, ApiError> {
        let named = matchers.iter().filter(|one| one.label == "namespace" && one.operator == Operator::Is);
        let named: BTreeSet<String> = named.map(|one| one.value.clone()).filter(|name| !name.is_empty()).collect();
        let lines = permissions::namespaces(asked, permissions::LOGS, named.clone()).await;
        let with_events = selects_events(asked, &matchers).await? || is_open && matchers.is_empty();
        let question = |readable: permissions::Readable| Question {
            matchers: matchers.clone(),
            filters: filters.clone(),
            ..readable.question()
        };
        if !with_events {
            return Ok(Self { lines: Some(question(lines?)), events: None });
        }
        match (lines, permissions::namespaces(asked, permissions::EVENTS, named).await) {
            (Err(refused), Err(_)) => Err(refused),
            (lines, events) => Ok(Self { lines: lines.ok().map(question), events: events.ok().map(question) }),
        }
    }

    /// Searches logs and events and merges the results.
    async fn search(&self, asked: &Asked<'_>, how: &Question) -> Result<(Answer, Vec<String>), ApiError> {
        let with = |scope: &Question| Question {
            namespaces: scope.namespaces.clone(),
            created: scope.created.clone(),
            matchers: scope.matchers.clone(),
            filters: scope.filters.clone(),
            ..how.clone()
        };
        let (mut all, mut told) = (Vec::new(), Vec::new());
        if let Some(lines) = &self.lines {
            let records = asked.shared.archive.records()?;
            let (found, warnings) = logs::search((&*records, &asked.tenant), &with(lines)).await?;
            (all, told) = (vec![found], warnings);
        }
        if let Some(events) = &self.events {
            let (found, warnings) = events::search(asked, events::newest(asked).await?, &with(events)).await?;
            all.push(found);
            told.extend(warnings);
        }
        told.sort();
        told.dedup();
        Ok((Answer::merge(all, how.limit, how.newest), told))
    }
}

/// Whether matchers select the stream of events. Compiling a regex is too slow for a serving thread.
async fn selects_events(asked: &Asked<'_>, matchers: &[Matcher]) -> Result<bool, ApiError> {
    if !matchers.iter().any(|one| one.label == ::logs::events::JOB.0 && one.operator.is_regex()) {
        return Ok(::logs::events::are_meant(matchers));
    }
    let matchers = matchers.to_vec();
    asked.evaluate(move |_| ::logs::events::are_meant(&matchers)).await
}

/// Returns the requested time range.
fn span(asked: &Asked<'_>) -> Result<(Timestamp, Timestamp), ApiError> {
    let now = clock::now();
    let until = times::time(&asked.query, "end", now)?.unwrap_or(now);
    let since = times::time(&asked.query, "start", now)?.or(times::time(&asked.query, "since", now)?);
    Ok((since.or_else(|| until.checked_sub(RANGE_DEFAULT).ok()).unwrap_or(until), until))
}

fn refused(error: &logql::ParseError) -> ApiError {
    ApiError::bad_request(error.to_string())
}

fn limit(asked: &Asked<'_>) -> Result<usize, ApiError> {
    let limit = asked.query.get("limit").map_or(Ok(LIMIT_DEFAULT), str::parse);
    Ok(limit.map_err(|_| ApiError::bad_request("limit: must be a number"))?.min(LINES_MAX))
}

async fn lines(asked: &Asked<'_>, query: &str) -> Result<Vec<u8>, ApiError> {
    let (matchers, filters) = logql::parse(query).map_err(|error| refused(&error))?;
    let limit = limit(asked)?;
    let newest = !asked.query.get("direction").is_some_and(|direction| direction.eq_ignore_ascii_case("forward"));
    let (since, until) = span(asked)?;
    let how = Question { limit, newest, since: Some(since), until: Some(until), ..Question::default() };
    let (found, told) = Scope::of(asked, matchers, filters, false).await?.search(asked, &how).await?;
    let _lines = asked.tenant.reserve(found.text_bytes())?;
    let encoding = asked.evaluate(move |_| {
        let mut data = json!({ "resultType": "streams", "stats": {} });
        data["result"] = streams(found, limit, newest).into();
        Vec::from(render::encode(Encoding::Json, &success((data, told))))
    });
    encoding.await
}

/// Returns the labels of a source's stdout or stderr stream.
fn labels(source: &::logs::Source, is_error: bool) -> BTreeMap<String, String> {
    let mut labels = source.all_labels();
    if !source.container.is_empty() {
        labels.insert("stream".to_owned(), if is_error { "stderr" } else { "stdout" }.to_owned());
    }
    labels
}

/// Groups lines by stream. Like Loki, returns at most `limit` lines, even if more have the same timestamp.
fn streams(mut found: Answer, limit: usize, newest: bool) -> Vec<Value> {
    if newest {
        found.lines.reverse();
    }
    let mut streams: BTreeMap<(usize, bool), Vec<Value>> = BTreeMap::new();
    for line in found.lines.into_iter().take(limit) {
        let nanos = line.time.parse::<Timestamp>().unwrap_or_default().as_nanosecond().to_string();
        streams.entry((line.source, line.is_error)).or_default().push(json!([nanos, line.text]));
    }
    let stream = |((source, is_error), values): ((usize, bool), Vec<Value>)| json!({ "stream": labels(&found.sources[source], is_error), "values": values });
    streams.into_iter().map(stream).collect()
}

/// The label sets of the log sources in a time range, and the size of their files.
#[derive(Default)]
struct Sources {
    sources: BTreeSet<BTreeMap<String, String>>,
    bytes: u64,
    warnings: BTreeSet<String>,
}

impl Sources {
    fn encode(self, data: impl FnOnce(BTreeSet<BTreeMap<String, String>>) -> Value) -> Vec<u8> {
        render::encode(Encoding::Json, &success((data(self.sources), self.warnings.into_iter().collect()))).into()
    }
}

/// Returns the sources in the requested time range that match the queries in `parameter`, or all if there are none.
async fn sources(asked: &Asked<'_>, parameter: &str) -> Result<Sources, ApiError> {
    let mut queries: Vec<&str> = asked.query.all(parameter).filter(|query| !query.is_empty()).collect();
    if queries.is_empty() {
        queries.push("{}");
    }
    let ((since, until), mut all) = (span(asked)?, Sources::default());
    let how = Question { only_sources: true, since: Some(since), until: Some(until), ..Question::default() };
    let mut memory = asked.tenant.reserve(0)?;
    for query in queries {
        let (matchers, filters) = logql::parse(query).map_err(|error| refused(&error))?;
        let (found, warnings) = Scope::of(asked, matchers, filters, true).await?.search(asked, &how).await?;
        all.bytes += found.bytes;
        all.warnings.extend(warnings);
        if found.more {
            all.warnings.insert("the list of event streams is incomplete; use a shorter time range".to_owned());
        }
        for labels in found.sources.iter().map(::logs::Source::all_labels) {
            if !all.sources.contains(&labels) {
                memory.grow(promql::labels_bytes(&labels))?;
                all.sources.insert(labels);
            }
        }
    }
    Ok(all)
}

/// Returns an estimate of how much data a query would read.
async fn stats(asked: &Asked<'_>) -> Result<Value, ApiError> {
    let Sources { sources, bytes, .. } = sources(asked, "query").await?;
    Ok(json!({ "streams": sources.len(), "chunks": sources.len(), "entries": 0, "bytes": bytes }))
}

fn names(sources: BTreeSet<BTreeMap<String, String>>) -> Value {
    json!(sources.into_iter().flat_map(BTreeMap::into_keys).collect::<BTreeSet<_>>())
}

fn values(sources: &BTreeSet<BTreeMap<String, String>>, name: &str) -> Value {
    json!(sources.iter().filter_map(|labels| labels.get(name)).collect::<BTreeSet<_>>())
}

#[cfg(test)]
mod tests {
    use ::logs::{Line, Source};

    use super::*;

    #[test]
    fn groups_lines_by_stream() {
        let line =
            |time: &str, is_error, text: &str| Line { time: time.into(), source: 0, is_error, text: text.into() };
        let source = Source {
            namespace: "d".into(),
            container: "c".into(),
            labels: [("app".into(), "web".into())].into(),
            ..Source::default()
        };
        let lines = vec![line("1970-01-01T00:00:01Z", false, "a"), line("1970-01-01T00:00:02Z", true, "b")];
        let found = Answer { sources: vec![source], lines, ..Answer::default() };
        let given = json!(streams(found.clone(), 5, true));
        let labels = |stream: &str| json!({ "app": "web", "namespace": "d", "container": "c", "stream": stream });
        let expect = json!([
            { "stream": labels("stdout"), "values": [["1000000000", "a"]] },
            { "stream": labels("stderr"), "values": [["2000000000", "b"]] },
        ]);
        assert_eq!(given, expect);
        assert_eq!(json!(streams(found, 1, true)), json!([expect[1]]));
    }

    #[test]
    fn warnings_are_next_to_data() {
        assert_eq!(success((json!([]), Vec::new())), json!({ "status": "success", "data": [] }));
        assert_eq!(success((json!([]), vec!["n1 is missing".into()]))["warnings"], json!(["n1 is missing"]));
    }
}
