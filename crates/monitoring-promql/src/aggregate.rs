//! Aggregation operators, such as `sum by (pod) (...)`.

use std::collections::BTreeMap;

use crate::ast::{Aggregate, Grouping};
use crate::run::Evaluator;
use crate::statistics::{mean, sum, variance};
use crate::{Grid, Labels, NAME, QueryError, Row, labels_bytes};

/// Work of sorting or looking up one value, relative to reading it.
pub(crate) const SORT_WORK: usize = 8;

/// Aggregates the values of a group, given the operator's parameter.
type Fold = fn(&[f64], f64) -> f64;

const FOLDS: &[(&str, Fold)] = &[
    ("sum", |values, _| sum(values.iter().copied())),
    ("avg", |values, _| mean(values.iter().copied())),
    ("min", |values, _| values.iter().copied().fold(f64::NAN, f64::min)),
    ("max", |values, _| values.iter().copied().fold(f64::NAN, f64::max)),
    ("count", |values, _| values.len() as f64),
    ("group", |_, _| 1.0),
    ("stddev", |values, _| variance(values.iter().copied()).sqrt()),
    ("stdvar", |values, _| variance(values.iter().copied())),
    ("quantile", quantile),
];

/// The operators that select series, and whether they select the largest.
const SELECTORS: &[(&str, bool)] = &[("topk", true), ("bottomk", false)];

pub(crate) fn is_known(name: &str) -> bool {
    FOLDS.iter().any(|(known, _)| *known == name) || SELECTORS.iter().any(|(known, _)| *known == name)
}

/// Returns whether the operator takes a parameter.
pub(crate) fn has_parameter(name: &str) -> bool {
    name == "quantile" || SELECTORS.iter().any(|(known, _)| *known == name)
}

/// Returns a quantile of the values, interpolating between the two nearest.
pub(crate) fn quantile(values: &[f64], fraction: f64) -> f64 {
    if values.is_empty() || fraction.is_nan() {
        return f64::NAN;
    }
    if fraction < 0.0 {
        return f64::NEG_INFINITY;
    }
    if fraction > 1.0 {
        return f64::INFINITY;
    }

    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = fraction * (sorted.len() - 1) as f64;
    let low = rank.floor() as usize;
    let high = rank.ceil() as usize;
    sorted[low] + (sorted[high] - sorted[low]) * rank.fract()
}

/// Returns the labels that identify a series' group.
fn group_labels(labels: &Labels, grouping: Option<&Grouping>) -> Labels {
    let keeps = |name: &String| match grouping {
        None => false,
        Some(Grouping { is_only: true, labels }) => labels.contains(name),
        Some(Grouping { labels, .. }) => name != NAME && !labels.contains(name),
    };
    labels.iter().filter(|(name, _)| keeps(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Evaluates an aggregation: one row per group or, for `topk` and `bottomk`, the selected rows of each group.
pub(crate) fn run(evaluator: &Evaluator<'_>, aggregate: &Aggregate, grid: Grid) -> Result<Vec<Row>, QueryError> {
    let rows = evaluator.vector(&aggregate.expr, grid)?;
    let parameter = match &aggregate.parameter {
        Some(parameter) => evaluator.scalar(parameter, grid)?,
        None => vec![0.0; grid.count],
    };

    let weight = if has_parameter(&aggregate.name) { SORT_WORK } else { 1 };
    evaluator.budget.spend(rows.len() * grid.count * weight)?;

    let mut groups: BTreeMap<Labels, Vec<Row>> = BTreeMap::new();
    for row in rows {
        evaluator.budget.reserve(labels_bytes(&row.labels))?;
        groups.entry(group_labels(&row.labels, aggregate.grouping.as_ref())).or_default().push(row);
    }

    if let Some((_, largest)) = SELECTORS.iter().find(|(known, _)| *known == aggregate.name) {
        return Ok(groups.into_values().flat_map(|rows| select_top(rows, &parameter, *largest)).collect());
    }

    let fold = FOLDS.iter().find(|(known, _)| *known == aggregate.name).map(|(_, fold)| fold);
    let fold = fold.ok_or_else(|| QueryError::Unsupported(aggregate.name.clone()))?;
    let folded = groups.into_iter().map(|(labels, rows)| {
        let values = parameter.iter().enumerate().map(|(step, parameter)| {
            let all: Vec<f64> = rows.iter().filter_map(|row| row.values[step]).collect();
            (!all.is_empty()).then(|| fold(&all, *parameter))
        });
        Row { values: values.collect(), labels }
    });
    Ok(folded.collect())
}

/// Keeps the `count` largest or smallest values at each step. Series are ordered by their value at the last step.
fn select_top(mut rows: Vec<Row>, count: &[f64], largest: bool) -> Vec<Row> {
    let order = |one: f64, other: f64| match (one.is_nan(), other.is_nan()) {
        (false, false) if largest => other.total_cmp(&one),
        (false, false) => one.total_cmp(&other),
        // NaN sorts last.
        (one_is_nan, other_is_nan) => one_is_nan.cmp(&other_is_nan),
    };

    for (step, count) in count.iter().enumerate() {
        let mut present: Vec<(usize, f64)> =
            rows.iter().enumerate().filter_map(|(at, row)| Some((at, row.values[step]?))).collect();
        present.sort_by(|(_, one), (_, other)| order(*one, *other));
        present.iter().skip(count.max(0.0) as usize).for_each(|(at, _)| rows[*at].values[step] = None);
    }

    rows.retain(|row| row.values.iter().any(Option::is_some));
    let last = |row: &Row| row.values.last().copied().flatten().unwrap_or(f64::NAN);
    rows.sort_by(|one, other| order(last(one), last(other)));
    rows
}
