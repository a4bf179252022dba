//! Counters exported as metrics.

use std::sync::atomic::AtomicU64;

use super::scheduler_metrics::SchedulerMetrics;

/// Counters since this process started.
#[derive(Debug, Default)]
pub struct Counts {
    /// Changes of the leader that this node has seen.
    pub leader_changes: AtomicU64,
    /// Times that a member became unreachable.
    pub silences: AtomicU64,
    /// Times that the overlay path to a member failed.
    pub paths_lost: AtomicU64,
    /// Voters whose state differs from the majority's.
    pub differing: AtomicU64,
    /// What the scheduler has counted while this node was the leader.
    pub scheduler: SchedulerMetrics,
}
