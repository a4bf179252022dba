//! Decides when to take snapshots and how much of the Raft log to purge.
//!
//! A follower that receives a snapshot needs the log from that point on. The log is therefore retained during the
//! transfer, and also for lagging followers, both within limits. Otherwise a busy cluster would purge the log faster
//! than a large snapshot transfers, and the follower would never catch up.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, warn};

use crate::config::Config;
use crate::disk::log::LogStore;
use crate::disk::reclaim::{self, Reclaim, Usage};
use crate::disk::snapshot::Snapshots;
use crate::membership::Status;
use crate::node::Inner;
use crate::storage::limits;

/// Interval between checks. The log can grow for this long beyond its thresholds.
const PERIOD: Duration = Duration::from_millis(200);

/// Interval between checks while nothing is applied.
const IDLE_PERIOD: Duration = Duration::from_secs(1);

/// Initial and maximum delay before retrying a failed snapshot. Each attempt briefly fills the disk, which rejects
/// writes.
const RETRY: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));

/// The log must grow by at least 1/`STATE_SHARE` of the last snapshot's size before the next, so that a large state is
/// not rewritten constantly.
const STATE_SHARE: u64 = 4;

/// Caps that required growth, to bound the log replay at startup.
const SHARE_LIMIT: u64 = 512 << 20;

/// Each voter's thresholds are lower than the previous voter's by 1/`STAGGER`.
const STAGGER: u64 = 16;

/// Log retained for a lagging or unreachable follower. Sending more would be slower than most snapshots.
const FOR_LAGGARDS: Retention = Retention { times: 100, bytes: 256 << 20 };

/// Log retained during a snapshot transfer: 15 minutes at 1,000 writes per second of 2 KiB each.
const FOR_RECEIVERS: Retention = Retention { times: 200, bytes: 2 << 30 };

/// A retention limit: at most `times` × [`Config::entries_kept`] of the newest entries, and at most `bytes`.
#[derive(Clone, Copy, Debug)]
struct Retention {
    times: u64,
    bytes: u64,
}

/// Log growth since the last snapshot, and that snapshot's size.
#[derive(Clone, Copy, Debug, Default)]
struct LogGrowth {
    entries: u64,
    bytes: u64,
    snapshot_bytes: u64,
}

/// `rank` is the node's position among the voters. All have the same log, so with equal thresholds they would all
/// write their snapshots at once and slow the whole quorum down.
fn is_due(config: &Config, growth: LogGrowth, rank: u64) -> bool {
    let reaches = |grown: u64, threshold: u64| grown >= threshold - threshold / STAGGER * rank.min(STAGGER / 2);
    let enough = reaches(growth.entries, config.snapshot_entries) || reaches(growth.bytes, config.snapshot_bytes);
    enough && reaches(growth.bytes, (growth.snapshot_bytes / STATE_SHARE).min(SHARE_LIMIT))
}

/// The extent of the log and what each follower still needs.
#[derive(Clone, Debug, Default)]
struct PurgeInputs {
    /// The first entry of the log.
    first: u64,
    /// The last entry in the newest snapshot.
    snapshot: u64,
    /// Number of entries that are always retained.
    retained: u64,
    /// The last entry that each follower has.
    matched: Vec<u64>,
    /// The last entry in each snapshot that is being sent.
    sent: Vec<u64>,
    /// First indexes retained under [`FOR_LAGGARDS`] and [`FOR_RECEIVERS`].
    starts: (u64, u64),
    /// Whether the disk is full.
    full: bool,
}

/// Returns the last index that may be purged, if any.
fn purge_index(purge_inputs: &PurgeInputs) -> Option<u64> {
    if purge_inputs.snapshot == 0 || purge_inputs.snapshot < purge_inputs.first {
        return None;
    }
    if purge_inputs.full {
        return Some(purge_inputs.snapshot);
    }
    let unneeded = purge_inputs.snapshot.checked_sub(purge_inputs.retained)?;
    // Ignore followers that are behind the start of the log. They need a snapshot anyway.
    let lagging = purge_inputs.matched.iter().filter(|matched| **matched + 1 >= purge_inputs.first).min();
    let lagging = lagging.map_or(u64::MAX, |matched| (*matched).max(purge_inputs.starts.0.saturating_sub(1)));
    let receiving = purge_inputs.sent.iter().min();
    let receiving = receiving.map_or(u64::MAX, |sent| (*sent).max(purge_inputs.starts.1.saturating_sub(1)));
    let last = unneeded.min(lagging).min(receiving);
    // A purge writes a record too, so do not purge just a few entries.
    (last >= purge_inputs.first + purge_inputs.retained / 4).then_some(last)
}

/// Takes snapshots and purges the log until Raft stops.
pub(crate) async fn run(inner: Arc<Inner>, log: LogStore, snapshots: Snapshots) {
    let mut progress = inner.published.progress.subscribe();
    let mut pacer = SnapshotPacer::default();
    let mut reclaim = Reclaim::default();
    let mut alarm = limits::QuotaAlarm::default();
    loop {
        tokio::select! {
            biased;
            Ok(()) = progress.changed() => clock::tick(PERIOD).await,
            () = clock::tick(IDLE_PERIOD) => {}
        }
        let (status, view) = (inner.status(), inner.published.view());
        alarm.update(view.bytes(), inner.config.state_limit_bytes);
        log.reserve_for_snapshot(reclaim::snapshot_reserve(&view));
        let usage = Usage {
            is_full: log.is_full(),
            last_applied: status.last_applied,
            snapshot: status.snapshot,
            state_bytes: view.bytes(),
            appended: log.bytes_appended(),
        };
        // openraft ignores the trigger while a snapshot is being written.
        if !snapshots.is_writing()
            && (reclaim.wants_snapshot(usage) || pacer.wants_snapshot(&inner, &status, &log, &snapshots))
            && let Err(fatal) = inner.raft.trigger().snapshot().await
        {
            warn!(error = %fatal, "failed to start a snapshot");
            return;
        }
        let full = usage.is_full || reclaim.wants_purge(log.first(), status.snapshot);
        if let Some(last) = purge_index(&PurgeInputs { full, ..purge_inputs(&inner, &status, &log) }) {
            debug!(last, "purging the Raft log");
            if inner.raft.trigger().purge_log(last).await.is_err() {
                return; // The error is reported where Raft's shutdown is handled.
            }
        }
    }
}

fn purge_inputs(inner: &Inner, status: &Status, log: &LogStore) -> PurgeInputs {
    let (first, retained) = (log.first(), inner.config.entries_kept);
    if status.snapshot < first {
        return PurgeInputs { first, ..PurgeInputs::default() };
    }
    let start = |bound: Retention| log.start_of_newest(bound.times * retained, bound.bytes);
    let matched = status.followers.iter().map(|follower| follower.matched).collect();
    PurgeInputs {
        first,
        snapshot: status.snapshot,
        retained,
        matched,
        sent: inner.sending.needed(),
        // This walks the log, so do it only if something can be purged.
        starts: if status.snapshot >= first + retained { (start(FOR_LAGGARDS), start(FOR_RECEIVERS)) } else { (0, 0) },
        full: false,
    }
}

/// Tracks snapshot attempts.
#[derive(Debug, Default)]
struct SnapshotPacer {
    /// Total bytes appended when the latest snapshot was started.
    counted_from: u64,
    attempt: Option<Attempt>,
}

#[derive(Debug)]
struct Attempt {
    at: Instant,
    /// Delay until the next attempt.
    pause: Duration,
    /// Total bytes appended at this attempt.
    appended: u64,
    /// Last index of the latest snapshot at this attempt.
    before: u64,
}

impl SnapshotPacer {
    fn wants_snapshot(&mut self, inner: &Inner, status: &Status, log: &LogStore, snapshots: &Snapshots) -> bool {
        let appended = log.bytes_appended();
        if let Some(attempt) = self.attempt.take_if(|attempt| status.snapshot > attempt.before) {
            self.counted_from = attempt.appended;
        }
        let growth = LogGrowth {
            entries: status.last_applied.saturating_sub(status.snapshot),
            bytes: appended - self.counted_from,
            snapshot_bytes: snapshots.bytes(),
        };
        let rank = status.voters.range(..inner.id).count() as u64;
        let is_needed = is_due(&inner.config, growth, rank) || snapshots.is_damaged();
        if !is_needed || self.attempt.as_ref().is_some_and(|attempt| attempt.at.elapsed() < attempt.pause) {
            return false;
        }
        let pause = self.attempt.as_ref().map_or(RETRY.0, |attempt| (attempt.pause * 2).min(RETRY.1));
        self.attempt = Some(Attempt { at: Instant::now(), pause, appended, before: status.snapshot });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_due_by_entries_or_bytes_relative_to_state() {
        let config = Config { snapshot_entries: 100, snapshot_bytes: 1000, ..Config::default() };
        let rows = [
            ((99, 999, 0), false),
            ((100, 10, 0), true),
            ((1, 1000, 0), true),
            ((100, 1000, 8000), false),
            ((100, 2000, 8000), true),
            ((100, SHARE_LIMIT, 1 << 40), true),
        ];
        for ((entries, bytes, snapshot_bytes), due) in rows {
            let growth = LogGrowth { entries, bytes, snapshot_bytes };
            assert_eq!(is_due(&config, growth, 0), due, "{growth:?}");
        }
    }

    #[test]
    fn voters_snapshot_at_different_points_of_the_same_log() {
        let config = Config { snapshot_entries: 160, snapshot_bytes: u64::MAX, ..Config::default() };
        for snapshot_bytes in [0, 1600 * STATE_SHARE] {
            let is_due_at =
                |entries, rank| is_due(&config, LogGrowth { entries, bytes: entries, snapshot_bytes }, rank);
            let firsts = [0, 1, 2, 99].map(|rank| (1..2000).find(|entries| is_due_at(*entries, rank)).unwrap());
            assert_eq!(firsts, [160, 150, 140, 80].map(|entries| entries * if snapshot_bytes > 0 { 10 } else { 1 }));
        }
    }

    #[test]
    fn retains_log_for_followers_within_limits() {
        let quiet = PurgeInputs { first: 10, snapshot: 100, retained: 20, starts: (60, 30), ..PurgeInputs::default() };
        let of =
            |matched: &[u64], sent: &[u64]| PurgeInputs { matched: matched.into(), sent: sent.into(), ..quiet.clone() };
        let rows = [
            ("no followers", of(&[], &[]), Some(80)),
            ("all followers are caught up", of(&[99, 100], &[]), Some(80)),
            ("a follower lags", of(&[99, 70], &[]), Some(70)),
            ("a follower lags too far", of(&[99, 20], &[]), Some(59)),
            ("a follower needs a snapshot", of(&[99, 5], &[]), Some(80)),
            ("a follower is receiving a snapshot", of(&[99, 5], &[50]), Some(50)),
            ("a follower is receiving an old snapshot", of(&[99, 5], &[20]), Some(29)),
            ("too few entries to purge", of(&[99, 5], &[14]).starting((60, 0)), None),
            ("the disk is full", PurgeInputs { full: true, ..of(&[99, 70], &[50]) }, Some(100)),
            (
                "the disk is full and the log is already purged",
                PurgeInputs { full: true, first: 101, ..of(&[], &[]) },
                None,
            ),
            ("there is no snapshot", PurgeInputs { snapshot: 0, ..of(&[], &[]) }, None),
        ];
        for (name, purge_inputs, last) in rows {
            assert_eq!(purge_index(&purge_inputs), last, "{name}: {purge_inputs:?}");
        }
    }

    impl PurgeInputs {
        fn starting(self, starts: (u64, u64)) -> Self {
            Self { starts, ..self }
        }
    }
}
