//! Lines counted: `sum by (level) (count_over_time({app="web"}[1m]))`. Main functions: [`instant`], [`range`].
//!
//! Nodes count their own lines; what a query makes of the counts is Prometheus' language, and worked out as such.

use std::collections::{BTreeMap, BTreeSet};

use ::logs::{
    LINES_MAX, Question,
    count::{self, Count, Counts, Tally},
    logql::{self, Counted},
};
use jiff::{SignedDuration, Timestamp};
use promql::{Grid, Labels, NAME, Query, Series, Value as Figures};

use super::{
    super::{Asked, events, gather, prometheus, times},
    Found, Scope, labels, refused, span,
};
use crate::status::ApiError;

/// Steps of a range, where it does not say how far apart they are; Loki's own.
const STEPS_DEFAULT: i64 = 250;

/// Most steps of a range; Loki's own.
const STEPS_MAX: i64 = 11_000;

const NANOS: i64 = 1_000_000;

/// What a query says at one moment.
pub(super) async fn instant(asked: &Asked<'_>, query: &str) -> Result<Found, ApiError> {
    let now = clock::now();
    let at = times::time(&asked.query, "time", now)?.unwrap_or(now);
    let grid = Grid { start: at.as_millisecond(), step: 1, count: 1 };
    at_once(asked, query, grid).await
}

/// What it says over a range.
pub(super) async fn range(asked: &Asked<'_>, query: &str) -> Result<Found, ApiError> {
    let grid = grid(asked)?;
    let (found, told) = run(asked, query, grid).await?;
    Ok((prometheus::over_time(found, grid), told))
}

async fn at_once(asked: &Asked<'_>, query: &str, grid: Grid) -> Result<Found, ApiError> {
    let (found, told) = run(asked, query, grid).await?;
    Ok((prometheus::instantly(found, grid), told))
}

fn grid(asked: &Asked<'_>) -> Result<Grid, ApiError> {
    let (since, until) = span(asked)?;
    let (start, end) = (since.as_millisecond(), until.as_millisecond());
    let step = match asked.query.get("step") {
        None => ((end - start) / STEPS_DEFAULT).max(1000),
        Some(text) => {
            let seconds = text.parse().ok().or_else(|| Some(text.parse::<SignedDuration>().ok()?.as_secs_f64()));
            let step = seconds.map(|seconds: f64| (seconds * 1000.0) as i64).filter(|step| *step > 0);
            step.ok_or_else(|| ApiError::bad_request(format!("step: {text:?} is no duration such as 15s")))?
        }
    };
    let count = (end - start).div_euclid(step) + 1;
    match usize::try_from(count) {
        Ok(count) if count as i64 <= STEPS_MAX => Ok(Grid { start, step, count }),
        Ok(_) => {
            Err(ApiError::bad_request(format!("step: there are more than {STEPS_MAX} of them: give a larger one")))
        }
        Err(_) => Err(ApiError::bad_request("end: it is before start")),
    }
}

/// How many bytes were written in a time, by the labels that are asked for.
pub(super) async fn volume(asked: &Asked<'_>, query: &str) -> Result<Found, ApiError> {
    let (since, until) = span(asked)?;
    let range = until.duration_since(since).as_secs().max(1);
    let grid = Grid { start: until.as_millisecond(), step: 1, count: 1 };
    at_once(asked, &of_volume(asked, query, range)?, grid).await
}

/// The same for each step.
pub(super) async fn volumes(asked: &Asked<'_>, query: &str) -> Result<Found, ApiError> {
    range(asked, &of_volume(asked, query, (grid(asked)?.step / 1000).max(1))?).await
}

fn of_volume(asked: &Asked<'_>, query: &str, seconds: i64) -> Result<String, ApiError> {
    let (matchers, _) = logql::parse(query).map_err(|error| refused(&error))?;
    let named = asked.query.get("targetLabels").filter(|labels| !labels.is_empty()).map(ToOwned::to_owned);
    let labels = named.unwrap_or_else(|| matchers.iter().map(|one| one.label.as_str()).collect::<Vec<_>>().join(","));
    let limit = asked.query.get("limit").and_then(|limit| limit.parse::<usize>().ok()).unwrap_or(100);
    Ok(format!("topk({limit}, sum by ({labels}) (bytes_over_time({query}[{seconds}s])))"))
}

async fn run(asked: &Asked<'_>, query: &str, grid: Grid) -> Result<(Figures, Vec<String>), ApiError> {
    let (left, counts) = logql::numbers(query).map_err(|error| refused(&error))?;
    let refuse = |error: promql::QueryError| ApiError::bad_request(error.to_string());
    let parsed = Query::parse(&left).map_err(refuse)?;
    let level = ["detected_level", "level"].into_iter().find(|label| left.contains(label));
    let (mut figures, mut told) = (Vec::new(), BTreeSet::new());
    for (place, counted) in counts.into_iter().enumerate() {
        let (series, warnings) = series(asked, &logql::name(place), counted, level, grid).await?;
        figures.extend(series);
        told.extend(warnings);
    }
    let running = tokio::task::spawn_blocking(move || parsed.run(grid, &figures));
    let mut found = running.await.map_err(ApiError::internal)?.map_err(refuse)?;
    if let Figures::Vector(rows) = &mut found {
        // The name was only ours.
        rows.iter_mut().for_each(|row| drop(row.labels.remove(NAME)));
    }
    Ok((found, told.into_iter().collect()))
}

/// What was counted, as figures of this name with a value for each step.
async fn series(
    asked: &Asked<'_>,
    name: &str,
    counted: Counted,
    level: Option<&str>,
    grid: Grid,
) -> Result<(Vec<Series>, Vec<String>), ApiError> {
    let Counted { matchers, filters, range, offset, bytes, per_second } = counted;
    let scope = Scope::of(asked, matchers, filters, false).await?;
    let nanos = |duration: SignedDuration| i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
    let count = Count {
        start: grid.start.saturating_mul(NANOS).saturating_sub(nanos(offset)),
        step: grid.step.saturating_mul(NANOS),
        steps: grid.count,
        range: nanos(range),
        bytes,
        levels: level.is_some(),
        ..Count::default()
    };
    let by = if per_second { range.as_secs_f64() } else { 1.0 };
    let mut all: BTreeMap<Labels, Vec<f64>> = BTreeMap::new();
    let (counts, told) = counts(asked, &scope, count).await?;
    for one in counts.series {
        let mut labels = labels(&one.source, one.is_error);
        labels.insert(NAME.to_owned(), name.to_owned());
        labels.extend(level.map(|label| (label.to_owned(), one.level)));
        let values = all.entry(labels).or_insert_with(|| vec![0.0; grid.count]);
        one.values.into_iter().for_each(|(step, value)| values[step] += value as f64 / by);
    }
    // Where nothing was written there is no number.
    let points =
        |values: Vec<f64>| grid.times().zip(values).map(|(at, value)| (at, Some(value).filter(|value| *value > 0.0)));
    Ok((all.into_iter().map(|(labels, values)| Series { labels, points: points(values).collect() }).collect(), told))
}

async fn counts(asked: &Asked<'_>, scope: &Scope, count: Count) -> Result<(Counts, Vec<String>), ApiError> {
    let (mut all, mut told) = (Counts::default(), Vec::new());
    if let Some(lines) = &scope.lines {
        let ask = super::super::Question::Counts(Count { lines: lines.clone(), ..count.clone() });
        let records = asked.shared.archive.records()?;
        told = gather::all(&*records, &ask, (gather::read, Counts::extend), |part| all.extend(part)).await?;
    }
    let span: Option<(Timestamp, Timestamp)> = Tally::span(&count);
    if let (Some(events), Some((since, until))) = (&scope.events, span) {
        let how = Question { since: Some(since), until: Some(until), limit: LINES_MAX, newest: true, ..events.clone() };
        let (found, warnings) = events::search(asked, events::newest(asked).await?, &how).await?;
        all.extend(count::of(&found, &count));
        told.extend(warnings);
    }
    // A node elsewhere may be wrong about its places.
    all.series.iter_mut().for_each(|one| one.values.retain(|(step, _)| *step < count.steps));
    Ok((all, told))
}
