//! The metrics of a host's work queue.

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// The metrics of one work queue since its host started. Clones share the histograms.
#[derive(Clone, Debug)]
pub struct QueueMetrics {
    /// Keys that are ready to run.
    pub depth: usize,
    /// Keys that became ready to run. Adding a key that is already queued does not count.
    pub adds: u64,
    /// Keys that were queued again after a failure.
    pub retries: u64,
    /// Seconds from a key being due until it was taken. Keys from the backlog have no due time and are not included.
    pub queue_duration: Histogram,
    /// Seconds that each run took.
    pub work_duration: Histogram,
}

impl Default for QueueMetrics {
    fn default() -> Self {
        // From 10 ns to 10 s, the buckets of Kubernetes' work queues.
        let histogram = || Histogram::new(exponential_buckets(1e-8, 10.0, 10));
        Self { depth: 0, adds: 0, retries: 0, queue_duration: histogram(), work_duration: histogram() }
    }
}
