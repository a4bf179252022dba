//! Simulations of individual reconcilers against a model, without nodes or messages: only the true state, what each
//! reconciler observes, and what it decides. An hour takes milliseconds. Each model lists the invariants that it
//! checks.

use std::time::Duration;

pub mod quorum;
pub mod seeds;
pub mod withdrawal;

/// The size of a simulation.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// Initial number of machines.
    pub nodes: u64,
    /// Simulated duration.
    pub duration: Duration,
}

/// Statistics of a simulation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunStats {
    /// Elapsed virtual time.
    pub simulated: Duration,
    /// Number of injected faults.
    pub faults: u64,
    /// Number of decisions. A run without any proves nothing.
    pub decisions: u64,
}
