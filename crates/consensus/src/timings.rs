//! Latency histograms of the disk and the state machine.

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// Histograms in seconds, with etcd's buckets. Clones share their counts.
#[derive(Clone, Debug)]
pub struct Timings {
    /// One sync of a log file.
    pub log_sync: Histogram,
    /// From appending an entry until it is durable on this node, including the wait for earlier syncs.
    pub log_commit: Histogram,
    /// Applying one batch of committed entries.
    pub apply: Histogram,
    /// Writing one snapshot.
    pub snapshot: Histogram,
}

impl Default for Timings {
    fn default() -> Self {
        let fast = || Histogram::new(exponential_buckets(0.001, 2.0, 14));
        let apply = Histogram::new(exponential_buckets(0.0001, 2.0, 20));
        Self {
            log_sync: fast(),
            log_commit: fast(),
            apply,
            snapshot: Histogram::new(exponential_buckets(0.01, 2.0, 14)),
        }
    }
}
