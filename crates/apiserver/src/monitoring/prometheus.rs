//! The Prometheus HTTP API over the monitoring history of all nodes, under `/mesh/prometheus/api/v1`. The data source
//! URL is `https://<node>:6443/mesh/prometheus`. See <https://prometheus.io/docs/prometheus/latest/querying/api/>.
//!
//! A user who may run `kubectl top` for nodes, or for the pods of a namespace, may also read their history.

use std::collections::BTreeSet;

use api::matcher::Matcher;
use history::Choice;
use http::Response;
use jiff::{SignedDuration, Timestamp};
use promql::{Grid, Labels, NAME, Need, Query, QueryError};
use serde_json::{Value, json};

use super::{
    Asked,
    encode::{self, QueryKind},
    fan_out::{self, Encoded},
    permissions::{self, Readable},
    rules, samples,
    state_metrics::Sight,
    times,
};
use crate::{
    authorizer,
    http::{accept::Encoding, body::ReplyBody},
    node_client::monitoring::Question,
    response::render,
    status::ApiError,
};

/// The maximum number of steps in a range, as in Prometheus.
const STEPS_MAX: i64 = 11_000;

/// The default time range for series and label requests.
const LABELS_RANGE: SignedDuration = SignedDuration::from_hours(1);

/// An error, reported either in Prometheus' format or as a Kubernetes Status.
enum Failure {
    Told(u16, &'static str, String),
    Api(ApiError),
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        match error.code() {
            400 => Self::Told(400, "bad_data", error.to_string()),
            422 => Self::Told(422, "execution", error.to_string()),
            504 => Self::Told(503, "timeout", error.to_string()),
            _ => Self::Api(error),
        }
    }
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Parse(_) | QueryError::Unsupported(_) => Self::Told(400, "bad_data", error.to_string()),
            QueryError::Failed(_) | QueryError::TooMuch | QueryError::TooLarge => {
                Self::Told(422, "execution", error.to_string())
            }
            QueryError::Cancelled => Self::Told(503, "canceled", error.to_string()),
        }
    }
}

/// Handles a Prometheus API request.
pub(super) async fn answer(asked: Asked<'_>, path: &[&str]) -> Result<Response<ReplyBody>, ApiError> {
    let result = match path {
        ["query"] => run(&asked, QueryKind::Instant).await,
        ["query_range"] => run(&asked, QueryKind::Range).await,
        ["series"] => labels(&asked, |all| json!(all)).await,
        ["labels"] => labels(&asked, |all| json!(all.iter().flat_map(Labels::keys).collect::<BTreeSet<_>>())).await,
        ["label", name, "values"] => {
            let name = (*name).to_owned();
            labels(&asked, move |all| json!(all.iter().filter_map(|labels| labels.get(&name)).collect::<BTreeSet<_>>()))
                .await
        }
        ["metadata"] => labels(&asked, metadata).await,
        // Requested when a data source is set up. Alerts and exemplars are not supported, so the results are empty.
        ["query_exemplars"] => Ok(success(json!([]), &[])),
        ["rules"] => Ok(success(json!({ "groups": [] }), &[])),
        ["alerts"] => Ok(success(json!({ "alerts": [] }), &[])),
        ["format_query"] => {
            let text = asked.query.get("query").unwrap_or_default();
            Query::parse(text).map(|_| success(json!(text), &[])).map_err(Failure::from)
        }
        // Grafana uses this to detect supported features.
        ["status", "buildinfo"] => Ok(success(json!({ "version": "3.0.0", "revision": "mesh", "goVersion": "" }), &[])),
        _ => return Err(ApiError::no_such_path()),
    };
    let (code, body) = match result {
        Ok(body) => (200, body),
        Err(Failure::Told(code, kind, why)) => (
            code,
            render::encode(Encoding::Json, &json!({ "status": "error", "errorType": kind, "error": why })).into(),
        ),
        Err(Failure::Api(error)) => return Err(error),
    };
    asked.respond(code, "application/json", body)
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
fn grid(asked: &Asked<'_>) -> Result<Grid, Failure> {
    let refuse = |why: String| Failure::Told(400, "bad_data", why);
    let time = |name: &str| -> Result<i64, Failure> {
        let time = times::time(&asked.query, name, clock::now())?;
        Ok(time.ok_or_else(|| refuse(format!("invalid parameter {name:?}: it is missing")))?.as_millisecond())
    };
    let (start, end, step) = (time("start")?, time("end")?, asked.query.get("step").unwrap_or_default());
    let seconds = step.parse().ok().or_else(|| Some(step.parse::<SignedDuration>().ok()?.as_secs_f64()));
    let step = seconds.map_or(0, |seconds: f64| (seconds * 1000.0) as i64);
    if step <= 0 {
        return Err(refuse("invalid parameter \"step\": zero or negative query resolution step widths are not accepted. Try a positive integer".to_owned()));
    }
    if end < start {
        return Err(refuse("invalid parameter \"end\": end timestamp must not be before start time".to_owned()));
    }
    let count = (end - start) / step + 1;
    if count > STEPS_MAX {
        return Err(refuse(format!(
            "exceeded maximum resolution of {STEPS_MAX} points per timeseries. Try decreasing the query resolution (?step=XX)"
        )));
    }
    Ok(Grid { start, step, count: usize::try_from(count).unwrap_or_default() })
}

/// Plans a query, fetches its samples from all nodes and evaluates it.
async fn run(asked: &Asked<'_>, kind: QueryKind) -> Result<Vec<u8>, Failure> {
    let grid = match kind {
        QueryKind::Range => grid(asked)?,
        QueryKind::Instant => {
            let now = clock::now();
            Grid { start: times::time(&asked.query, "time", now)?.unwrap_or(now).as_millisecond(), step: 1, count: 1 }
        }
    };
    let (text, permitted) = (asked.query.get("query").unwrap_or_default().to_owned(), permitted(asked).await?);
    let store = rules::Store::of(asked, permitted.namespaces.clone()).await?;
    let planning = asked.evaluate(move |budget| {
        let mut query = Query::parse(&text)?;
        let warnings = store.expand(&mut query, budget)?;
        let question = question(permitted, query.needs(grid), grid)?;
        Ok::<_, QueryError>((query, question, warnings, budget.held()))
    });
    let (query, question, mut warnings, plan_bytes) = planning.await??;
    let _plan = asked.tenant.reserve(plan_bytes)?;
    let mut encoded = fetch(asked, question).await?;
    let mut sight = Sight::of(asked).await?;
    let evaluating = asked.evaluate(move |budget| {
        let series = samples::load(&mut encoded, &mut sight, budget)?;
        let (value, failed_rules) = query.run(grid, &series, budget)?;
        drop(series);
        budget.release_to(value.bytes());
        warnings.extend(failed_rules.into_iter().chain(encoded.warnings));
        encode::response(value, (kind, grid), &warnings, budget)
    });
    Ok(evaluating.await??)
}

/// A query to the nodes that selects nothing yet, restricted to what the user may read.
async fn permitted(asked: &Asked<'_>) -> Result<history::Question, ApiError> {
    let of_nodes =
        authorizer::request(asked.shared, &permissions::within(&asked.user, permissions::NODE_METRICS, "")).await;
    let Readable { namespaces, created } =
        match permissions::namespaces(asked, permissions::POD_METRICS, BTreeSet::new()).await {
            Err(_) if of_nodes.is_ok() => Readable { namespaces: Some(BTreeSet::new()), ..Readable::default() },
            readable => readable?,
        };
    let created = created.into_iter().map(|(name, created)| (name, created.time.as_millisecond())).collect();
    Ok(history::Question { namespaces, created, without_nodes: of_nodes.is_err(), ..history::Question::default() })
}

/// Adds what a query needs. Compiles its selectors once, so that an invalid query never reaches the nodes.
fn question(permitted: history::Question, needs: Vec<Need>, grid: Grid) -> Result<history::Question, QueryError> {
    let window = needs.iter().map(|need| need.window).collect::<Option<Vec<_>>>();
    let window = window.and_then(|all| all.into_iter().max());
    let question = history::Question {
        from: needs.iter().map(|need| need.from).min().unwrap_or_default(),
        to: needs.iter().map(|need| need.to).max().unwrap_or_default(),
        any_of: needs.into_iter().map(|need| need.matchers).collect::<BTreeSet<Vec<Matcher>>>().into_iter().collect(),
        // If the query only reads samples near each step, fetch only those.
        step: window.map_or(0, |_| grid.step),
        window: window.unwrap_or_default(),
        ..permitted
    };
    Choice::new(&question)?;
    Ok(question)
}

async fn fetch(asked: &Asked<'_>, question: history::Question) -> Result<Encoded, ApiError> {
    if question.any_of.is_empty() {
        return Ok(Encoded::default());
    }
    let records = asked.shared.archive.records()?;
    fan_out::encoded((&*records, &asked.tenant), &Question::Figures(question)).await
}

/// Finds the series that `match[]` selects, and responds with what `data` makes of their labels.
async fn labels(
    asked: &Asked<'_>,
    data: impl FnOnce(&BTreeSet<Labels>) -> Value + Send + 'static,
) -> Result<Vec<u8>, Failure> {
    let now = clock::now();
    let time = |name: &str, or: Timestamp| {
        times::time(&asked.query, name, now).map(|time| time.unwrap_or(or).as_millisecond())
    };
    let (from, to) = (time("start", now.saturating_sub(LABELS_RANGE).unwrap_or(now))?, time("end", now)?);
    let selectors: Vec<String> = asked.query.all("match[]").map(str::to_owned).collect();
    let permitted = permitted(asked).await?;
    let planning = asked.evaluate(move |_| {
        let (grid, mut needs) = (Grid { start: to, step: 1, count: 1 }, Vec::new());
        for selector in selectors {
            needs.extend(Query::parse(&selector)?.needs(grid));
        }
        if needs.is_empty() {
            needs.push(Need { matchers: Vec::new(), from, to, window: None });
        }
        question(permitted, needs, grid)
    });
    let question = history::Question { from, to, step: 0, window: 0, only_labels: true, ..planning.await?? };
    let mut encoded = fetch(asked, question).await?;
    let mut sight = Sight::of(asked).await?;
    let listing = asked.evaluate(move |budget| {
        let all = samples::label_sets(&mut encoded, &mut sight, budget)?;
        Ok::<_, QueryError>(success(data(&all), &encoded.warnings))
    });
    Ok(listing.await??)
}

/// Infers metric types from their names.
fn metadata(all: &BTreeSet<Labels>) -> Value {
    let names: BTreeSet<&String> = all.iter().filter_map(|labels| labels.get(NAME)).collect();
    let kind = |name: &str| if name.ends_with("_total") { "counter" } else { "gauge" };
    let told = |name: &String| (name.clone(), json!([{ "type": kind(name), "help": "", "unit": "" }]));
    Value::Object(names.into_iter().map(told).collect())
}
