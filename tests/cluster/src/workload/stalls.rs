//! Finds the periods in which a cluster acknowledged no write although it had a quorum.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::{Operation, Workload};

impl Workload {
    /// Returns the periods longer than `limit` without an acknowledged write, relative to the workload's start. Time
    /// within `without_quorum` does not count.
    pub fn stalls(&self, limit: Duration, without_quorum: &[Range<Instant>]) -> Vec<Range<Duration>> {
        let excused = self.offsets(without_quorum);
        let operations = self.history.lock();
        let writes = operations.iter().filter(|one| one.writes()).filter_map(Operation::acknowledged_at);
        find(writes.map(Duration::from_nanos).collect(), self.offset(Instant::now()), &excused, limit)
    }

    /// Converts periods to times since the workload's start.
    pub(super) fn offsets(&self, periods: &[Range<Instant>]) -> Vec<Range<Duration>> {
        periods.iter().map(|period| self.offset(period.start)..self.offset(period.end)).collect()
    }

    fn offset(&self, at: Instant) -> Duration {
        Duration::from_nanos(self.history.moment(at))
    }
}

pub(super) fn find(
    mut writes: Vec<Duration>,
    end: Duration,
    excused: &[Range<Duration>],
    limit: Duration,
) -> Vec<Range<Duration>> {
    // An excused period splits a gap in two, and each part has the whole limit.
    writes.extend(excused.iter().flat_map(|period| [period.start, period.end]).chain([Duration::ZERO, end]));
    writes.sort_unstable();
    let gaps = writes.windows(2).map(|pair| pair[0]..pair[1]).filter(|gap| gap.end - gap.start > limit);
    gaps.filter(|gap| !excused.iter().any(|period| period.contains(&gap.start))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_gap_is_stall_unless_quorum_was_down() {
        let seconds = Duration::from_secs;
        let check = |writes: &[u64], excused: &[(u64, u64)], expected: &[(u64, u64)]| {
            let ranges =
                |all: &[(u64, u64)]| all.iter().map(|(from, to)| seconds(*from)..seconds(*to)).collect::<Vec<_>>();
            let found =
                find(writes.iter().copied().map(seconds).collect(), seconds(100), &ranges(excused), seconds(30));
            assert_eq!(found, ranges(expected), "{writes:?} {excused:?}");
        };
        check(&[30, 90, 60], &[], &[]);
        check(&[10, 50, 75], &[], &[(10, 50)]);
        check(&[20, 50], &[], &[(50, 100)]);
        check(&[10, 90], &[(15, 70)], &[]);
        check(&[10, 90], &[(15, 50)], &[(50, 90)]);
    }
}
