//! Prometheus' queries over figures that somebody hands in. Main type: [`Query`]. Pure. Spec:
//! <https://prometheus.io/docs/prometheus/latest/querying/basics/>.
//!
//! An expression is worked out for all steps of its range at once: labels are looked at once a series, not once a step. Left out, and refused
//! by name: native histograms, `@`, `timestamp`, parts of dates, `count_values`, experimental functions.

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
mod window;

pub use budget::{Budget, MEMORY_BYTES_MAX};
pub use plan::Need;
pub use recorded::{Rule, Rules};
pub use series::{Grid, Labels, NAME, POINT_BYTES, Row, Series, Value, labels_bytes};

use api::matcher::MatcherError;
use ast::Expr;
use run::Run;

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// It is no query.
    #[error("invalid parameter \"query\": {0}")]
    Parse(String),
    /// It is one that is not served.
    #[error("{0} is not supported here")]
    Unsupported(String),
    /// It has no answer for these figures.
    #[error("{0}")]
    Failed(String),
    /// It would take too much.
    #[error("query processing would take too much: ask for less time, fewer series or a larger step")]
    TooMuch,
    /// It exceeds the memory limit.
    #[error(
        "query processing would use more than {} MiB of memory: ask for less time, fewer series or a larger step",
        MEMORY_BYTES_MAX >> 20
    )]
    TooLarge,
    /// Its deadline passed or its client disconnected.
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
    /// Reads a query.
    ///
    /// # Errors
    /// Where it is none, or has something that is not served.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        parse::parse(text).map(Self)
    }

    /// Whether it asks for a name that rules may have recorded.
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

    /// The figures that it looks at for such steps.
    #[must_use]
    pub fn needs(&self, grid: Grid) -> Vec<Need> {
        plan::needs(&self.0, grid)
    }

    /// Evaluates the query over series that include all that it [`Query::needs`]. Returns the result, which stays
    /// reserved in `budget`, and a warning for each namespaced rule that failed.
    ///
    /// # Errors
    /// If the query is invalid for these series, exceeds the budget or is cancelled.
    pub fn run(&self, grid: Grid, figures: &[Series], budget: &Budget) -> Result<(Value, Vec<String>), QueryError> {
        let run = Run::new(figures, budget);
        let value = match (&self.0, grid.count) {
            (Expr::Range(..), 1) => run.points(&self.0, grid).map(Value::Points),
            (Expr::Range(..) | Expr::Text(_), count) if count > 1 => {
                Err(QueryError::Parse("a query over a range must give a scalar or an instant vector".to_owned()))
            }
            _ => run.value(&self.0, grid),
        }?;
        Ok((value, run.into_warnings()))
    }
}

#[cfg(test)]
mod tests;
