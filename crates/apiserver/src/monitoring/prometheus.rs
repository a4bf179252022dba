//! The Prometheus HTTP API over the monitoring history of all nodes, under `/mesh/prometheus/api/v1`. The data source
//! URL is `https://<node>:6443/mesh/prometheus`. See <https://prometheus.io/docs/prometheus/latest/querying/api/>.
//!
//! A user who may run `kubectl top` for nodes, or for the pods of a namespace, may also read their history.

use std::collections::BTreeSet;

use api::matcher::Matcher;
use api_json::{Value, json};
use http::Response;
use jiff::{SignedDuration, Timestamp};
use monitoring_promql::{DataRequirement, Grid, Labels, NAME, Query, QueryError};
use monitoring_tsdb::SeriesSelector;

use super::encode::{self, QueryKind};
use super::fan_out::{self, Encoded};
use super::permissions::{self, Readable};
use super::state_metrics::Visibility;
use super::{MonitoringRequest, rules, samples, times};
use crate::authorizer;
use crate::http::accept::Encoding;
use crate::http::body::ReplyBody;
use crate::node_client::monitoring::NodeQuery;
use crate::response::render;
use crate::status::ApiError;

/// The maximum number of steps in a range, as in Prometheus.
const STEPS_MAX: i64 = 11_000;

/// The default time range for series and label requests.
const LABELS_RANGE: SignedDuration = SignedDuration::from_hours(1);

/// An error, reported either in Prometheus' format or as a Kubernetes Status.
enum Failure {
    Prometheus(u16, &'static str, String),
    Api(ApiError),
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        match error.code() {
            400 => Self::Prometheus(400, "bad_data", error.to_string()),
            422 => Self::Prometheus(422, "execution", error.to_string()),
            504 => Self::Prometheus(503, "timeout", error.to_string()),
            _ => Self::Api(error),
        }
    }
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Parse(_) | QueryError::Unsupported(_) => Self::Prometheus(400, "bad_data", error.to_string()),
            QueryError::Failed(_) | QueryError::TooMuch | QueryError::TooLarge => {
                Self::Prometheus(422, "execution", error.to_string())
            }
            QueryError::Cancelled => Self::Prometheus(503, "canceled", error.to_string()),
        }
    }
}

/// Handles a Prometheus API request.
pub(super) async fn handle(req: MonitoringRequest<'_>, path: &[&str]) -> Result<Response<ReplyBody>, ApiError> {
    let result = match path {
        ["query"] => run(&req, QueryKind::Instant).await,
        ["query_range"] => run(&req, QueryKind::Range).await,
        ["series"] => labels(&req, |all| json!(all)).await,
        ["labels"] => labels(&req, |all| json!(all.iter().flat_map(Labels::keys).collect::<BTreeSet<_>>())).await,
        ["label", name, "values"] => {
            let name = (*name).to_owned();
            labels(&req, move |all| json!(all.iter().filter_map(|labels| labels.get(&name)).collect::<BTreeSet<_>>()))
                .await
        }
        ["metadata"] => labels(&req, metadata).await,
        // Requested when a data source is set up. Alerts and exemplars are not supported, so the results are empty.
        ["query_exemplars"] => Ok(success(json!([]), &[])),
        ["rules"] => Ok(success(json!({ "groups": [] }), &[])),
        ["alerts"] => Ok(success(json!({ "alerts": [] }), &[])),
        ["format_query"] => {
            let text = req.query.get("query").unwrap_or_default();
            Query::parse(text).map(|_| success(json!(text), &[])).map_err(Failure::from)
        }
        // Grafana uses this to detect supported features.
        ["status", "buildinfo"] => Ok(success(json!({ "version": "3.0.0", "revision": "mesh", "goVersion": "" }), &[])),
        _ => return Err(ApiError::no_such_path()),
    };

    let (code, body) = match result {
        Ok(body) => (200, body),
        Err(Failure::Prometheus(code, kind, why)) => (
            code,
            render::encode(Encoding::Json, &json!({ "status": "error", "errorType": kind, "error": why })).into(),
        ),
        Err(Failure::Api(error)) => return Err(error),
    };
    req.respond(code, "application/json", body)
}

fn success(data: Value, warnings: &[String]) -> Vec<u8> {
    let mut body = json!({ "status": "success" });
    body["data"] = data;
    if !warnings.is_empty() {
        body["warnings"] = json!(warnings);
    }
    render::encode(Encoding::Json, &body).into()
}

/// Parses the steps of a range query.
fn grid(req: &MonitoringRequest<'_>) -> Result<Grid, Failure> {
    let bad_data = |why: String| Failure::Prometheus(400, "bad_data", why);
    let time = |name: &str| -> Result<i64, Failure> {
        let time = times::time(&req.query, name, clock::now())?;
        Ok(time.ok_or_else(|| bad_data(format!("invalid parameter {name:?}: it is missing")))?.as_millisecond())
    };

    let start = time("start")?;
    let end = time("end")?;

    let step = req.query.get("step").unwrap_or_default();
    let seconds = step.parse().ok().or_else(|| Some(step.parse::<SignedDuration>().ok()?.as_secs_f64()));
    let step = seconds.map_or(0, |seconds: f64| (seconds * 1000.0) as i64);
    if step <= 0 {
        return Err(bad_data("invalid parameter \"step\": zero or negative query resolution step widths are not accepted. Try a positive integer".to_owned()));
    }

    if end < start {
        return Err(bad_data("invalid parameter \"end\": end timestamp must not be before start time".to_owned()));
    }

    let count = (end - start) / step + 1;
    if count > STEPS_MAX {
        return Err(bad_data(format!(
            "exceeded maximum resolution of {STEPS_MAX} points per timeseries. Try decreasing the query resolution (?step=XX)"
        )));
    }
    Ok(Grid { start, step, count: usize::try_from(count).unwrap_or_default() })
}

/// Plans a query, fetches its samples from all nodes and evaluates it.
async fn run(req: &MonitoringRequest<'_>, kind: QueryKind) -> Result<Vec<u8>, Failure> {
    let grid = match kind {
        QueryKind::Range => grid(req)?,
        QueryKind::Instant => {
            let now = clock::now();
            Grid { start: times::time(&req.query, "time", now)?.unwrap_or(now).as_millisecond(), step: 1, count: 1 }
        }
    };

    let text = req.query.get("query").unwrap_or_default().to_owned();
    let permitted = permitted(req).await?;
    let store = rules::Store::of(req, permitted.namespaces.clone()).await?;

    let planning = req.evaluate(move |budget| {
        let mut query = Query::parse(&text)?;
        let warnings = store.expand(&mut query, budget)?;
        let sample_query = sample_query(permitted, query.needs(grid), grid)?;
        Ok::<_, QueryError>((query, sample_query, warnings, budget.held()))
    });
    let (query, sample_query, mut warnings, plan_bytes) = planning.await??;
    let _plan = req.tenant.reserve(plan_bytes)?;

    let mut encoded = fetch(req, sample_query).await?;
    let mut visibility = Visibility::of(req).await?;

    let evaluating = req.evaluate(move |budget| {
        let series = samples::load(&mut encoded, &mut visibility, budget)?;
        let (value, failed_rules) = query.run(grid, &series, budget)?;
        drop(series);
        budget.release_to(value.bytes());
        warnings.extend(failed_rules.into_iter().chain(encoded.warnings));
        encode::response(value, kind, grid, &warnings, budget)
    });
    Ok(evaluating.await??)
}

/// A query to the nodes that selects nothing yet, restricted to what the user may read.
async fn permitted(req: &MonitoringRequest<'_>) -> Result<monitoring_tsdb::SampleQuery, ApiError> {
    let node_access =
        authorizer::request(req.shared, &permissions::within(&req.user, permissions::NODE_METRICS, "")).await;
    let Readable { namespaces, created } =
        match permissions::namespaces(req, permissions::POD_METRICS, BTreeSet::new()).await {
            // A user who may read only node metrics gets no namespace instead of an error.
            Err(_) if node_access.is_ok() => Readable { namespaces: Some(BTreeSet::new()), ..Readable::default() },
            readable => readable?,
        };
    let created = created.into_iter().map(|(name, created)| (name, created.time.as_millisecond())).collect();
    Ok(monitoring_tsdb::SampleQuery {
        namespaces,
        created,
        without_nodes: node_access.is_err(),
        ..monitoring_tsdb::SampleQuery::default()
    })
}

/// Adds what a query needs. Compiles its selectors once, so that an invalid query never reaches the nodes.
fn sample_query(
    permitted: monitoring_tsdb::SampleQuery,
    needs: Vec<DataRequirement>,
    grid: Grid,
) -> Result<monitoring_tsdb::SampleQuery, QueryError> {
    let window = needs.iter().map(|need| need.window).collect::<Option<Vec<_>>>();
    let window = window.and_then(|all| all.into_iter().max());
    let sample_query = monitoring_tsdb::SampleQuery {
        from: needs.iter().map(|need| need.from).min().unwrap_or_default(),
        to: needs.iter().map(|need| need.to).max().unwrap_or_default(),
        any_of: needs.into_iter().map(|need| need.matchers).collect::<BTreeSet<Vec<Matcher>>>().into_iter().collect(),
        // If the query only reads samples near each step, fetch only those.
        step: window.map_or(0, |_| grid.step),
        window: window.unwrap_or_default(),
        ..permitted
    };
    SeriesSelector::new(&sample_query)?;
    Ok(sample_query)
}

/// Collects the samples from all nodes, still encoded. A query without selectors needs none.
async fn fetch(req: &MonitoringRequest<'_>, sample_query: monitoring_tsdb::SampleQuery) -> Result<Encoded, ApiError> {
    if sample_query.any_of.is_empty() {
        return Ok(Encoded::default());
    }
    let records = req.shared.monitoring.records()?;
    fan_out::encoded(&*records, &req.tenant, &NodeQuery::Metrics(sample_query)).await
}

/// Finds the series that `match[]` selects, and builds the response from their labels with `data`.
async fn labels(
    req: &MonitoringRequest<'_>,
    data: impl FnOnce(&BTreeSet<Labels>) -> Value + Send + 'static,
) -> Result<Vec<u8>, Failure> {
    let now = clock::now();
    let time = |name: &str, default: Timestamp| {
        times::time(&req.query, name, now).map(|time| time.unwrap_or(default).as_millisecond())
    };
    let from = time("start", now.saturating_sub(LABELS_RANGE).unwrap_or(now))?;
    let to = time("end", now)?;

    let selectors: Vec<String> = req.query.all("match[]").map(str::to_owned).collect();
    let permitted = permitted(req).await?;

    let planning = req.evaluate(move |_| {
        let grid = Grid { start: to, step: 1, count: 1 };
        let mut needs = Vec::new();
        for selector in selectors {
            needs.extend(Query::parse(&selector)?.needs(grid));
        }
        if needs.is_empty() {
            needs.push(DataRequirement { matchers: Vec::new(), from, to, window: None });
        }
        sample_query(permitted, needs, grid)
    });
    let sample_query =
        monitoring_tsdb::SampleQuery { from, to, step: 0, window: 0, only_labels: true, ..planning.await?? };

    let mut encoded = fetch(req, sample_query).await?;
    let mut visibility = Visibility::of(req).await?;
    let listing = req.evaluate(move |budget| {
        let all = samples::label_sets(&mut encoded, &mut visibility, budget)?;
        Ok::<_, QueryError>(success(data(&all), &encoded.warnings))
    });
    Ok(listing.await??)
}

/// Infers metric types from their names.
fn metadata(label_sets: &BTreeSet<Labels>) -> Value {
    let names: BTreeSet<&String> = label_sets.iter().filter_map(|labels| labels.get(NAME)).collect();
    let kind = |name: &str| if name.ends_with("_total") { "counter" } else { "gauge" };
    let entry = |name: &String| (name.clone(), json!([{ "type": kind(name), "help": "", "unit": "" }]));
    Value::Object(names.into_iter().map(entry).collect())
}
