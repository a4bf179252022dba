//! The parts of the Loki HTTP API that Grafana's Explore and log panels use, under `/mesh/loki/api/v1`. The data source
//! URL is `https://<node>:6443/mesh`. See <https://grafana.com/docs/loki/latest/reference/loki-http-api/>.
//!
//! Events are a separate stream, `{job="events"}`. Pattern and field detection within lines is not supported.

mod metric_queries;
pub(super) mod tail;

use std::collections::{BTreeMap, BTreeSet};

use ::monitoring_logs::pipeline::{Labels, Pipeline};
use ::monitoring_logs::{Filter, LINES_MAX, LogQuery, Matcher, Operator, SearchResult, logql};
use api::matcher::Regexes;
use api_json::{Value, json};
use http::Response;
use jiff::{SignedDuration, Timestamp};

use super::{MonitoringRequest, events, logs, permissions, times};
use crate::http::accept::Encoding;
use crate::http::body::ReplyBody;
use crate::response::render;
use crate::status::ApiError;

/// The default line limit, as in Loki.
const LIMIT_DEFAULT: usize = 100;

/// The default time range, as in Loki.
const RANGE_DEFAULT: SignedDuration = SignedDuration::from_hours(1);

/// Handles a Loki API request.
pub(super) async fn handle(req: MonitoringRequest<'_>, path: &[&str]) -> Result<Response<ReplyBody>, ApiError> {
    let query = req.query.get("query").unwrap_or_default();
    let encoded = |value: Value| Vec::from(render::encode(Encoding::Json, &value));
    let body = match path {
        ["status", "buildinfo"] => encoded(json!({ "version": "3.0.0", "revision": "mesh" })),
        ["index", "stats"] => encoded(stats(&req).await?),
        // Grafana's query editor requests the fields that parsers would detect.
        ["detected_fields"] => encoded(json!({ "fields": [] })),
        ["detected_field", _, "values"] => encoded(json!({ "values": [] })),
        ["query" | "query_range"] if !logql::is_metric_query(query) => query_lines(&req, query).await?,
        ["query"] => metric_queries::instant(&req, query).await?,
        ["query_range"] => metric_queries::range(&req, query).await?,
        ["index", "volume"] => metric_queries::volume(&req, query).await?,
        ["index", "volume_range"] => metric_queries::volume_range(&req, query).await?,
        ["labels" | "label"] => sources(&req, "query").await?.encode(label_names),
        ["label", name, "values"] => sources(&req, "query").await?.encode(|all| label_values(&all, name)),
        ["series"] => sources(&req, "match[]").await?.encode(|all| json!(all)),
        ["format_query"] => encoded(success((json!(query), Vec::new()))),
        _ => return Err(ApiError::no_such_path()),
    };
    req.respond(200, "application/json", body)
}

/// A result, and warnings about nodes that are missing from it.
type DataWithWarnings = (Value, Vec<String>);

/// Builds the body of a successful response. Grafana shows warnings only if they are next to `data`, not inside it.
fn success((data, all_warnings): DataWithWarnings) -> Value {
    let mut body = json!({ "status": "success" });
    body["data"] = data;
    if !all_warnings.is_empty() {
        body["warnings"] = all_warnings.into();
    }
    body
}

/// The log and event queries of a request, restricted to the namespaces that the user may read.
#[derive(Clone, Debug)]
struct Scope {
    lines: Option<LogQuery>,
    events: Option<LogQuery>,
}

impl Scope {
    /// Authorizes a query and returns its scope. Events are included if the matchers select their `job`, or if an
    /// unfiltered request lists labels.
    async fn of(
        req: &MonitoringRequest<'_>,
        matchers: Vec<Matcher>,
        filters: Vec<Filter>,
        lists_labels: bool,
    ) -> Result<Self, ApiError> {
        let named = matchers.iter().filter(|matcher| matcher.label == "namespace" && matcher.operator == Operator::Is);
        let named: BTreeSet<String> =
            named.map(|matcher| matcher.value.clone()).filter(|name| !name.is_empty()).collect();

        let lines = permissions::namespaces(req, permissions::LOGS, named.clone()).await;
        let with_events = selects_events(req, &matchers).await? || (lists_labels && matchers.is_empty());

        let scoped_query = |readable: permissions::Readable| LogQuery {
            matchers: matchers.clone(),
            filters: filters.clone(),
            ..readable.into_query()
        };

        if !with_events {
            return Ok(Self { lines: Some(scoped_query(lines?)), events: None });
        }

        // One of the two permissions is enough. The results then leave out the other kind.
        match (lines, permissions::namespaces(req, permissions::EVENTS, named).await) {
            (Err(denied), Err(_)) => Err(denied),
            (lines, events) => Ok(Self { lines: lines.ok().map(scoped_query), events: events.ok().map(scoped_query) }),
        }
    }

    /// Searches logs and events and merges the results.
    async fn search(
        &self,
        req: &MonitoringRequest<'_>,
        options: &LogQuery,
    ) -> Result<(SearchResult, Vec<String>), ApiError> {
        let with_options = |scope: &LogQuery| LogQuery {
            namespaces: scope.namespaces.clone(),
            created: scope.created.clone(),
            matchers: scope.matchers.clone(),
            filters: scope.filters.clone(),
            ..options.clone()
        };

        let mut results = Vec::new();
        let mut all_warnings = Vec::new();
        if let Some(lines) = &self.lines {
            let records = req.shared.monitoring.records()?;
            let (found, warnings) = logs::search(&*records, &req.tenant, &with_options(lines)).await?;
            results.push(found);
            all_warnings = warnings;
        }

        if let Some(events) = &self.events {
            let (found, warnings) = events::search(req, events::newest(req).await?, &with_options(events)).await?;
            results.push(found);
            all_warnings.extend(warnings);
        }

        all_warnings.sort();
        all_warnings.dedup();
        Ok((SearchResult::merge(results, options.limit, options.newest), all_warnings))
    }
}

/// Whether matchers select the stream of events. Compiling a regex is too slow for a serving thread.
async fn selects_events(req: &MonitoringRequest<'_>, matchers: &[Matcher]) -> Result<bool, ApiError> {
    if !matchers.iter().any(|matcher| matcher.label == ::monitoring_logs::events::JOB.0 && matcher.operator.is_regex())
    {
        return Ok(::monitoring_logs::events::are_selected(matchers));
    }
    let matchers = matchers.to_vec();
    req.evaluate(move |_| ::monitoring_logs::events::are_selected(&matchers)).await
}

/// Returns the requested time range.
fn span(req: &MonitoringRequest<'_>) -> Result<(Timestamp, Timestamp), ApiError> {
    let now = clock::now();
    let until = times::time(&req.query, "end", now)?.unwrap_or(now);
    let since = times::time(&req.query, "start", now)?.or(times::time(&req.query, "since", now)?);
    Ok((since.or_else(|| until.checked_sub(RANGE_DEFAULT).ok()).unwrap_or(until), until))
}

fn parse_error(error: &logql::ParseError) -> ApiError {
    ApiError::bad_request(error.to_string())
}

fn limit(req: &MonitoringRequest<'_>) -> Result<usize, ApiError> {
    let limit = req.query.get("limit").map_or(Ok(LIMIT_DEFAULT), str::parse);
    Ok(limit.map_err(|_| ApiError::bad_request("limit: must be a number"))?.min(LINES_MAX))
}

/// Runs a log query, and returns the encoded response with the lines grouped by stream.
async fn query_lines(req: &MonitoringRequest<'_>, query: &str) -> Result<Vec<u8>, ApiError> {
    let (matchers, filters) = logql::parse(query).map_err(|error| parse_error(&error))?;
    let limit = limit(req)?;
    let newest = !req.query.get("direction").is_some_and(|direction| direction.eq_ignore_ascii_case("forward"));
    let (since, until) = span(req)?;
    let options = LogQuery { limit, newest, since: Some(since), until: Some(until), ..LogQuery::default() };

    let pipeline = compile(req, filters.clone()).await?;
    let (found, all_warnings) = Scope::of(req, matchers, filters, false).await?.search(req, &options).await?;
    let _lines = req.tenant.reserve(found.text_bytes())?;

    let encoding = req.evaluate(move |budget| {
        let mut data = json!({ "resultType": "streams", "stats": {} });
        data["result"] =
            streams(found, pipeline.as_ref(), limit, newest, &|bytes| budget.reserve(bytes).is_ok())?.into();
        Some(Vec::from(render::encode(Encoding::Json, &success((data, all_warnings)))))
    });
    encoding.await?.ok_or_else(|| ApiError::bad_request("the result is too large; use a lower limit or fewer labels"))
}

async fn compile(req: &MonitoringRequest<'_>, filters: Vec<Filter>) -> Result<Option<Pipeline>, ApiError> {
    let compiled = req.evaluate(move |_| Pipeline::of(&filters, &mut Regexes::default())).await?;
    compiled.map_err(|error| ApiError::bad_request(error.to_string()))
}

/// Groups lines by stream. Like Loki, returns at most `limit` lines, even if more have the same timestamp. Returns `None`
/// if `reserve` denies the memory for the pipeline's output.
fn streams(
    mut found: SearchResult,
    pipeline: Option<&Pipeline>,
    limit: usize,
    newest: bool,
    reserve: &dyn Fn(usize) -> bool,
) -> Option<Vec<Value>> {
    if newest {
        found.lines.reverse();
    }

    let mut streams: BTreeMap<(usize, bool, Option<Labels>), Vec<Value>> = BTreeMap::new();
    for line in found.lines.into_iter().take(limit) {
        let nanos = line.time.parse::<Timestamp>().unwrap_or_default().as_nanosecond().to_string();
        let entry = pipeline
            .and_then(|pipeline| pipeline.run(&found.sources[line.source], line.is_error, line.text.as_bytes()));
        if entry
            .as_ref()
            .is_some_and(|entry| !reserve(entry.text.len() + monitoring_promql::labels_bytes(&entry.labels)))
        {
            return None;
        }

        let (labels, text) = entry.map_or((None, line.text), |entry| (Some(entry.labels), entry.text));
        streams.entry((line.source, line.is_error, labels)).or_default().push(json!([nanos, text]));
    }

    let stream = |((source, is_error, labels), values): ((usize, bool, Option<Labels>), Vec<Value>)| {
        let labels = labels.unwrap_or_else(|| found.sources[source].stream_labels(is_error));
        json!({ "stream": labels, "values": values })
    };
    Some(streams.into_iter().map(stream).collect())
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
async fn sources(req: &MonitoringRequest<'_>, parameter: &str) -> Result<Sources, ApiError> {
    let mut queries: Vec<&str> = req.query.all(parameter).filter(|query| !query.is_empty()).collect();
    if queries.is_empty() {
        queries.push("{}");
    }

    let (since, until) = span(req)?;
    let mut all = Sources::default();
    let options = LogQuery { only_sources: true, since: Some(since), until: Some(until), ..LogQuery::default() };
    let mut memory = req.tenant.reserve(0)?;

    for query in queries {
        let (matchers, filters) = logql::parse(query).map_err(|error| parse_error(&error))?;
        let (found, warnings) = Scope::of(req, matchers, filters, true).await?.search(req, &options).await?;
        all.bytes += found.bytes;
        all.warnings.extend(warnings);
        if found.more {
            all.warnings.insert("the list of event streams is incomplete; use a shorter time range".to_owned());
        }

        for labels in found.sources.iter().map(::monitoring_logs::Source::all_labels) {
            if !all.sources.contains(&labels) {
                memory.grow(monitoring_promql::labels_bytes(&labels))?;
                all.sources.insert(labels);
            }
        }
    }

    Ok(all)
}

/// Returns an estimate of how much data a query would read.
async fn stats(req: &MonitoringRequest<'_>) -> Result<Value, ApiError> {
    let Sources { sources, bytes, .. } = sources(req, "query").await?;
    Ok(json!({ "streams": sources.len(), "chunks": sources.len(), "entries": 0, "bytes": bytes }))
}

fn label_names(sources: BTreeSet<BTreeMap<String, String>>) -> Value {
    json!(sources.into_iter().flat_map(BTreeMap::into_keys).collect::<BTreeSet<_>>())
}

fn label_values(sources: &BTreeSet<BTreeMap<String, String>>, name: &str) -> Value {
    json!(sources.iter().filter_map(|labels| labels.get(name)).collect::<BTreeSet<_>>())
}

#[cfg(test)]
mod tests {
    use ::monitoring_logs::{Line, Source};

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
        let found = SearchResult { sources: vec![source], lines, ..SearchResult::default() };
        let given = json!(streams(found.clone(), None, 5, true, &|_| true));
        let labels = |stream: &str| json!({ "app": "web", "job": "d/web", "service_name": "web", "namespace": "d", "container": "c", "stream": stream });
        let expect = json!([
            { "stream": labels("stdout"), "values": [["1000000000", "a"]] },
            { "stream": labels("stderr"), "values": [["2000000000", "b"]] },
        ]);
        assert_eq!(given, expect);
        assert_eq!(json!(streams(found, None, 1, true, &|_| true)), json!([expect[1]]));
    }

    #[test]
    fn warnings_are_next_to_data() {
        assert_eq!(success((json!([]), Vec::new())), json!({ "status": "success", "data": [] }));
        assert_eq!(success((json!([]), vec!["n1 is missing".into()]))["warnings"], json!(["n1 is missing"]));
    }
}
