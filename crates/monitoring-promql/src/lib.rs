//! A PromQL engine over series supplied by the caller. It does no I/O. See
//! <https://prometheus.io/docs/prometheus/latest/querying/basics/>.
//!
//! An expression is evaluated for all steps at once, so labels are processed once per series rather than once per step.
//! Native histograms, `@`, `timestamp`, date functions, `count_values` and experimental functions are not supported,
//! and the error names them.

mod aggregate;
mod ast;
mod binary;
mod budget;
mod functions;
mod lexer;
mod parse;
mod plan;
mod recorded;
mod run;
mod series;
mod statistics;
mod window;

use api::matcher::MatcherError;
use ast::Expr;
pub use budget::{Budget, MEMORY_BYTES_MAX};
pub use plan::DataRequirement;
pub use recorded::{Rule, Rules};
use run::Evaluator;
pub use series::{Grid, Labels, NAME, POINT_BYTES, Row, Series, Value, labels_bytes};

/// A query error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// The query is invalid.
    #[error("invalid parameter \"query\": {0}")]
    Parse(String),
    /// The query uses an unsupported feature.
    #[error("{0} is not supported here")]
    Unsupported(String),
    /// Evaluation failed for these series.
    #[error("{0}")]
    Failed(String),
    /// It exceeds the work limit.
    #[error("query processing would take too much work; use a shorter time range, fewer series or a larger step")]
    TooMuch,
    /// The query exceeds the memory limit.
    #[error(
        "query processing would use more than {} MiB of memory; use a shorter time range, fewer series or a \
         larger step",
        MEMORY_BYTES_MAX >> 20
    )]
    TooLarge,
    /// The query's deadline passed or its client disconnected.
    #[error("query was canceled")]
    Cancelled,
}

impl QueryError {
    /// Whether the query as a whole ran out of [`Budget`], as opposed to one expression being wrong.
    fn is_over_budget(&self) -> bool {
        matches!(self, Self::TooMuch | Self::TooLarge | Self::Cancelled)
    }
}

impl From<MatcherError> for QueryError {
    fn from(error: MatcherError) -> Self {
        Self::Parse(error.to_string())
    }
}

/// A parsed PromQL expression.
#[derive(Clone, Debug)]
pub struct Query(Expr);

impl Query {
    /// Parses a query.
    ///
    /// # Errors
    /// Fails if it is invalid or uses an unsupported feature.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        parse::parse(text).map(Self)
    }

    /// Returns whether the query uses a name that a recording rule could define.
    #[must_use]
    pub fn has_recorded_names(&self) -> bool {
        recorded::has_names(&self.0)
    }

    /// Replaces recorded names with the expressions of their rules. Returns a warning for each namespaced rule that was
    /// skipped because it is invalid.
    ///
    /// # Errors
    /// If a cluster-wide rule is invalid, or the expansion exceeds a limit.
    pub fn expand_rules(&mut self, rules: &dyn Rules, budget: &Budget) -> Result<Vec<String>, QueryError> {
        recorded::expand(&mut self.0, rules, budget)
    }

    /// Returns the series and time ranges that the query reads for these steps.
    #[must_use]
    pub fn needs(&self, grid: Grid) -> Vec<DataRequirement> {
        plan::needs(&self.0, grid)
    }

    /// Evaluates the query over series that include all that it [`Query::needs`]. Returns the result, which stays
    /// reserved in `budget`, and a warning for each namespaced rule that failed.
    ///
    /// # Errors
    /// If the query is invalid for these series, exceeds the budget or is cancelled.
    pub fn run(&self, grid: Grid, input: &[Series], budget: &Budget) -> Result<(Value, Vec<String>), QueryError> {
        let evaluator = Evaluator::new(input, budget);
        let value = match (&self.0, grid.count) {
            (Expr::Range(..), 1) => evaluator.points(&self.0, grid).map(Value::Points),
            (Expr::Range(..) | Expr::Text(_), count) if count > 1 => {
                Err(QueryError::Parse("a query over a range must give a scalar or an instant vector".to_owned()))
            }
            _ => evaluator.value(&self.0, grid),
        }?;
        Ok((value, evaluator.into_warnings()))
    }
}

#[cfg(test)]
mod tests;
