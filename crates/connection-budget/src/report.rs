//! Counts and logs the connections that this process has shed.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

use crate::Source;
use crate::cost::Resource;

/// Minimum time between two warnings of one kind.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// By listener and reason. The counters are global because they outlive listeners, which open and close.
static COUNTERS: Mutex<BTreeMap<(&str, &str), Counter>> = Mutex::new(BTreeMap::new());

static SHEDDING: Notify = Notify::const_new();

#[derive(Default)]
struct Counter {
    total: u64,
    log: LogThrottle,
}

/// Allows one log line in each [`LOG_INTERVAL`].
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(Option<Instant>);

impl LogThrottle {
    pub(crate) fn allows(&mut self) -> bool {
        let is_due = self.0.is_none_or(|last| last.elapsed() >= LOG_INTERVAL);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}

/// One series of the metric of shed connections.
#[derive(Clone, Copy, Debug)]
pub struct ShedCount {
    /// The `listener`, and the `reason`, which names the exhausted resource.
    pub labels: [(&'static str, &'static str); 2],
    /// Connections since the process started.
    pub total: u64,
}

impl ShedCount {
    /// The metric's name, without the suffix of counters.
    pub const METRIC: &str = "mesh_connections_shed";
}

/// Returns [`shed_counts`] for the metric history: labels that include `__name__`, and a value.
pub fn shed_samples() -> Vec<(BTreeMap<String, String>, f64)> {
    let sample = |count: ShedCount| {
        let mut labels = BTreeMap::from(count.labels.map(|(name, value)| (name.to_owned(), value.to_owned())));
        labels.insert("__name__".to_owned(), format!("{}_total", ShedCount::METRIC));
        (labels, count.total as f64)
    };
    shed_counts().into_iter().map(sample).collect()
}

/// Returns a series for each listener and reason that has shed connections.
pub fn shed_counts() -> Vec<ShedCount> {
    let mut counts = Vec::new();
    for (&(listener, reason), counter) in COUNTERS.lock().iter() {
        counts.push(ShedCount { labels: [("listener", listener), ("reason", reason)], total: counter.total });
    }
    counts
}

/// Waits until a connection has been shed since the last call.
pub async fn wait_for_shedding() {
    SHEDDING.notified().await;
}

/// Records a batch of shed connections. `client` lost the first of them.
pub(crate) fn record(listener: &'static str, resource: Resource, limit: usize, client: Source, count: usize) {
    let reason = resource.label();
    let mut counters = COUNTERS.lock();
    let counter = counters.entry((listener, reason)).or_default();
    counter.total += count as u64;

    if counter.log.allows() {
        warn!(listener, reason, limit, %client, total = counter.total, "closing connections to stay within a limit");
    }
    SHEDDING.notify_one();
}
