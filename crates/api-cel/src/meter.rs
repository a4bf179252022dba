//! Run-time accounting. An evaluation has two counters with the same limit, and fails when either runs out.
//!
//! - Its cost is upstream's number, from [`crate::cost`]. It makes Mesh reject the evaluations that upstream rejects.
//! - Its work is charged before each operation runs, and is usually lower. It is higher for the operations that upstream
//!   undercharges, such as list concatenation and deep equality. One unit of work allocates at most [`BYTES_PER_UNIT`], so the
//!   limit is also the memory limit.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use crate::regexp::cache::{Cache, Compiled};
use crate::value::Value;

/// Cost units that one evaluation of one expression may use, as upstream.
pub const EXPRESSION_COST_MAX: u64 = 1_000_000;

/// Bytes that one unit of work allocates at most.
pub const BYTES_PER_UNIT: u64 = 64;

/// The error of an evaluation that ran out of cost units.
pub const COST_EXCEEDED: &str = "operation cancelled: actual cost limit exceeded";

/// Levels of containers in a value. Comparing, printing and dropping a value recurse this deep. Stored JSON has at most 128.
pub(crate) const DEPTH_MAX: u32 = 160;

/// Why an evaluation failed.
#[derive(Debug)]
pub(crate) enum Error {
    /// Unlike other errors, `||`, `&&`, `all` and `exists` cannot absorb this one.
    Cost,
    NoOverload,
    Failed(Arc<str>),
}

pub(crate) type Outcome<T = Value> = Result<T, Error>;

impl From<&str> for Error {
    fn from(message: &str) -> Self {
        Self::Failed(message.into())
    }
}

impl From<String> for Error {
    fn from(message: String) -> Self {
        Self::Failed(message.into())
    }
}

impl Error {
    pub(crate) fn message(&self) -> String {
        match self {
            Self::Cost => COST_EXCEEDED.to_owned(),
            Self::NoOverload => "no such overload".to_owned(),
            Self::Failed(message) => message.to_string(),
        }
    }
}

/// A budget of cost units that several evaluations share, such as all rules of one object.
#[derive(Debug)]
pub struct Steps {
    left: Cell<u64>,
    cost_left: Cell<u64>,
    /// Regular expressions whose compilation this budget has paid for.
    regexes: RefCell<Cache>,
}

impl Steps {
    /// A budget of this many cost units.
    #[must_use]
    pub fn new(units: i64) -> Self {
        let units = units.try_into().unwrap_or(0);
        Self { left: Cell::new(units), cost_left: Cell::new(units), regexes: RefCell::default() }
    }

    /// Units of work that are left.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.left.get()
    }

    /// Units of upstream's cost that are left.
    #[must_use]
    pub fn cost_left(&self) -> u64 {
        self.cost_left.get()
    }

    /// Whether either counter has run out.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.left() == 0 || self.cost_left() == 0
    }

    /// Charges for work that the caller is about to do. Returns false, and exhausts the budget, if too little is left.
    pub fn spend(&self, units: u64) -> bool {
        self.left.set(self.left().saturating_sub(units));
        !self.is_exhausted()
    }

    /// Whether a regular expression in Go's syntax matches a part of `text`. Charges for compiling and for matching.
    ///
    /// # Errors
    /// The pattern is invalid, or the budget is exhausted.
    pub fn is_match(&self, pattern: &str, text: &str) -> Result<bool, String> {
        self.metered(u64::MAX, |meter| {
            let compiled = meter.regex(pattern)?;
            meter.charge(compiled.search_cost(text.len()))?;
            Ok(compiled.regex.is_match(text))
        })
    }

    /// Runs with a meter that allows at most `limit` units of this budget.
    ///
    /// The budget has two counters, real work and upstream's cost. Both are reduced by what `run` used.
    pub(crate) fn metered<T>(&self, limit: u64, run: impl FnOnce(&Meter<'_>) -> Outcome<T>) -> Result<T, String> {
        let work = self.left().min(limit);
        let cost = self.cost_left().min(limit);
        let meter = Meter { left: Cell::new(work), cost_left: Cell::new(cost), regexes: &self.regexes };

        let outcome = run(&meter);

        self.spend(work - meter.left.get());
        self.cost_left.set(self.cost_left() - (cost - meter.cost_left.get()));

        outcome.map_err(|error| error.message())
    }
}

/// Counts the work and the cost of one evaluation.
pub(crate) struct Meter<'a> {
    left: Cell<u64>,
    cost_left: Cell<u64>,
    regexes: &'a RefCell<Cache>,
}

fn subtract(counter: &Cell<u64>, units: u64) -> Outcome<()> {
    let left = counter.get().checked_sub(units);
    counter.set(left.unwrap_or(0));
    left.map(drop).ok_or(Error::Cost)
}

impl Meter<'_> {
    /// Charges for work that is about to be done.
    pub(crate) fn charge(&self, units: u64) -> Outcome<()> {
        subtract(&self.left, units)
    }

    /// Adds to upstream's cost.
    pub(crate) fn add_cost(&self, units: u64) -> Outcome<()> {
        subtract(&self.cost_left, units)
    }

    pub(crate) fn cost_left(&self) -> u64 {
        self.cost_left.get()
    }

    /// Charges for reading or writing this many bytes of text.
    pub(crate) fn charge_text(&self, bytes: usize) -> Outcome<()> {
        self.charge(bytes as u64 / 10)
    }

    /// Charges for sorting `count` values that weigh `weight` together.
    pub(crate) fn charge_sort(&self, count: usize, weight: u64) -> Outcome<()> {
        let passes = u64::from(count.max(1).ilog2()) + 1;
        self.charge((count as u64 + weight / 64).saturating_mul(passes))
    }

    pub(crate) fn regex(&self, pattern: &str) -> Outcome<Arc<Compiled>> {
        self.regexes.borrow_mut().get_or_compile(self, pattern)
    }
}

/// Rejects a value that is nested too deeply.
pub(crate) fn within_depth(value: Value) -> Outcome {
    if value.depth() > DEPTH_MAX {
        return Err(format!("value is nested more than {DEPTH_MAX} deep").into());
    }
    Ok(value)
}
