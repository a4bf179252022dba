//! The statistics and violations of a run.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::checker::{Record, find_violations};
use super::history::{Operation, Outcome};
use super::stalls;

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
    /// The longest time with a quorum and without an acknowledged write.
    pub longest_gap: Duration,
    /// The fraction of the time with a quorum in which writes were acknowledged at most one second apart.
    pub availability: f64,
    /// For how long faults removed the quorum on purpose.
    pub without_quorum: Duration,
    /// The time from the start to the last request.
    pub lasted: Duration,
}

/// The API counts as available for this long after a write.
const GAP_ALLOWED: Duration = Duration::from_secs(1);

impl Report {
    pub(super) fn new(record: Record, without_quorum: &[Range<Duration>]) -> Self {
        let operations = &record.operations;
        let count = |which: &dyn Fn(&Operation) -> bool| operations.iter().filter(|one| which(one)).count();
        let denied = |one: &Operation| matches!(one.outcome, Outcome::Denied(code) if code != 409);

        let lasted = Duration::from_nanos(operations.last().map_or(0, |last| last.called));
        let writes = operations.iter().filter(|one| one.writes()).filter_map(Operation::acknowledged_at);
        let gaps = gaps(writes.map(Duration::from_nanos).collect(), lasted, without_quorum);
        let without_quorum = without_quorum.iter().map(|period| period.end - period.start).sum();

        Self {
            violations: find_violations(&record),
            written: count(&|one| one.writes() && one.acknowledged_at().is_some()),
            read: count(&|one| !one.writes() && one.acknowledged_at().is_some()),
            rejected: count(&denied),
            unknown: count(&|one| one.outcome == Outcome::Unknown),
            events: record.watchers.iter().map(|log| log.events.len()).max().unwrap_or(0),
            streams: record.watchers.iter().map(|log| log.streams).sum(),
            nodes: record.finals.len(),
            longest_gap: gaps.iter().copied().max().unwrap_or_default(),
            availability: availability(&gaps, lasted.saturating_sub(without_quorum)),
            without_quorum,
            lasted,
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written, read, rejected, unknown, events, streams, nodes, .. } = self;
        write!(
            f,
            "{written} writes and {read} reads in {:.0?}, {rejected} rejected, {unknown} unknown; {events} events \
             over {streams} streams; {nodes} nodes compared; longest gap {:.2?} and available {:.2} %, \
             not counting {:.0?} of planned quorum losses; {} violations",
            self.lasted,
            self.longest_gap,
            100.0 * self.availability,
            self.without_quorum,
            self.violations.len()
        )
    }
}

/// Returns the lengths of the periods with a quorum and without a write.
fn gaps(writes: Vec<Duration>, end: Duration, without_quorum: &[Range<Duration>]) -> Vec<Duration> {
    stalls::find(writes, end, without_quorum, Duration::ZERO).iter().map(|gap| gap.end - gap.start).collect()
}

fn availability(gaps: &[Duration], with_quorum: Duration) -> f64 {
    let unavailable: Duration = gaps.iter().map(|gap| gap.saturating_sub(GAP_ALLOWED)).sum();
    1.0 - unavailable.as_secs_f64() / with_quorum.as_secs_f64().max(1.0)
}

/// Returns a percentile, as in `percentile(&times, 99)`, or zero if there are no samples.
pub fn percentile(times: &[Duration], percent: usize) -> Duration {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    let index = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
    sorted.get(index).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn availability_counts_every_gap_except_planned_quorum_losses() {
        let seconds = Duration::from_secs;
        let percent = |writes: Vec<u64>, planned: Range<u64>| {
            let without_quorum = seconds(planned.start)..seconds(planned.end);
            let gaps = gaps(writes.into_iter().map(seconds).collect(), seconds(200), &[without_quorum]);
            (100.0 * availability(&gaps, seconds(200 - planned.end + planned.start))).round()
        };
        let writes_except = |gap: Range<u64>| (0..=200).filter(|second| !gap.contains(second)).collect();

        assert_eq!(percent(writes_except(50..150), 0..0), 50.0);
        assert_eq!(percent(writes_except(50..150), 50..150), 100.0);
        assert_eq!(percent(writes_except(50..161), 50..150), 90.0);
        assert_eq!(percent((0..=200).step_by(2).collect(), 0..0), 50.0);
    }
}
