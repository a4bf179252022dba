//! Schedules a node's periodic writes: Lease renewals, and reports of an unchanged status (ADR 136).
//!
//! Mesh detects node failures by heartbeats, so both exist only for external tools. As upstream, the Lease is renewed
//! every quarter of its duration. Each write is a disk sync on every voter, so the duration grows with the cluster.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/nodes/#node-heartbeats>.

use std::time::Duration;

use jiff::Timestamp;

/// Renewals per Lease duration.
const RENEWALS: u32 = 4;

/// The default rate for the whole cluster, until the interval reaches [`DEFAULT_MINUTES_MAX`].
const RENEWALS_PER_MINUTE: u32 = 4;
const DEFAULT_MINUTES_MAX: u32 = 5;

/// Limits the whole cluster to two renewals per second, whatever is configured.
const NODE_SHARE: Duration = Duration::from_millis(500);

/// Upstream's `nodeStatusReportFrequency`, which applies if the Lease duration is configured.
const UPSTREAM_REPORT_PERIOD: Duration = Duration::from_secs(300);

/// Otherwise, a status report accompanies every tenth renewal. It is about ten times as large.
const RENEWALS_PER_REPORT: u32 = 10;

/// Up to this many nodes write at the same moment, to share syncs and packets. More would delay other requests.
const ALIGNED_NODES_MAX: u32 = 32;

/// The intervals of one node's periodic writes.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    renewal: Duration,
    report: Duration,
    is_aligned: bool,
}

impl Schedule {
    /// Returns the schedule for a cluster size and the setting `nodeLeaseDurationSeconds`.
    #[must_use]
    pub fn new(configured: Option<Duration>, nodes: usize) -> Self {
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX).max(1);
        let default = Duration::from_secs(60) * nodes.div_ceil(RENEWALS_PER_MINUTE).min(DEFAULT_MINUTES_MAX);
        let renewal = configured.map_or(default, |duration| duration / RENEWALS).max(NODE_SHARE * nodes);
        let report = if configured.is_some() { UPSTREAM_REPORT_PERIOD } else { renewal * RENEWALS_PER_REPORT };

        Self { renewal, report, is_aligned: nodes <= ALIGNED_NODES_MAX }
    }

    /// Returns the Lease's `leaseDurationSeconds`.
    #[must_use]
    pub fn lease_duration(&self) -> Duration {
        self.renewal * RENEWALS
    }

    /// Returns the delay until the renewal that follows one at `now`.
    #[must_use]
    pub fn next_renewal(&self, now: Timestamp) -> Duration {
        self.delay(self.renewal, now)
    }

    /// Returns the delay until a status that was written at `now` is written again.
    #[must_use]
    pub fn next_report(&self, now: Timestamp) -> Duration {
        self.delay(self.report, now)
    }

    /// Adjusts `period` so that it ends when the wall clock is at a multiple of the renewal interval.
    fn delay(&self, period: Duration, now: Timestamp) -> Duration {
        if !self.is_aligned {
            return period;
        }

        let grid = self.renewal.min(period).as_millis();
        let now = now.as_duration().unsigned_abs().as_millis();

        // A write completes a little after its scheduled time. A tenth of the interval is allowed for that, so that
        // rounding up does not skip the next time.
        let due = (now + period.as_millis() - grid / 10).next_multiple_of(grid);

        u64::try_from(due - now).map_or(period, Duration::from_millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_grows_with_cluster_unless_configured() {
        let cases = [
            (None, 0, 240),
            (None, 4, 240),
            (None, 8, 480),
            (None, 100, 1200),
            (None, 1000, 2000),
            (Some(40), 20, 40),
            (Some(40), 400, 800),
            (Some(80), 3, 80),
        ];

        for (configured, nodes, expected) in cases {
            let schedule = Schedule::new(configured.map(Duration::from_secs), nodes);
            assert_eq!(schedule.lease_duration().as_secs(), expected, "{configured:?} {nodes}");
        }
    }

    #[test]
    fn only_small_clusters_write_together() {
        // The cluster size, the time of a write, and the times of the next renewal and report.
        let cases =
            [(4, 600, 660, 1200), (4, 603, 660, 1200), (4, 599, 660, 1200), (4, 630, 720, 1260), (99, 7, 307, 3007)];

        for (nodes, written, renewal, report) in cases {
            let schedule = Schedule::new(None, nodes);
            let now = Timestamp::UNIX_EPOCH + Duration::from_secs(written);

            assert_eq!(written + schedule.next_renewal(now).as_secs(), renewal);
            assert_eq!(written + schedule.next_report(now).as_secs(), report);
        }
    }
}
