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

/// Initial delay before retrying a failed snapshot. Each attempt briefly fills the disk, which rejects writes.
const FIRST_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The delay doubles up to this limit.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(600);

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
    let steps = rank.min(STAGGER / 2);
    let staggered = |threshold: u64| threshold - threshold / STAGGER * steps;

    let min_bytes = (growth.snapshot_bytes / STATE_SHARE).min(SHARE_LIMIT);
    if growth.bytes < staggered(min_bytes) {
        return false;
    }

    growth.entries >= staggered(config.snapshot_entries) || growth.bytes >= staggered(config.snapshot_bytes)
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
    /// The first index that [`FOR_LAGGARDS`] retains.
    first_for_laggards: u64,
    /// The first index that [`FOR_RECEIVERS`] retains.
    first_for_receivers: u64,
    /// Whether the disk is full.
    full: bool,
}

/// Returns the last index that may be purged, if any.
fn purge_index(inputs: &PurgeInputs) -> Option<u64> {
    if inputs.snapshot == 0 || inputs.snapshot < inputs.first {
        return None;
    }

    // Free space matters more than sparing a lagging follower a snapshot.
    if inputs.full {
        return Some(inputs.snapshot);
    }

    let mut last = inputs.snapshot.checked_sub(inputs.retained)?;

    // Ignore followers that are behind the start of the log. They need a snapshot anyway.
    let slowest_follower = inputs.matched.iter().copied().filter(|matched| matched + 1 >= inputs.first).min();
    if let Some(matched) = slowest_follower {
        let last_beyond_limit = inputs.first_for_laggards.saturating_sub(1);
        last = last.min(matched.max(last_beyond_limit));
    }

    if let Some(&oldest_sent) = inputs.sent.iter().min() {
        let last_beyond_limit = inputs.first_for_receivers.saturating_sub(1);
        last = last.min(oldest_sent.max(last_beyond_limit));
    }

    // A purge writes a record too, so do not purge just a few entries.
    (last >= inputs.first + inputs.retained / 4).then_some(last)
}

/// Takes snapshots and purges the log until it is dropped, or a request to Raft fails.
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

        let status = inner.status();
        let view = inner.published.view();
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
        let wants_snapshot = !snapshots.is_writing()
            && (reclaim.wants_snapshot(usage) || pacer.wants_snapshot(&inner, &status, &log, &snapshots));
        if wants_snapshot && let Err(fatal) = inner.raft.trigger().snapshot().await {
            warn!(error = %fatal, "failed to start a snapshot");
            return;
        }

        let full = usage.is_full || reclaim.wants_purge(log.first(), status.snapshot);
        let inputs = PurgeInputs { full, ..purge_inputs(&inner, &status, &log) };
        if let Some(last) = purge_index(&inputs) {
            debug!(last, "purging the Raft log");
            if inner.raft.trigger().purge_log(last).await.is_err() {
                return; // The error is reported where Raft's shutdown is handled.
            }
        }
    }
}

fn purge_inputs(inner: &Inner, status: &Status, log: &LogStore) -> PurgeInputs {
    let first = log.first();
    let retained = inner.config.entries_kept;
    if status.snapshot < first {
        return PurgeInputs { first, ..PurgeInputs::default() };
    }

    let mut inputs = PurgeInputs {
        first,
        snapshot: status.snapshot,
        retained,
        matched: status.followers.iter().map(|follower| follower.matched).collect(),
        sent: inner.sending.needed(),
        ..PurgeInputs::default()
    };

    // This walks the log, so do it only if something can be purged.
    if status.snapshot >= first + retained {
        let first_within = |limit: Retention| log.start_of_newest(limit.times * retained, limit.bytes);
        inputs.first_for_laggards = first_within(FOR_LAGGARDS);
        inputs.first_for_receivers = first_within(FOR_RECEIVERS);
    }

    inputs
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
    previous_snapshot: u64,
}

impl SnapshotPacer {
    fn wants_snapshot(&mut self, inner: &Inner, status: &Status, log: &LogStore, snapshots: &Snapshots) -> bool {
        let appended = log.bytes_appended();
        // A write in the background has no result here, so a newer snapshot is the sign that it succeeded.
        if let Some(succeeded) = self.attempt.take_if(|attempt| status.snapshot > attempt.previous_snapshot) {
            self.counted_from = succeeded.appended;
        }

        let growth = LogGrowth {
            entries: status.last_applied.saturating_sub(status.snapshot),
            bytes: appended - self.counted_from,
            snapshot_bytes: snapshots.bytes(),
        };
        let rank = status.voters.range(..inner.id).count() as u64;
        let is_needed = is_due(&inner.config, growth, rank) || snapshots.is_damaged();
        if !is_needed {
            return false;
        }

        let pause = match &self.attempt {
            Some(failed) if failed.at.elapsed() < failed.pause => return false,
            Some(failed) => (failed.pause * 2).min(MAX_RETRY_PAUSE),
            None => FIRST_RETRY_PAUSE,
        };
        self.attempt = Some(Attempt { at: Instant::now(), pause, appended, previous_snapshot: status.snapshot });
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
        let quiet = PurgeInputs {
            first: 10,
            snapshot: 100,
            retained: 20,
            first_for_laggards: 60,
            first_for_receivers: 30,
            ..PurgeInputs::default()
        };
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
        fn starting(self, (first_for_laggards, first_for_receivers): (u64, u64)) -> Self {
            Self { first_for_laggards, first_for_receivers, ..self }
        }
    }
}
