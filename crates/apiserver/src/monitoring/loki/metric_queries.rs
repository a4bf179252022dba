//! LogQL metric queries, such as `sum by (level) (count_over_time({app="web"}[1m]))`.
//!
//! Each node counts its own lines. The rest of the query is evaluated as PromQL over those counts.

use std::collections::{BTreeMap, BTreeSet};

use ::monitoring_logs::count::{self, CountQuery, Counts, Tally};
use ::monitoring_logs::logql::{self, RangeAggregation};
use ::monitoring_logs::{LINES_MAX, LogQuery, SearchResult};
use jiff::SignedDuration;
use monitoring_promql::{Budget, Grid, Labels, NAME, POINT_BYTES, Query, QueryError, Series, Value, labels_bytes};

use super::{Scope, parse_error, span};
use crate::monitoring::encode::{self, QueryKind};
use crate::monitoring::fan_out::{self, Encoded};
use crate::monitoring::{MonitoringRequest, events, times};
use crate::node_client::monitoring;
use crate::state::query_limits::Reservation;
use crate::status::ApiError;

/// The default number of steps in a range, as in Loki.
const STEPS_DEFAULT: i64 = 250;

/// The maximum number of steps in a range, as in Loki.
const STEPS_MAX: i64 = 11_000;

/// The default number of series in the result of a volume request.
const VOLUME_LIMIT_DEFAULT: usize = 100;

const NANOS_PER_MILLI: i64 = 1_000_000;

/// Evaluates an instant query.
pub(super) async fn instant(req: &MonitoringRequest<'_>, query: &str) -> Result<Vec<u8>, ApiError> {
    let now = clock::now();
    let at = times::time(&req.query, "time", now)?.unwrap_or(now);
    let grid = Grid { start: at.as_millisecond(), step: 1, count: 1 };
    run(req, query, QueryKind::Instant, grid).await
}

/// Evaluates a range query.
pub(super) async fn range(req: &MonitoringRequest<'_>, query: &str) -> Result<Vec<u8>, ApiError> {
    run(req, query, QueryKind::Range, grid(req)?).await
}

/// Returns the steps of a range query, in milliseconds. The default step is at least one second.
fn grid(req: &MonitoringRequest<'_>) -> Result<Grid, ApiError> {
    let (since, until) = span(req)?;
    let start = since.as_millisecond();
    let end = until.as_millisecond();

    let step = match req.query.get("step") {
        None => ((end - start) / STEPS_DEFAULT).max(1000),
        Some(text) => {
            let seconds = text.parse().ok().or_else(|| Some(text.parse::<SignedDuration>().ok()?.as_secs_f64()));
            let step = seconds.map(|seconds: f64| (seconds * 1000.0) as i64).filter(|step| *step > 0);
            step.ok_or_else(|| ApiError::bad_request(format!("step: {text:?} is not a duration such as 15s")))?
        }
    };

    let count = (end - start).div_euclid(step) + 1;
    match usize::try_from(count) {
        Ok(count) if count as i64 <= STEPS_MAX => Ok(Grid { start, step, count }),
        Ok(_) => {
            Err(ApiError::bad_request(format!("step: the range has more than {STEPS_MAX} steps; use a larger step")))
        }
        Err(_) => Err(ApiError::bad_request("end: must not be before start")),
    }
}

/// Returns the bytes logged in the time range, grouped by the requested labels.
pub(super) async fn volume(req: &MonitoringRequest<'_>, query: &str) -> Result<Vec<u8>, ApiError> {
    let (since, until) = span(req)?;
    let range = until.duration_since(since).as_secs().max(1);
    let grid = Grid { start: until.as_millisecond(), step: 1, count: 1 };
    run(req, &volume_query(req, query, range)?, QueryKind::Instant, grid).await
}

/// Like [`volume`], but for each step.
pub(super) async fn volume_range(req: &MonitoringRequest<'_>, query: &str) -> Result<Vec<u8>, ApiError> {
    range(req, &volume_query(req, query, (grid(req)?.step / 1000).max(1))?).await
}

/// Builds the LogQL query for a volume request: the label sets that logged the most bytes in the last `seconds`.
fn volume_query(req: &MonitoringRequest<'_>, query: &str, seconds: i64) -> Result<String, ApiError> {
    let (matchers, _) = logql::parse(query).map_err(|error| parse_error(&error))?;
    let named = req.query.get("targetLabels").filter(|labels| !labels.is_empty()).map(ToOwned::to_owned);
    let labels =
        named.unwrap_or_else(|| matchers.iter().map(|matcher| matcher.label.as_str()).collect::<Vec<_>>().join(","));
    let limit = req.query.get("limit").and_then(|limit| limit.parse::<usize>().ok()).unwrap_or(VOLUME_LIMIT_DEFAULT);
    Ok(format!("topk({limit}, sum by ({labels}) (bytes_over_time({query}[{seconds}s])))"))
}

/// Fetches the counts of each range aggregation in the query, evaluates the rest as PromQL, and encodes the result.
async fn run(req: &MonitoringRequest<'_>, query: &str, kind: QueryKind, grid: Grid) -> Result<Vec<u8>, ApiError> {
    let (promql, counts) = logql::parse_metric_query(query).map_err(|error| parse_error(&error))?;
    let bad_query = |error: QueryError| ApiError::bad_request(error.to_string());
    let parsed = Query::parse(&promql).map_err(bad_query)?;

    let level = ["detected_level", "level"].into_iter().find(|label| promql.contains(label));
    // Any word of the query may be a label name. An aggregation without `by` asks the nodes for all of them.
    let words = promql.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    let named: BTreeSet<&str> = words.collect();

    let mut fetched = Vec::new();
    for counted in counts {
        let labels = counted.by.clone().unwrap_or_else(|| named.iter().map(|word| (*word).to_owned()).collect());
        fetched.push(fetch(req, counted, level, labels, grid).await?);
    }

    let evaluating = req.evaluate(move |budget| {
        let mut series = Vec::new();
        let mut warnings = BTreeSet::new();
        for (index, counts) in fetched.into_iter().enumerate() {
            series.extend(counts.series(&logql::placeholder(index), grid, budget, &mut warnings)?);
        }

        let (mut value, _) = parsed.run(grid, &series, budget)?;
        drop(series);
        budget.release_to(value.bytes());

        if let Value::Vector(rows) = &mut value {
            // The metric name is only an internal placeholder.
            rows.iter_mut().for_each(|row| drop(row.labels.remove(NAME)));
        }
        encode::response(value, kind, grid, &Vec::from_iter(warnings), budget)
    });
    evaluating.await?.map_err(bad_query)
}

/// The data for one range aggregation of a query.
struct Fetched {
    count: CountQuery,
    /// The seconds of the range for a rate, and otherwise 1.
    divisor: f64,
    /// The label for a line's level, if the query uses one.
    level: Option<&'static str>,
    /// The labels that identify a series, if not all do.
    by: Option<Vec<String>>,
    /// The nodes' counts of log lines.
    lines: Encoded,
    /// Events, which are counted here.
    events: Option<(SearchResult, Reservation)>,
}

/// Collects the data of one range aggregation: the nodes' counts of log lines, and the matching Events.
async fn fetch(
    req: &MonitoringRequest<'_>,
    counted: RangeAggregation,
    level: Option<&'static str>,
    labels: Vec<String>,
    grid: Grid,
) -> Result<Fetched, ApiError> {
    let RangeAggregation { matchers, filters, range, offset, bytes, per_second, by, .. } = counted;
    let scope = Scope::of(req, matchers, filters.clone(), false).await?;

    let nanos = |duration: SignedDuration| i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
    let count = CountQuery {
        start: grid.start.saturating_mul(NANOS_PER_MILLI).saturating_sub(nanos(offset)),
        step: grid.step.saturating_mul(NANOS_PER_MILLI),
        steps: grid.count,
        range: nanos(range),
        bytes,
        levels: level.is_some(),
        labels,
        lines: LogQuery { filters, ..LogQuery::default() },
    };

    let mut lines = Encoded::default();
    let mut events = None;
    if let Some(selected) = scope.lines {
        let node_query = monitoring::NodeQuery::Counts(CountQuery { lines: selected, ..count.clone() });
        let records = req.shared.monitoring.records()?;
        lines = fan_out::encoded(&*records, &req.tenant, &node_query).await?;
    }

    if let (Some(selected), Some((since, until))) = (scope.events, Tally::span(&count)) {
        let event_query =
            LogQuery { since: Some(since), until: Some(until), limit: LINES_MAX, newest: true, ..selected };
        let (found, warnings) = events::search(req, events::newest(req).await?, &event_query).await?;
        lines.warnings.extend(warnings);
        let reservation = req.tenant.reserve(found.text_bytes())?;
        events = Some((found, reservation));
    }

    Ok(Fetched { count, divisor: if per_second { range.as_secs_f64() } else { 1.0 }, level, by, lines, events })
}

impl Fetched {
    /// The counts, as series of this name with a point for each step. Blocking.
    fn series(
        self,
        name: &str,
        grid: Grid,
        budget: &Budget,
        warnings: &mut BTreeSet<String>,
    ) -> Result<Vec<Series>, QueryError> {
        let Self { count, divisor, level, by, lines, events } = self;
        let event_counts = events.map(|(found, _)| count::of(&found, &count)).transpose();
        let event_counts = event_counts.map_err(|error| QueryError::Failed(error.to_string()))?;

        warnings.extend(lines.warnings);
        let line_counts = lines.nodes.iter().flat_map(|(parts, _)| parts).map(|part| fan_out::read::<Counts>(part));

        let mut all: BTreeMap<Labels, Vec<(i64, Option<f64>)>> = BTreeMap::new();
        for counts in event_counts.map(Ok).into_iter().chain(line_counts) {
            let counts =
                counts.map_err(|error| QueryError::Failed(format!("a node's counts cannot be read: {error}")))?;
            if counts.late {
                warnings.insert(
                    "some logs were not read in time; use a shorter time range or select fewer pods".to_owned(),
                );
            }

            for stream in counts.series {
                let mut labels = stream.source.stream_labels(stream.is_error);
                labels.extend(level.map(|label| (label.to_owned(), stream.level)).into_iter().chain(stream.labels));
                labels.retain(|label, value| !value.is_empty() && by.as_ref().is_none_or(|by| by.contains(label)));
                labels.insert(NAME.to_owned(), name.to_owned());

                budget.reserve(labels_bytes(&labels) + grid.count.max(stream.samples.len()) * POINT_BYTES)?;
                if !stream.samples.is_empty() {
                    all.entry(labels)
                        .or_default()
                        .extend(stream.samples.into_iter().map(|(at, value)| (at, Some(value))));
                    continue;
                }

                // A step without any lines has no value.
                let points = all.entry(labels).or_insert_with(|| grid.times().map(|at| (at, None)).collect());
                for (step, value) in stream.values.into_iter().filter(|(_, value)| *value > 0) {
                    // The step comes from another node, so it may be out of range.
                    if let Some((_, sum)) = points.get_mut(step) {
                        *sum.get_or_insert(0.0) += value as f64 / divisor;
                    }
                }
            }
        }

        all.values_mut().for_each(|points| points.sort_by_key(|(at, _)| *at));
        Ok(all.into_iter().map(|(labels, points)| Series { labels, points }).collect())
    }
}
