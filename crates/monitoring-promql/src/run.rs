//! The expression evaluator.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use api::matcher::{Matchers, Regexes};

use crate::ast::{Expr, Recorded, Selector};
use crate::plan::{self, LOOKBACK};
use crate::series::VALUE_BYTES;
use crate::{
    Budget, Grid, Labels, NAME, POINT_BYTES, QueryError, Row, Series, Value, aggregate, binary, functions,
    labels_bytes, recorded,
};

/// Work of testing one series against one matcher.
const MATCH_WORK: usize = 4;

/// A range vector.
pub(crate) struct Matrix<'a> {
    pub(crate) series: Vec<Cow<'a, Series>>,
    /// How far each step looks back. `back` is the offset.
    pub(crate) range: i64,
    pub(crate) back: i64,
}

/// The state of one query evaluation.
pub(crate) struct Evaluator<'a> {
    input: &'a [Series],
    pub(crate) budget: &'a Budget,
    pub(crate) regexes: RefCell<Regexes>,
    warnings: RefCell<BTreeSet<String>>,
}

impl<'a> Evaluator<'a> {
    pub(crate) fn new(input: &'a [Series], budget: &'a Budget) -> Self {
        Self { input, budget, regexes: RefCell::default(), warnings: RefCell::default() }
    }

    pub(crate) fn into_warnings(self) -> Vec<String> {
        self.warnings.into_inner().into_iter().collect()
    }

    /// Evaluates an expression. Afterwards only its result stays reserved.
    ///
    /// This charges for one row and one scalar, and for one pass over the result by the caller. An operator that
    /// allocates or iterates more than that must charge for it.
    pub(crate) fn value(&self, expr: &Expr, grid: Grid) -> Result<Value, QueryError> {
        let held = self.budget.held();
        self.budget.reserve(grid.count.saturating_mul(VALUE_BYTES + size_of::<f64>()))?;
        let value = self.evaluate(expr, grid);
        // Release before an error is returned too, because the query continues after a namespaced rule fails.
        self.budget.release_to(held);

        let value = value?;
        self.budget.reserve(value.bytes())?;
        Ok(value)
    }

    /// Reserves a row, then computes its values. Returns `None` if all of them are absent.
    pub(crate) fn row(
        &self,
        labels: &Labels,
        grid: Grid,
        values: impl Iterator<Item = Option<f64>>,
    ) -> Result<Option<Row>, QueryError> {
        let held = self.budget.held();
        self.budget.reserve(labels_bytes(labels) + grid.count * VALUE_BYTES)?;

        let mut collected = Vec::with_capacity(grid.count);
        for value in values {
            self.budget.poll()?;
            collected.push(value);
        }

        if collected.iter().all(Option::is_none) {
            self.budget.release_to(held);
            return Ok(None);
        }
        Ok(Some(Row { labels: labels.clone(), values: collected }))
    }

    fn evaluate(&self, expr: &Expr, grid: Grid) -> Result<Value, QueryError> {
        match expr {
            Expr::Number(number) => Ok(Value::Scalar(vec![*number; grid.count])),
            Expr::Text(text) => Ok(Value::Text(text.clone())),
            Expr::Negative(operand) => Ok(match self.value(operand, grid)? {
                Value::Scalar(values) => Value::Scalar(values.into_iter().map(|value| -value).collect()),
                Value::Vector(rows) => {
                    Value::Vector(distinct(rows.into_iter().map(|row| row.unnamed(|value| -value)))?)
                }
                other => other,
            }),
            Expr::Selector(selector) => self.instant_vector(selector, grid).map(Value::Vector),
            Expr::Recorded(expr) => self.recorded(expr, grid).map(Value::Vector),
            Expr::Aggregate(expr) => aggregate::run(self, expr, grid).map(Value::Vector),
            Expr::Binary(expr) => binary::run(self, expr, grid),
            Expr::Call(name, arguments) => functions::run(self, name, arguments, grid),
            Expr::Range(..) | Expr::Subquery(_) => Err(QueryError::Parse(
                "an instant vector is expected, not a range; use a function such as rate()".to_owned(),
            )),
        }
    }

    /// Evaluates the rules of a recorded name. If two rules produce the same series, the first one wins.
    fn recorded(&self, expr: &Recorded, grid: Grid) -> Result<Vec<Row>, QueryError> {
        let name = recorded::name(&expr.selector).unwrap_or_default();
        let matchers = Matchers::within(&expr.selector.matchers, &mut self.regexes.borrow_mut())?;

        let mut rows_by_labels: BTreeMap<Labels, Vec<Option<f64>>> = BTreeMap::new();
        for rule in &expr.rules {
            let rows = match (self.rows(&rule.expr, grid.before(expr.selector.offset)), &rule.namespace) {
                (Err(error), Some(namespace)) if !error.is_over_budget() => {
                    self.warnings.borrow_mut().insert(recorded::skipped(name, namespace, &error));
                    continue;
                }
                (rows, _) => rows?,
            };

            let added = labels_bytes(&rule.labels) + name.len();
            for Row { mut labels, values } in rows {
                self.budget.reserve(added)?;
                labels.extend(rule.labels.clone());
                labels.insert(NAME.to_owned(), name.to_owned());
                if matchers.matches(|name| labels.get(name).map(String::as_str)) {
                    rows_by_labels.entry(labels).or_insert(values);
                }
            }
        }

        Ok(rows_by_labels.into_iter().map(|(labels, values)| Row { labels, values }).collect())
    }

    /// Evaluates an expression as a vector; a scalar becomes one row without labels.
    fn rows(&self, expr: &Expr, grid: Grid) -> Result<Vec<Row>, QueryError> {
        match self.value(expr, grid)? {
            Value::Vector(rows) => Ok(rows),
            Value::Scalar(values) => {
                Ok(Vec::from_iter(self.row(&Labels::new(), grid, values.into_iter().map(Some))?))
            }
            _ => Ok(Vec::new()),
        }
    }

    pub(crate) fn vector(&self, expr: &Expr, grid: Grid) -> Result<Vec<Row>, QueryError> {
        match self.value(expr, grid)? {
            Value::Vector(rows) => Ok(rows),
            _ => Err(QueryError::Parse("an instant vector is expected, not a number or text".to_owned())),
        }
    }

    pub(crate) fn scalar(&self, expr: &Expr, grid: Grid) -> Result<Vec<f64>, QueryError> {
        match self.value(expr, grid)? {
            Value::Scalar(values) => Ok(values),
            _ => Err(QueryError::Parse("a scalar is expected".to_owned())),
        }
    }

    fn select(&self, selector: &Selector) -> Result<Vec<&'a Series>, QueryError> {
        let matchers = Matchers::within(&selector.matchers, &mut self.regexes.borrow_mut())?;
        self.budget.spend(self.input.len() * selector.matchers.len() * MATCH_WORK)?;

        let mut selected = Vec::new();
        for series in self.input {
            self.budget.poll()?;
            if matchers.matches(|name| series.labels.get(name).map(String::as_str)) {
                selected.push(series);
            }
        }

        Ok(selected)
    }

    /// Returns the latest value at each step, within the lookback delta.
    fn instant_vector(&self, selector: &Selector, grid: Grid) -> Result<Vec<Row>, QueryError> {
        let mut rows = Vec::new();
        for series in self.select(selector)? {
            let mut next = 0;
            let values = grid.times().map(|at| {
                let at = at - selector.offset;
                next += series.points[next..].partition_point(|(time, _)| *time <= at);
                let (time, value) = series.points[..next].last()?;
                value.filter(|_| *time > at - LOOKBACK)
            });
            rows.extend(self.row(&series.labels, grid, values)?);
        }

        Ok(rows)
    }

    /// Evaluates the range vector argument of a function.
    pub(crate) fn matrix(&self, expr: &Expr, grid: Grid) -> Result<Matrix<'a>, QueryError> {
        match expr {
            Expr::Range(selector, range) => Ok(Matrix {
                series: self.select(selector)?.into_iter().map(Cow::Borrowed).collect(),
                range: *range,
                back: selector.offset,
            }),
            Expr::Subquery(subquery) => {
                let inner = plan::inner(subquery, grid);
                let rows = self.rows(&subquery.expr, inner)?;
                // Rows are converted one by one, so only one of them exists in both forms.
                self.budget.reserve(inner.count * (rows.len() * (POINT_BYTES - VALUE_BYTES) + POINT_BYTES))?;
                let series = |row: Row| {
                    Cow::Owned(Series { points: inner.times().zip(row.values).collect(), labels: row.labels })
                };
                Ok(Matrix {
                    series: rows.into_iter().map(series).collect(),
                    range: subquery.range,
                    back: subquery.offset,
                })
            }
            _ => Err(QueryError::Parse("a range such as metric[5m] is expected".to_owned())),
        }
    }

    /// Returns the raw samples in the range before a single step.
    pub(crate) fn points(&self, expr: &Expr, grid: Grid) -> Result<Vec<Series>, QueryError> {
        let Matrix { series: matrix, range, back } = self.matrix(expr, grid)?;

        let to = grid.start - back;
        let mut result = Vec::new();
        for series in matrix {
            self.budget.reserve(labels_bytes(&series.labels) + series.points.len() * POINT_BYTES)?;
            let mut series = series.into_owned();
            series.points.retain(|(at, value)| value.is_some() && *at > to - range && *at <= to);
            if !series.points.is_empty() {
                result.push(series);
            }
        }

        Ok(result)
    }
}

/// Checks that no two series have equal labels, which can happen after a label is dropped.
pub(crate) fn distinct(rows: impl Iterator<Item = Row>) -> Result<Vec<Row>, QueryError> {
    let rows: Vec<Row> = rows.collect();
    let mut known = BTreeSet::new();
    if !rows.iter().all(|row| known.insert(&row.labels)) {
        return Err(QueryError::Failed("vector cannot contain metrics with the same labelset".to_owned()));
    }

    Ok(rows)
}
