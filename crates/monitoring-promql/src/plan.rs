//! Determines which series and time ranges a query reads.

use api::matcher::Matcher;

use crate::Grid;
use crate::ast::{Expr, Selector, Subquery};

/// The lookback delta, as in Prometheus.
pub(crate) const LOOKBACK: i64 = 300_000;

/// The default step of a subquery.
const STEP_DEFAULT: i64 = 60_000;

/// The data that one selector reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataRequirement {
    /// The selector's matchers.
    pub matchers: Vec<Matcher>,
    /// The start of the range, in Unix milliseconds.
    pub from: i64,
    /// The end of the range, inclusive.
    pub to: i64,
    /// How far back each step reads, or `None` if it also reads at other times, as with an offset or a subquery.
    pub window: Option<i64>,
}

/// Returns the steps of a subquery, which are aligned to multiples of its step.
pub(crate) fn inner(subquery: &Subquery, grid: Grid) -> Grid {
    let step = subquery.step.unwrap_or(STEP_DEFAULT).max(1);
    let from = grid.start.saturating_sub(subquery.offset).saturating_sub(subquery.range);
    let start = (from.div_euclid(step) + 1).saturating_mul(step);
    let count = (grid.end().saturating_sub(subquery.offset) - start).div_euclid(step) + 1;
    Grid { start, step, count: usize::try_from(count).unwrap_or(0) }
}

/// See [`crate::Query::needs`].
pub(crate) fn needs(expr: &Expr, grid: Grid) -> Vec<DataRequirement> {
    let mut needs = Vec::new();
    collect_needs(expr, grid, true, &mut needs);
    needs
}

/// Adds a requirement for each selector in `expr`. `is_outer` is true while `grid` still has the query's own steps,
/// which a subquery or an offset changes.
fn collect_needs(expr: &Expr, grid: Grid, is_outer: bool, needs: &mut Vec<DataRequirement>) {
    let mut add = |selector: &Selector, window: i64| {
        needs.push(DataRequirement {
            matchers: selector.matchers.clone(),
            from: grid.start.saturating_sub(selector.offset).saturating_sub(window),
            to: grid.end().saturating_sub(selector.offset),
            window: (is_outer && selector.offset == 0).then_some(window),
        });
    };

    match expr {
        Expr::Selector(selector) => add(selector, LOOKBACK),
        Expr::Range(selector, range) => add(selector, *range),
        Expr::Subquery(subquery) => collect_needs(&subquery.expr, inner(subquery, grid), false, needs),
        Expr::Recorded(recorded) => {
            let before = grid.before(recorded.selector.offset);
            let is_outer = is_outer && recorded.selector.offset == 0;
            recorded.rules.iter().for_each(|rule| collect_needs(&rule.expr, before, is_outer, needs));
        }
        other => other.children().into_iter().for_each(|part| collect_needs(part, grid, is_outer, needs)),
    }
}
