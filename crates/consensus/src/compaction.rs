//! Decides when to take snapshots and how much of the Raft log to purge.
//!
//! A follower that receives a snapshot needs the log from that point on. The log is therefore retained during the
//! transfer, and also for lagging followers, both within limits. Otherwise a busy cluster would purge the log faster
//! than a large snapshot transfers, and the follower would never catch up.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use tracing::{debug, warn};

use crate::{
    config::Config,
    limits,
    log::LogStore,
    membership::Status,
    node::Inner,
    reclaim::{self, Reclaim, Usage},
    snapshot::Snapshots,
};

/// Interval between checks. The log can grow for this long beyond its thresholds.
const PERIOD: Duration = Duration::from_millis(200);

/// Interval between checks while nothing is applied.
const PERIOD_AT_REST: Duration = Duration::from_secs(1);

/// Initial and maximum delay before retrying a failed snapshot. Each attempt briefly fills the disk, which rejects
/// writes.
const RETRY: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));

/// The log must grow by at least 1/`STATE_SHARE` of the last snapshot's size before the next, so that a large state is
/// not rewritten constantly.
const STATE_SHARE: u64 = 4;

/// Caps that required growth, to bound the log replay at startup.
const SHARE_LIMIT: u64 = 512 << 20;

/// Log retained for a lagging or unreachable follower. Sending more would be slower than most snapshots.
const FOR_LAGGARDS: Bound = Bound { times: 100, bytes: 256 << 20 };

/// Log retained during a snapshot transfer: 15 minutes at 1,000 writes per second of 2 KiB each.
const FOR_RECEIVERS: Bound = Bound { times: 200, bytes: 2 << 30 };

/// A retention limit: at most `times` × [`Config::entries_kept`] of the newest entries, and at most `bytes`.
#[derive(Clone, Copy, Debug)]
struct Bound {
    times: u64,
    bytes: u64,
}

/// Log growth since the last snapshot, and that snapshot's size.
#[derive(Clone, Copy, Debug, Default)]
struct Grown {
    entries: u64,
    bytes: u64,
    snapshot_bytes: u64,
}

fn is_due(config: &Config, grown: Grown) -> bool {
    let enough = grown.entries >= config.snapshot_entries || grown.bytes >= config.snapshot_bytes;
    enough && grown.bytes >= (grown.snapshot_bytes / STATE_SHARE).min(SHARE_LIMIT)
}

/// The extent of the log and what each follower still needs.
#[derive(Clone, Debug, Default)]
struct Needs {
    /// The first entry of the log.
    first: u64,
    /// The last entry in the newest snapshot.
    snapshot: u64,
    /// Number of entries that are always retained.
    kept: u64,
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
fn may_go(needs: &Needs) -> Option<u64> {
    if needs.snapshot == 0 || needs.snapshot < needs.first {
        return None;
    }
    if needs.full {
        return Some(needs.snapshot);
    }
    let unneeded = needs.snapshot.checked_sub(needs.kept)?;
    // Ignore followers that are behind the start of the log. They need a snapshot anyway.
    let lagging = needs.matched.iter().filter(|matched| **matched + 1 >= needs.first).min();
    let lagging = lagging.map_or(u64::MAX, |matched| (*matched).max(needs.starts.0.saturating_sub(1)));
    let receiving = needs.sent.iter().min();
    let receiving = receiving.map_or(u64::MAX, |sent| (*sent).max(needs.starts.1.saturating_sub(1)));
    let last = unneeded.min(lagging).min(receiving);
    // A purge writes a record too, so do not purge just a few entries.
    (last >= needs.first + needs.kept / 4).then_some(last)
}

/// Takes snapshots and purges the log until Raft stops.
pub(crate) async fn run(inner: Arc<Inner>, log: LogStore, snapshots: Snapshots) {
    let mut progress = inner.published.progress.subscribe();
    let mut pace = Pace::default();
    let mut reclaim = Reclaim::default();
    let mut alarm = limits::Alarm::default();
    loop {
        tokio::select! {
            biased;
            Ok(()) = progress.changed() => clock::tick(PERIOD).await,
            () = clock::tick(PERIOD_AT_REST) => {}
        }
        let (status, view) = (inner.status(), inner.published.view());
        alarm.look(view.bytes(), inner.config.state_limit_bytes);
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
            && (reclaim.wants_snapshot(usage) || pace.wants_snapshot(&inner.config, &status, &log, &snapshots))
            && let Err(fatal) = inner.raft.trigger().snapshot().await
        {
            warn!(error = %fatal, "failed to start a snapshot");
            return;
        }
        let full = usage.is_full || reclaim.wants_purge(log.first(), status.snapshot);
        if let Some(last) = may_go(&Needs { full, ..needs(&inner, &status, &log) }) {
            debug!(last, "purging the Raft log");
            if inner.raft.trigger().purge_log(last).await.is_err() {
                return; // The error is reported where Raft's shutdown is handled.
            }
        }
    }
}

fn needs(inner: &Inner, status: &Status, log: &LogStore) -> Needs {
    let (first, kept) = (log.first(), inner.config.entries_kept);
    if status.snapshot < first {
        return Needs { first, ..Needs::default() };
    }
    let start = |bound: Bound| log.start_of_newest(bound.times * kept, bound.bytes);
    let matched = status.followers.iter().map(|follower| follower.matched).collect();
    Needs {
        first,
        snapshot: status.snapshot,
        kept,
        matched,
        sent: inner.sending.needed(),
        // This walks the log, so do it only if something can be purged.
        starts: if status.snapshot >= first + kept { (start(FOR_LAGGARDS), start(FOR_RECEIVERS)) } else { (0, 0) },
        full: false,
    }
}

/// Tracks snapshot attempts.
#[derive(Debug, Default)]
struct Pace {
    /// Total bytes appended when the latest snapshot was started.
    counted_from: u64,
    tried: Option<Try>,
}

#[derive(Debug)]
struct Try {
    at: Instant,
    /// Delay until the next attempt.
    pause: Duration,
    /// Total bytes appended at this attempt.
    appended: u64,
    /// Last index of the latest snapshot at this attempt.
    before: u64,
}

impl Pace {
    fn wants_snapshot(&mut self, config: &Config, status: &Status, log: &LogStore, snapshots: &Snapshots) -> bool {
        let appended = log.bytes_appended();
        if let Some(tried) = self.tried.take_if(|tried| status.snapshot > tried.before) {
            self.counted_from = tried.appended;
        }
        let grown = Grown {
            entries: status.last_applied.saturating_sub(status.snapshot),
            bytes: appended - self.counted_from,
            snapshot_bytes: snapshots.bytes(),
        };
        let wanted = is_due(config, grown) || snapshots.is_damaged();
        if !wanted || self.tried.as_ref().is_some_and(|tried| tried.at.elapsed() < tried.pause) {
            return false;
        }
        let pause = self.tried.as_ref().map_or(RETRY.0, |tried| (tried.pause * 2).min(RETRY.1));
        self.tried = Some(Try { at: Instant::now(), pause, appended, before: status.snapshot });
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
            let grown = Grown { entries, bytes, snapshot_bytes };
            assert_eq!(is_due(&config, grown), due, "{grown:?}");
        }
    }

    #[test]
    fn retains_log_for_followers_within_limits() {
        let quiet = Needs { first: 10, snapshot: 100, kept: 20, starts: (60, 30), ..Needs::default() };
        let of = |matched: &[u64], sent: &[u64]| Needs { matched: matched.into(), sent: sent.into(), ..quiet.clone() };
        let rows = [
            ("nobody else", of(&[], &[]), Some(80)),
            ("all are near", of(&[99, 100], &[]), Some(80)),
            ("one lags", of(&[99, 70], &[]), Some(70)),
            ("one lags too far", of(&[99, 20], &[]), Some(59)),
            ("one needs a snapshot", of(&[99, 5], &[]), Some(80)),
            ("one gets a snapshot", of(&[99, 5], &[50]), Some(50)),
            ("one gets an old snapshot", of(&[99, 5], &[20]), Some(29)),
            ("hardly anything would go", of(&[99, 5], &[14]).starting((60, 0)), None),
            ("the disk is full", Needs { full: true, ..of(&[99, 70], &[50]) }, Some(100)),
            ("the disk is full, and all is gone", Needs { full: true, first: 101, ..of(&[], &[]) }, None),
            ("there is no snapshot", Needs { snapshot: 0, ..of(&[], &[]) }, None),
        ];
        for (name, needs, last) in rows {
            assert_eq!(may_go(&needs), last, "{name}: {needs:?}");
        }
    }

    impl Needs {
        fn starting(self, starts: (u64, u64)) -> Self {
            Self { starts, ..self }
        }
    }
}
