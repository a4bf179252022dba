//! The statistics and violations of a run.

use std::fmt;
use std::time::Duration;

use super::checker::{Record, find_violations};
use super::history::{Operation, Outcome};

/// The results of a checked run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The violations found.
    pub violations: Vec<String>,
    /// The number of acknowledged writes.
    pub written: usize,
    /// The number of successful reads.
    pub read: usize,
    /// The number of rejected requests, excluding conflicts.
    pub rejected: usize,
    /// The number of requests with an unknown outcome.
    pub unknown: usize,
    /// The most events that one watcher received.
    pub events: usize,
    /// The number of watch streams opened.
    pub streams: usize,
    /// The number of nodes compared at the end.
    pub nodes: usize,
    /// The longest periods without an acknowledged write, longest first.
    pub gaps: Vec<Duration>,
    /// The time from the start to the last request.
    pub lasted: Duration,
}

/// The number of gaps retained.
const GAPS: usize = 64;

impl Report {
    pub(super) fn new(record: Record) -> Self {
        let operations = &record.operations;
        let count = |which: &dyn Fn(&Operation) -> bool| operations.iter().filter(|one| which(one)).count();
        let denied = |one: &Operation| matches!(one.outcome, Outcome::Denied(code) if code != 409);
        Self {
            violations: find_violations(&record),
            written: count(&|one| one.writes() && one.acknowledged_at().is_some()),
            read: count(&|one| !one.writes() && one.acknowledged_at().is_some()),
            rejected: count(&denied),
            unknown: count(&|one| one.outcome == Outcome::Unknown),
            events: record.watchers.iter().map(|log| log.events.len()).max().unwrap_or(0),
            streams: record.watchers.iter().map(|log| log.streams).sum(),
            nodes: record.finals.len(),
            gaps: gaps(operations),
            lasted: Duration::from_nanos(operations.last().map_or(0, |last| last.called)),
        }
    }

    /// Returns the fraction of time in which writes were acknowledged at most one second apart.
    pub fn availability(&self) -> f64 {
        let second = Duration::from_secs(1);
        let without: Duration = self.gaps.iter().map(|gap| gap.saturating_sub(second)).sum();
        1.0 - without.as_secs_f64() / self.lasted.as_secs_f64().max(1.0)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written, read, rejected, unknown, events, streams, nodes, .. } = self;
        write!(
            f,
            "{written} writes and {read} reads in {:.0?}, {rejected} rejected, {unknown} unknown; {events} events \
             over {streams} streams; {nodes} nodes compared; longest gap {:.2?}; available {:.2} %; {} \
             violations",
            self.lasted,
            self.gaps.first().copied().unwrap_or_default(),
            100.0 * self.availability(),
            self.violations.len()
        )
    }
}

fn gaps(operations: &[Operation]) -> Vec<Duration> {
    let mut moments: Vec<u64> =
        operations.iter().filter(|one| one.writes()).filter_map(Operation::acknowledged_at).collect();
    moments.sort_unstable();
    let mut gaps: Vec<_> = moments.windows(2).map(|pair| Duration::from_nanos(pair[1] - pair[0])).collect();
    gaps.sort_unstable_by(|one, other| other.cmp(one));
    gaps.truncate(GAPS);
    gaps
}

/// Returns a percentile, as in `percentile(&times, 99)`, or zero if there are no samples.
pub fn percentile(times: &[Duration], percent: usize) -> Duration {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    let index = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
    sorted.get(index).copied().unwrap_or_default()
}
