//! Limits on the work and memory of one query.

use std::cell::Cell;

use crate::QueryError;

/// Units of work for one query. A unit is roughly one sample read or written, so this is a few CPU-seconds.
const WORK_MAX: usize = 300_000_000;

/// Filling this much memory counts as one unit of work.
const BYTES_PER_WORK_UNIT: usize = 16;

/// Memory for one query: the loaded samples, all intermediate results and the encoded response.
pub const MEMORY_BYTES_MAX: usize = 192 << 20;

/// Tracks the cost of one query. Callers charge it before they do the work or allocate the memory.
pub struct Budget {
    work_left: Cell<usize>,
    held: Cell<usize>,
    memory_max: usize,
    is_cancelled: Box<dyn Fn() -> bool>,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(|| false)
    }
}

impl Budget {
    /// A full budget. `is_cancelled` is polled often, so it must be cheap.
    pub fn new(is_cancelled: impl Fn() -> bool + 'static) -> Self {
        Self::with_limits(WORK_MAX, MEMORY_BYTES_MAX, is_cancelled)
    }

    pub(crate) fn with_limits(work: usize, memory_max: usize, is_cancelled: impl Fn() -> bool + 'static) -> Self {
        Self { work_left: Cell::new(work), held: Cell::new(0), memory_max, is_cancelled: Box::new(is_cancelled) }
    }

    /// Checks for cancellation.
    ///
    /// # Errors
    /// If the query was cancelled.
    pub fn poll(&self) -> Result<(), QueryError> {
        if (self.is_cancelled)() { Err(QueryError::Cancelled) } else { Ok(()) }
    }

    /// Charges work that is about to be done.
    ///
    /// # Errors
    /// If the work exceeds the limit, or the query was cancelled.
    pub fn spend(&self, units: usize) -> Result<(), QueryError> {
        self.work_left.set(self.work_left.get().checked_sub(units).ok_or(QueryError::TooMuch)?);
        self.poll()
    }

    /// Charges memory that is about to be allocated, and the work of filling it.
    ///
    /// # Errors
    /// If the memory or the work exceeds its limit, or the query was cancelled.
    pub fn reserve(&self, bytes: usize) -> Result<(), QueryError> {
        let held = self.held.get().checked_add(bytes).filter(|held| *held <= self.memory_max);
        self.held.set(held.ok_or(QueryError::TooLarge)?);
        self.spend(bytes / BYTES_PER_WORK_UNIT)
    }

    /// The bytes that are reserved now.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.get()
    }

    /// Releases everything that was reserved since [`Budget::held`] returned `held`.
    pub fn release_to(&self, held: usize) {
        self.held.set(held);
    }
}
