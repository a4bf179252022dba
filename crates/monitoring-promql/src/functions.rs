//! PromQL functions.
//!
//! See <https://prometheus.io/docs/prometheus/latest/querying/functions/>.

use std::collections::{BTreeMap, BTreeSet};

use api::matcher::{MatcherError, Operator};
use regex::bytes::Captures;

use crate::aggregate::SORT_WORK;
use crate::ast::Expr;
use crate::run::{Evaluator, Matrix, distinct};
use crate::series::rows_bytes;
use crate::window::{self, WINDOWS, Window};
use crate::{Grid, Labels, QueryError, Row, Value};

/// The label with a bucket's upper bound.
const BUCKET: &str = "le";

/// Longest label value that `label_replace` or `label_join` may produce. Nested calls would otherwise grow it exponentially.
const LABEL_BYTES_MAX: usize = 4 << 10;

/// A function of one value.
type Maths = fn(f64) -> f64;

/// The elementwise math functions.
const MATHS: &[(&str, Maths)] = &[
    ("abs", f64::abs),
    ("ceil", f64::ceil),
    ("floor", f64::floor),
    ("exp", f64::exp),
    ("ln", f64::ln),
    ("log2", f64::log2),
    ("log10", f64::log10),
    ("sqrt", f64::sqrt),
    ("sgn", |value| if value == 0.0 || value.is_nan() { value } else { value.signum() }),
];

/// A function name and its arguments.
struct Call<'a> {
    name: &'a str,
    arguments: &'a [Expr],
}

/// Evaluates a call.
type Function = fn(&Evaluator<'_>, &Call<'_>, Grid) -> Result<Value, QueryError>;

/// The remaining functions.
const OTHERS: &[(&str, Function)] = &[
    ("absent", absent),
    ("absent_over_time", absent),
    ("clamp", |evaluator, call, grid| clamped(evaluator, call, grid, [Some(1), Some(2)])),
    ("clamp_max", |evaluator, call, grid| clamped(evaluator, call, grid, [None, Some(1)])),
    ("clamp_min", |evaluator, call, grid| clamped(evaluator, call, grid, [Some(1), None])),
    ("histogram_quantile", histogram_quantile),
    ("label_join", label_join),
    ("label_replace", label_replace),
    ("round", round),
    ("scalar", scalar),
    ("sort", |evaluator, call, grid| sorted(evaluator, call, grid, false)),
    ("sort_desc", |evaluator, call, grid| sorted(evaluator, call, grid, true)),
    ("time", |_, _, grid| Ok(Value::Scalar(grid.times().map(|at| at as f64 / 1000.0).collect()))),
    ("vector", |evaluator, call, grid| {
        let values = evaluator.scalar(argument(call, 0)?, grid)?.into_iter().map(Some).collect();
        Ok(Value::Vector(vec![Row { labels: Labels::new(), values }]))
    }),
];

pub(crate) fn is_known(name: &str) -> bool {
    let windows = WINDOWS.iter().map(|(known, ..)| known);
    let maths = MATHS.iter().map(|(known, _)| known);
    windows.chain(maths).chain(OTHERS.iter().map(|(known, _)| known)).any(|known| *known == name)
}

pub(crate) fn run(evaluator: &Evaluator<'_>, name: &str, arguments: &[Expr], grid: Grid) -> Result<Value, QueryError> {
    let call = &Call { name, arguments };
    if let Some(function) = WINDOWS.iter().find(|(known, ..)| *known == name) {
        return over_time(evaluator, call, grid, function).map(Value::Vector);
    }
    if let Some((_, compute)) = MATHS.iter().find(|(known, _)| *known == name) {
        let rows = evaluator.vector(argument(call, 0)?, grid)?;
        return distinct(rows.into_iter().map(|row| row.unnamed(compute))).map(Value::Vector);
    }

    let other = OTHERS.iter().find(|(known, _)| *known == name);
    let (_, function) = other.ok_or_else(|| QueryError::Unsupported(format!("the function {name:?}")))?;
    function(evaluator, call, grid)
}

fn argument<'a>(call: &Call<'a>, index: usize) -> Result<&'a Expr, QueryError> {
    let missing = || QueryError::Parse(format!("{}() lacks an argument", call.name));
    call.arguments.get(index).ok_or_else(missing)
}

fn text(evaluator: &Evaluator<'_>, call: &Call<'_>, index: usize, grid: Grid) -> Result<String, QueryError> {
    match evaluator.value(argument(call, index)?, grid)? {
        Value::Text(text) => Ok(text),
        _ => Err(QueryError::Parse(format!("{}(): text is expected", call.name))),
    }
}

/// Evaluates a function of a range vector, such as `rate`, for each series and step.
fn over_time(
    evaluator: &Evaluator<'_>,
    call: &Call<'_>,
    grid: Grid,
    function: &window::Function,
) -> Result<Vec<Row>, QueryError> {
    let (name, keeps_name, compute) = function;
    let weight = if *name == "quantile_over_time" { SORT_WORK } else { 1 };

    // The range vector is the first or second argument, and the other is a scalar.
    let is_range = |argument: &&Expr| matches!(argument, Expr::Range(..) | Expr::Subquery(_));
    let operand = call.arguments.iter().find(is_range);
    let operand =
        operand.ok_or_else(|| QueryError::Parse(format!("{}() is about a range, such as metric[5m]", call.name)))?;
    let number = match call.arguments.iter().find(|argument| !is_range(argument)) {
        Some(number) => evaluator.scalar(number, grid)?,
        None => vec![0.0; grid.count],
    };
    let Matrix { series: matrix, range, back } = evaluator.matrix(operand, grid)?;

    let mut rows = Vec::new();
    for series in matrix {
        let held = evaluator.budget.held();

        // Covers the copy without gaps, and a function's copy of one window.
        evaluator.budget.reserve(series.points.len() * 2 * size_of::<(i64, f64)>())?;
        evaluator.budget.release_to(held);

        let mut points = Vec::with_capacity(series.points.len());
        points.extend(series.points.iter().filter_map(|(at, value)| Some((*at, (*value)?))));
        let windows = || windows(&points, grid.before(back), range);

        // Windows overlap, so their total size can be the product of the steps and the points.
        evaluator.budget.spend(grid.count)?;
        evaluator.budget.spend(windows().map(|window| window.points.len()).sum::<usize>().saturating_mul(weight))?;

        let values = windows()
            .zip(&number)
            .map(|(window, number)| if window.points.is_empty() { None } else { compute(&window, *number) });
        let row = evaluator.row(&series.labels, grid, values)?;
        rows.extend(row.map(|row| if *keeps_name { row } else { row.unnamed(|value| value) }));
    }

    distinct(rows.into_iter())
}

/// For each step, the points within `range` before it.
fn windows(points: &[(i64, f64)], grid: Grid, range: i64) -> impl Iterator<Item = Window<'_>> {
    let mut from = 0;
    let mut to = 0;
    grid.times().map(move |end| {
        let start = end - range;
        from += points[from..].partition_point(|(time, _)| *time <= start);
        to = to.max(from);
        to += points[to..].partition_point(|(time, _)| *time <= end);
        Window { points: &points[from..to], start, end }
    })
}

/// Returns 1 at the steps without any value, with the labels of the selector's equality matchers.
fn absent(evaluator: &Evaluator<'_>, call: &Call<'_>, grid: Grid) -> Result<Value, QueryError> {
    let operand = argument(call, 0)?;
    let rows = match call.name {
        "absent" => evaluator.vector(operand, grid)?,
        _ => over_time(evaluator, call, grid, &("", false, |_, _| Some(1.0)))?,
    };
    let matchers = match operand {
        Expr::Selector(selector) | Expr::Range(selector, _) => selector.matchers.clone(),
        _ => Vec::new(),
    };

    let mut labels = Labels::new();
    let mut seen = BTreeSet::new();
    for matcher in matchers.into_iter().filter(|matcher| matcher.label != crate::NAME) {
        // As in Prometheus, a further matcher for the same label removes it.
        let is_first_equality = matcher.operator == Operator::Is && seen.insert(matcher.label.clone());
        set(&mut labels, &matcher.label, if is_first_equality { matcher.value } else { String::new() });
    }

    let values: Vec<Option<f64>> =
        (0..grid.count).map(|step| rows.iter().all(|row| row.values[step].is_none()).then_some(1.0)).collect();
    let is_some = values.iter().any(Option::is_some);
    let row = Row { labels, values };
    Ok(Value::Vector(if is_some { vec![row] } else { Vec::new() }))
}

/// Evaluates `clamp`, `clamp_min` or `clamp_max`. `ends` holds the indexes of the arguments with the lower and the
/// upper bound, or `None` for a side without a bound.
fn clamped(
    evaluator: &Evaluator<'_>,
    call: &Call<'_>,
    grid: Grid,
    ends: [Option<usize>; 2],
) -> Result<Value, QueryError> {
    let rows = evaluator.vector(argument(call, 0)?, grid)?;
    let end = |index: Option<usize>, or: f64| match index {
        Some(index) => evaluator.scalar(argument(call, index)?, grid),
        None => Ok(vec![or; grid.count]),
    };
    let low = end(ends[0], f64::NEG_INFINITY)?;
    let high = end(ends[1], f64::INFINITY)?;

    let rows = rows.into_iter().map(|mut row| {
        for (value, (low, high)) in row.values.iter_mut().zip(low.iter().zip(&high)) {
            *value = value.filter(|_| low <= high).map(|value| value.max(*low).min(*high));
        }
        row.unnamed(|value| value)
    });
    distinct(rows).map(Value::Vector)
}

fn round(evaluator: &Evaluator<'_>, call: &Call<'_>, grid: Grid) -> Result<Value, QueryError> {
    let rows = evaluator.vector(argument(call, 0)?, grid)?;
    let to = match call.arguments.get(1) {
        Some(to) => evaluator.scalar(to, grid)?.first().copied().unwrap_or(1.0),
        None => 1.0,
    };

    // Halves round up. Use the inverse, because a value such as 0.1 is not exact.
    let inverse = 1.0 / to;
    distinct(rows.into_iter().map(|row| row.unnamed(|value| (value * inverse + 0.5).floor() / inverse)))
        .map(Value::Vector)
}

/// Returns the only value at each step, or NaN if there is none or more than one.
fn scalar(evaluator: &Evaluator<'_>, call: &Call<'_>, grid: Grid) -> Result<Value, QueryError> {
    let rows = evaluator.vector(argument(call, 0)?, grid)?;
    let value = |step: usize| {
        let mut present = rows.iter().filter_map(|row| row.values[step]);
        present.next().filter(|_| present.next().is_none()).unwrap_or(f64::NAN)
    };
    Ok(Value::Scalar((0..grid.count).map(value).collect()))
}

fn sorted(evaluator: &Evaluator<'_>, call: &Call<'_>, grid: Grid, is_descending: bool) -> Result<Value, QueryError> {
    let mut rows = evaluator.vector(argument(call, 0)?, grid)?;
    let last = |row: &Row| row.values.last().copied().flatten().unwrap_or(f64::NAN);
    rows.sort_by(|one, other| last(one).total_cmp(&last(other)));
    if is_descending {
        rows.reverse();
    }
    Ok(Value::Vector(rows))
}

/// Evaluates `label_replace(vector, target, replacement, source, pattern)`.
fn label_replace(evaluator: &Evaluator<'_>, call: &Call<'_>, grid: Grid) -> Result<Value, QueryError> {
    let mut rows = evaluator.vector(argument(call, 0)?, grid)?;
    let mut texts = Vec::new();
    for index in 1..5 {
        texts.push(text(evaluator, call, index, grid)?);
    }
    let [target, replacement, source, pattern] = &texts[..] else { return Ok(Value::Vector(rows)) };

    let regex = evaluator.regexes.borrow_mut().anchored(pattern).map_err(|error| match error {
        MatcherError::Expression(..) => {
            QueryError::Failed(format!("invalid regular expression in label_replace(): {pattern}"))
        }
        MatcherError::LimitExceeded(_) => error.into(),
    })?;

    for row in &mut rows {
        let value = row.labels.get(source).map_or("", String::as_str);
        evaluator.budget.spend(value.len() + replacement.len())?;
        if let Some(found) = regex.captures(value.as_bytes()) {
            let label_value = expanded(evaluator, &found, replacement, value.len())?;
            reserve_label(evaluator, call, target, label_value.len())?;
            set(&mut row.labels, target, label_value);
        }
    }

    distinct(rows.into_iter()).map(Value::Vector)
}

/// Expands `$1` and the like, after checking that the longest possible result fits in the budget.
fn expanded(
    evaluator: &Evaluator<'_>,
    found: &Captures<'_>,
    template: &str,
    longest: usize,
) -> Result<String, QueryError> {
    let held = evaluator.budget.held();
    let mut label_value = Vec::new();
    evaluator.budget.reserve(template.len() + template.matches('$').count() * longest)?;
    found.expand(template.as_bytes(), &mut label_value);
    evaluator.budget.release_to(held);
    Ok(String::from_utf8_lossy(&label_value).into_owned())
}

/// Evaluates `label_join(vector, target, separator, source...)`.
fn label_join(evaluator: &Evaluator<'_>, call: &Call<'_>, grid: Grid) -> Result<Value, QueryError> {
    let mut rows = evaluator.vector(argument(call, 0)?, grid)?;
    let target = text(evaluator, call, 1, grid)?;
    let separator = text(evaluator, call, 2, grid)?;
    let source =
        (3..call.arguments.len()).map(|index| text(evaluator, call, index, grid)).collect::<Result<Vec<_>, _>>()?;

    for row in &mut rows {
        evaluator.budget.spend(source.len() * SORT_WORK)?;
        let values: Vec<&str> = source.iter().map(|name| row.labels.get(name).map_or("", String::as_str)).collect();
        let separators = separator.len() * values.len().saturating_sub(1);
        reserve_label(evaluator, call, &target, values.iter().map(|value| value.len()).sum::<usize>() + separators)?;
        let label_value = values.join(&separator);
        set(&mut row.labels, &target, label_value);
    }

    distinct(rows.into_iter()).map(Value::Vector)
}

/// Charges for a new label whose value has this length.
fn reserve_label(evaluator: &Evaluator<'_>, call: &Call<'_>, name: &str, length: usize) -> Result<(), QueryError> {
    if length > LABEL_BYTES_MAX {
        let why = format!("{}() would produce a label value of more than {LABEL_BYTES_MAX} bytes", call.name);
        return Err(QueryError::Failed(why));
    }
    evaluator.budget.reserve(name.len() + length)
}

/// Sets a label, or removes it if the value is empty.
fn set(labels: &mut Labels, name: &str, value: String) {
    if value.is_empty() {
        labels.remove(name);
    } else {
        labels.insert(name.to_owned(), value);
    }
}

/// A bucket's upper bound and its count at each step.
type Bucket = (f64, Vec<Option<f64>>);

/// Evaluates `histogram_quantile(fraction, buckets)`. Series that differ only in `le` form one histogram.
fn histogram_quantile(evaluator: &Evaluator<'_>, call: &Call<'_>, grid: Grid) -> Result<Value, QueryError> {
    let fractions = evaluator.scalar(argument(call, 0)?, grid)?;
    let rows = evaluator.vector(argument(call, 1)?, grid)?;
    evaluator.budget.spend(rows_bytes(&rows) / 2)?;

    let mut histograms: BTreeMap<Labels, Vec<Bucket>> = BTreeMap::new();
    for mut row in rows {
        row.labels.remove(crate::NAME);
        let upper_bound = row.labels.remove(BUCKET).and_then(|text| text.parse().ok());
        if let Some(upper_bound) = upper_bound {
            histograms.entry(row.labels).or_default().push((upper_bound, row.values));
        }
    }

    let rows = histograms.into_iter().map(|(labels, mut buckets)| {
        buckets.sort_by(|(one, _), (other, _)| one.total_cmp(other));
        let values = fractions.iter().enumerate().map(|(step, fraction)| {
            // Bounds can be equal but spelled differently, such as "1" and "1.0".
            let merged = buckets.chunk_by(|(one, _), (other, _)| one == other).filter_map(|equal| {
                Some((
                    equal[0].0,
                    equal.iter().filter_map(|(_, counts)| counts[step]).reduce(|sum, count| sum + count)?,
                ))
            });
            let present: Vec<(f64, f64)> = merged.collect();
            (!present.is_empty()).then(|| bucket_quantile(&present, *fraction))
        });
        Row { values: values.collect(), labels }
    });

    Ok(Value::Vector(rows.filter(|row| row.values.iter().any(Option::is_some)).collect()))
}

/// Returns a quantile by linear interpolation within a bucket. `buckets` holds ascending upper bounds with cumulative
/// counts.
fn bucket_quantile(buckets: &[(f64, f64)], fraction: f64) -> f64 {
    if fraction.is_nan() {
        return f64::NAN;
    }
    if fraction < 0.0 {
        return f64::NEG_INFINITY;
    }
    if fraction > 1.0 {
        return f64::INFINITY;
    }

    // Without a `+Inf` bucket, the total is unknown.
    let has_total = matches!(buckets, [.., _, (end, total)] if *end == f64::INFINITY && *total > 0.0);
    if !has_total {
        return f64::NAN;
    }

    // Enforce monotonic counts, because a bucket that was scraped slightly later may exceed a larger one.
    let mut highest = 0.0_f64;
    let buckets: Vec<(f64, f64)> = buckets
        .iter()
        .map(|(end, count)| {
            highest = highest.max(*count);
            (*end, highest)
        })
        .collect();

    let last = buckets.len() - 1;
    let rank = fraction * buckets[last].1;
    let found = buckets[..last].iter().position(|(_, count)| *count >= rank).unwrap_or(last);
    if found == last {
        // The `+Inf` bucket has no width to interpolate in.
        return buckets[last - 1].0;
    }

    let (end, count) = buckets[found];
    if found == 0 && end <= 0.0 {
        return end;
    }
    let (start, below) = if found == 0 { (0.0, 0.0) } else { buckets[found - 1] };
    start + (end - start) * ((rank - below) / (count - below))
}
