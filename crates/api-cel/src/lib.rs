//! CEL as Kubernetes defines it, with limits on size, depth, time and memory.
//!
//! [`Rule::read`] parses an expression. Before it is stored, [`Rule::check`] finds its type and [`Checked::cost`] estimates its cost.
//! [`Rule::evaluate`] evaluates it, and charges each operation to a budget ([`Steps`]) before the operation runs, so
//! safety never depends on the estimate. Evaluation is deterministic: it has no clock and no randomness, and maps
//! iterate in key order.
//!
//! See <https://kubernetes.io/docs/reference/using-api/cel/>.

mod ast;
pub mod authorizer;
mod check;
mod compare;
mod cost;
mod datum;
mod estimate;
mod eval;
mod field_usage;
mod keyed_list;
mod library;
mod meter;
pub mod names;
mod operators;
mod parser;
pub mod regexp;
mod schema;
pub mod types;
mod value;

use std::collections::BTreeSet;
use std::fmt;

pub use check::{Checked, Extension};
pub use datum::Datum;
pub use estimate::Sizes;
pub use field_usage::FieldUsage;
pub use meter::{BYTES_PER_UNIT, COST_EXCEEDED, EXPRESSION_COST_MAX, Steps};
pub use schema::SchemaType;
pub use types::Type;

/// Maximum length of an expression, in bytes. Upstream allows as many code points.
const TEXT_MAX: usize = 100_000;

/// A parsed expression.
pub struct Rule {
    /// An error only for [`Rule::stored`].
    tree: Result<ast::Expr, String>,
    names: BTreeSet<ast::Name>,
    has_dyn_variables: bool,
}

impl fmt::Debug for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rule({:?})", self.names)
    }
}

impl Rule {
    /// Parses an expression.
    ///
    /// # Errors
    /// The expression has a syntax error, or is too long or too deep.
    pub fn read(text: &str) -> Result<Self, String> {
        if text.len() > TEXT_MAX {
            return Err(format!("expression is longer than {TEXT_MAX} bytes"));
        }

        let (tree, names) = parser::parse(text).map_err(|error| error.render(text))?;
        Ok(Self { tree: Ok(tree), names, has_dyn_variables: false })
    }

    /// Parses an expression of a stored object. If that fails, each evaluation returns the error, so the rule is not skipped.
    #[must_use]
    pub fn stored(text: &str) -> Self {
        Self::read(text).unwrap_or_else(|why| {
            let first_line = why.lines().next().unwrap_or_default();
            Self {
                tree: Err(format!("compilation failed: {first_line}")),
                names: BTreeSet::new(),
                has_dyn_variables: false,
            }
        })
    }

    /// As [`Self::stored`], for an admission expression, whose objects are `dyn`. Upstream cannot choose an overload of `in`,
    /// `sort` or `sortBy` for such an operand, and counts one unit instead of the size of the list.
    #[must_use]
    pub fn stored_untyped(text: &str) -> Self {
        Self { has_dyn_variables: true, ..Self::stored(text) }
    }

    /// Whether the expression uses a variable of this name.
    #[must_use]
    pub fn names(&self, variable: &str) -> bool {
        self.names.contains(variable)
    }

    /// Evaluates the expression. It may use [`EXPRESSION_COST_MAX`] units of `steps`.
    ///
    /// # Errors
    /// The evaluation failed. The message is [`COST_EXCEEDED`] if it ran out of cost units.
    pub fn evaluate(&self, variables: &[(&str, &Datum)], steps: &Steps) -> Result<Datum, String> {
        let tree = self.tree.as_ref().map_err(Clone::clone)?;
        steps.metered(EXPRESSION_COST_MAX, |meter| {
            meter.charge(1)?;
            eval::Evaluator::new(meter, variables, self.has_dyn_variables).eval(tree).map(Datum)
        })
    }
}

#[cfg(test)]
mod tests;
