//! Counters exported as metrics.

use std::sync::atomic::AtomicU64;

use super::scheduler_metrics::SchedulerMetrics;

/// Counters since this process started.
#[derive(Debug, Default)]
pub struct Counts {
    pub(crate) leader_changes: AtomicU64,
    pub(crate) silences: AtomicU64,
    pub(crate) paths_lost: AtomicU64,
    /// Voters whose state differs from the majority's.
    pub(crate) differing: AtomicU64,
    pub(crate) scheduler: SchedulerMetrics,
}
