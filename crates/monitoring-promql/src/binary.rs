//! Binary operators: arithmetic, comparison, set operations and vector matching.
//!
//! See <https://prometheus.io/docs/prometheus/latest/querying/operators/>.

use std::collections::BTreeMap;

use crate::ast::{Binary, Cardinality, Grouping};
use crate::run::{Evaluator, distinct};
use crate::series::VALUE_BYTES;
use crate::{Grid, Labels, NAME, QueryError, Row, Value, labels_bytes};

/// Operators by their symbol.
type Operators<T> = &'static [(&'static str, fn(f64, f64) -> T)];

const ARITHMETIC: Operators<f64> = &[
    ("+", |left, right| left + right),
    ("-", |left, right| left - right),
    ("*", |left, right| left * right),
    ("/", |left, right| left / right),
    ("%", |left, right| left % right),
    ("^", f64::powf),
    ("atan2", f64::atan2),
];

/// Comparison operators, which filter by default.
const COMPARISONS: Operators<bool> = &[
    ("==", |left, right| left == right),
    ("!=", |left, right| left != right),
    (">", |left, right| left > right),
    ("<", |left, right| left < right),
    (">=", |left, right| left >= right),
    ("<=", |left, right| left <= right),
];

/// An operation on two values.
#[derive(Clone, Copy)]
enum Operation {
    Compute(fn(f64, f64) -> f64),
    /// A comparison that yields 0 or 1.
    Bool(fn(f64, f64) -> bool),
    Filter(fn(f64, f64) -> bool),
}

impl Operation {
    /// Returns `None` for the set operators `and`, `or` and `unless`.
    fn of(binary: &Binary) -> Option<Self> {
        let arithmetic =
            ARITHMETIC.iter().find(|(known, _)| *known == binary.operator).map(|(_, compute)| Self::Compute(*compute));
        arithmetic.or_else(|| {
            let (_, holds) = COMPARISONS.iter().find(|(known, _)| *known == binary.operator)?;
            Some(if binary.is_bool { Self::Bool(*holds) } else { Self::Filter(*holds) })
        })
    }

    /// Returns the result for two values. A filtering comparison returns `original` if it holds, and `None` otherwise.
    fn apply(self, left: f64, right: f64, original: f64) -> Option<f64> {
        match self {
            Self::Compute(compute) => Some(compute(left, right)),
            Self::Bool(holds) => Some(f64::from(u8::from(holds(left, right)))),
            Self::Filter(holds) => holds(left, right).then_some(original),
        }
    }

    fn keeps_name(self) -> bool {
        matches!(self, Self::Filter(_))
    }
}

/// Evaluates both operands, and combines them according to their types.
pub(crate) fn run(evaluator: &Evaluator<'_>, binary: &Binary, grid: Grid) -> Result<Value, QueryError> {
    let sides = (evaluator.value(&binary.left, grid)?, evaluator.value(&binary.right, grid)?);
    let Some(operation) = Operation::of(binary) else {
        let (Value::Vector(left), Value::Vector(right)) = sides else {
            return Err(QueryError::Parse(format!("operator \"{}\" requires instant vectors", binary.operator)));
        };
        reserve_groups(evaluator, left.iter().chain(&right))?;
        return sets(binary, left, right).map(Value::Vector);
    };

    let with_scalar = |rows: Vec<Row>, scalar: &[f64], is_scalar_on_right: bool| {
        let rows = rows.into_iter().map(|mut row| {
            for (value, scalar) in row.values.iter_mut().zip(scalar) {
                *value = value.and_then(|value| match is_scalar_on_right {
                    true => operation.apply(value, *scalar, value),
                    false => operation.apply(*scalar, value, value),
                });
            }
            if operation.keeps_name() { row } else { row.unnamed(|value| value) }
        });
        distinct(present(rows)).map(Value::Vector)
    };

    match sides {
        (Value::Scalar(left), Value::Scalar(right)) => {
            let both = left.into_iter().zip(right);
            Ok(Value::Scalar(both.map(|(one, other)| operation.apply(one, other, one).unwrap_or(f64::NAN)).collect()))
        }
        (Value::Vector(rows), Value::Scalar(scalar)) => with_scalar(rows, &scalar, true),
        (Value::Scalar(scalar), Value::Vector(rows)) => with_scalar(rows, &scalar, false),
        (Value::Vector(left), Value::Vector(right)) => {
            reserve_groups(evaluator, left.iter().chain(&right))?;
            vectors(evaluator, operation, left, right, binary).map(Value::Vector)
        }
        _ => Err(QueryError::Parse(format!("operator \"{}\" requires scalars or instant vectors", binary.operator))),
    }
}

/// Charges for grouping rows by their matching labels: for each row, at most one key and one flag per step.
fn reserve_groups<'a>(evaluator: &Evaluator<'_>, rows: impl Iterator<Item = &'a Row>) -> Result<(), QueryError> {
    evaluator.budget.reserve(rows.map(|row| labels_bytes(&row.labels) + row.values.len()).sum())
}

/// Drops the rows that have no value at any step.
fn present(rows: impl Iterator<Item = Row>) -> impl Iterator<Item = Row> {
    rows.filter(|row| row.values.iter().any(Option::is_some))
}

/// Returns the labels by which series are matched.
fn match_labels(labels: &Labels, matching: Option<&Grouping>) -> Labels {
    let keeps = |name: &String| match matching {
        Some(Grouping { is_only: true, labels }) => labels.contains(name),
        Some(Grouping { labels, .. }) => name != NAME && !labels.contains(name),
        None => name != NAME,
    };
    labels.iter().filter(|(name, _)| keeps(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn grouped(rows: Vec<Row>, matching: Option<&Grouping>) -> BTreeMap<Labels, Vec<Row>> {
    let mut groups: BTreeMap<Labels, Vec<Row>> = BTreeMap::new();
    for row in rows {
        groups.entry(match_labels(&row.labels, matching)).or_default().push(row);
    }
    groups
}

/// Matches each series on the left with its series on the right, or the reverse for `group_right`.
fn vectors(
    evaluator: &Evaluator<'_>,
    operation: Operation,
    left: Vec<Row>,
    right: Vec<Row>,
    expr: &Binary,
) -> Result<Vec<Row>, QueryError> {
    let matching = expr.matching.as_ref();
    let is_swapped = matches!(expr.card, Cardinality::OneToMany(_));
    let (many, one) = if is_swapped { (right, left) } else { (left, right) };
    let one_side = grouped(one, matching);

    let mut results = Vec::new();
    for (key, rows) in grouped(many, matching) {
        let Some(partners) = one_side.get(&key) else { continue };
        if expr.card == Cardinality::OneToOne && overlap(&rows) {
            return Err(ambiguous("many-to-one matching must be explicit (group_left/group_right)", &key));
        }
        if overlap(partners) {
            return Err(ambiguous(
                "many-to-many matching not allowed: matching labels must be unique on one side",
                &key,
            ));
        }

        for row in &rows {
            // These series never overlap in time, so match each in turn.
            for other in partners {
                let held = evaluator.budget.held();
                let labels_max = labels_bytes(&row.labels) + labels_bytes(&other.labels);
                evaluator.budget.reserve(labels_max + row.values.len() * VALUE_BYTES)?;

                let values = row.values.iter().zip(&other.values).map(|(value, other)| {
                    let value = (*value)?;
                    let other = (*other)?;
                    let (left, right) = if is_swapped { (other, value) } else { (value, other) };
                    operation.apply(left, right, left)
                });
                let values: Vec<Option<f64>> = values.collect();
                if values.iter().any(Option::is_some) {
                    results.push(Row { values, labels: result_labels(row, other, &key, operation, expr) });
                } else {
                    evaluator.budget.release_to(held);
                }
            }
        }
    }

    joined(results.into_iter())
}

/// Returns whether two of the series have a value at the same step.
fn overlap(rows: &[Row]) -> bool {
    let steps = rows.first().map_or(0, |row| row.values.len());
    rows.len() > 1 && (0..steps).any(|step| rows.iter().filter(|row| row.values[step].is_some()).count() > 1)
}

fn ambiguous(why: &str, key: &Labels) -> QueryError {
    let key: Vec<String> = key.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
    QueryError::Failed(format!("found several series for the match group {{{}}}: {why}", key.join(", ")))
}

/// Returns the labels of the result for two matched series. `row` is from the "many" side, `other` is from the "one"
/// side, and `key` holds the labels by which they matched.
fn result_labels(row: &Row, other: &Row, key: &Labels, operation: Operation, expr: &Binary) -> Labels {
    let is_on = expr.matching.as_ref().is_some_and(|matching| matching.is_only);
    let mut labels = match expr.card {
        Cardinality::OneToOne if is_on => key.clone(),
        Cardinality::OneToOne => {
            let mut labels = key.clone();
            labels.extend(row.labels.get_key_value(NAME).map(|(name, value)| (name.clone(), value.clone())));
            labels
        }
        _ => row.labels.clone(),
    };

    if !operation.keeps_name() {
        labels.remove(NAME);
    }

    let (Cardinality::ManyToOne(included) | Cardinality::OneToMany(included)) = &expr.card else { return labels };
    for name in included {
        match other.labels.get(name) {
            Some(value) => _ = labels.insert(name.clone(), value.clone()),
            None => _ = labels.remove(name),
        }
    }

    labels
}

/// Merges series with equal labels, provided that they do not overlap in time.
fn joined(rows: impl Iterator<Item = Row>) -> Result<Vec<Row>, QueryError> {
    let mut merged: BTreeMap<Labels, Vec<Option<f64>>> = BTreeMap::new();
    for Row { labels, values } in rows {
        let Some(known) = merged.get_mut(&labels) else {
            merged.insert(labels, values);
            continue;
        };
        for (known, value) in known.iter_mut().zip(values) {
            if known.is_some() && value.is_some() {
                let why = "multiple matches for labels: grouping labels must ensure unique matches";
                return Err(QueryError::Failed(why.to_owned()));
            }
            *known = known.or(value);
        }
    }

    Ok(merged.into_iter().map(|(labels, values)| Row { labels, values }).collect())
}

/// Evaluates the set operators `and`, `or` and `unless`.
fn sets(expr: &Binary, left: Vec<Row>, right: Vec<Row>) -> Result<Vec<Row>, QueryError> {
    let matching = expr.matching.as_ref();
    // For each set of matching labels, the steps at which any of the rows has a value.
    let presence = |rows: &[Row]| {
        let mut steps: BTreeMap<Labels, Vec<bool>> = BTreeMap::new();
        for row in rows {
            let is_present =
                steps.entry(match_labels(&row.labels, matching)).or_insert_with(|| vec![false; row.values.len()]);
            is_present.iter_mut().zip(&row.values).for_each(|(is_present, value)| *is_present |= value.is_some());
        }
        steps
    };

    // Keeps the values that are present (or absent) in `others`.
    let filtered = |rows: Vec<Row>, others: &BTreeMap<Labels, Vec<bool>>, if_present: bool| {
        rows.into_iter()
            .map(|mut row| {
                let is_present = others.get(&match_labels(&row.labels, matching)).cloned();
                for (step, value) in row.values.iter_mut().enumerate() {
                    *value =
                        value.filter(|_| is_present.as_ref().is_some_and(|is_present| is_present[step]) == if_present);
                }
                row
            })
            .collect::<Vec<Row>>()
    };

    let rows = match expr.operator {
        "and" => filtered(left, &presence(&right), true),
        "unless" => filtered(left, &presence(&right), false),
        "or" => {
            let known = presence(&left);
            left.into_iter().chain(filtered(right, &known, false)).collect()
        }
        other => return Err(QueryError::Unsupported(format!("the operator \"{other}\""))),
    };
    joined(present(rows.into_iter()))
}
