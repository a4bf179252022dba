//! A hash of everything that happens in a run, in order. Two runs of one seed must have the same hash.
//!
//! It covers faults, calls between nodes, client operations, watch events and each node's progress, each with its step.
//! The trace is thread-local, because a simulation runs on one thread.

use std::cell::{Cell, RefCell};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

thread_local! {
    static TRACE: RefCell<DefaultHasher> = RefCell::default();
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Resets the trace.
pub fn start() {
    TRACE.set(DefaultHasher::new());
    at(Duration::ZERO);
}

/// Starts the step that ends at this virtual time.
pub fn at(now: Duration) {
    NOW.set(now);
}

/// Records an event in the current step.
pub fn record(what: &str, details: impl Hash) {
    TRACE.with_borrow_mut(|trace| (NOW.get(), what, details).hash(trace));
}

/// Returns the hash of all recorded events.
pub fn finish() -> u64 {
    TRACE.with_borrow(|trace| trace.finish())
}
