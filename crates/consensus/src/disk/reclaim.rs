//! Frees a full disk by compacting the log early.
//!
//! The log reserves space for the next snapshot, so that one can be written when nothing else can.

use std::time::Duration;

use store::{Snapshot, View};
use tokio::time::Instant;

/// The first pause between attempts while the disk stays full.
const FIRST_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The pause doubles up to this limit.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(600);

/// The reservation changes in steps of this many bytes.
const STEP: u64 = 256 << 10;

/// A snapshot's table of recent request ids takes up to this many bytes.
const REQUESTS_BYTES: u64 = 2 << 20;

/// If the log could grow by this many bytes after an attempt, that attempt freed space.
const USEFUL_BYTES: u64 = 1 << 20;

/// The metadata and framing of each record in a snapshot.
const RECORD_OVERHEAD_BYTES: u64 = 64;

/// Returns the space to reserve for a snapshot without the watch window.
pub(crate) fn snapshot_reserve(state: &View) -> u64 {
    let margin = state.bytes() / 8;
    let overhead = state.len() as u64 * RECORD_OVERHEAD_BYTES + REQUESTS_BYTES;
    (state.bytes() + margin + overhead).next_multiple_of(STEP)
}

/// Returns the snapshot to write on a full disk. Its watch window is dropped, which expires watches, only if it would
/// not fit otherwise.
pub(crate) fn fitted(snapshot: Snapshot) -> Snapshot {
    if fits_reserve(&snapshot) { snapshot } else { snapshot.without_window() }
}

fn fits_reserve(snapshot: &Snapshot) -> bool {
    let reserve = snapshot_reserve(&snapshot.view());

    let mut bytes = 0;
    for chunk in snapshot.chunks() {
        let Ok(chunk) = chunk else { return false };
        bytes += chunk.len() as u64;
        if bytes > reserve {
            return false;
        }
    }
    true
}

/// The state of the disk and the log at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) is_full: bool,
    pub(crate) last_applied: u64,
    /// The last entry in the newest snapshot.
    pub(crate) snapshot: u64,
    pub(crate) state_bytes: u64,
    /// Bytes appended to the log since this node started.
    pub(crate) appended: u64,
}

/// Decides when a snapshot is written to free space.
#[derive(Debug, Default)]
pub(crate) struct Reclaim {
    /// The last attempt since the disk filled up.
    attempt: Option<Attempt>,
    /// The last entry of the last attempt.
    purge_to: u64,
}

#[derive(Debug)]
struct Attempt {
    at: Instant,
    pause: Duration,
    usage: Usage,
}

impl Attempt {
    /// Returns whether enough has changed since this attempt that the next one need not wait.
    fn is_outdated(&self, now: Usage) -> bool {
        let then = self.usage;

        // An operator who deletes objects to make space should not wait for the back-off.
        let state_has_shrunk = now.state_bytes < then.state_bytes - then.state_bytes / 16;
        let freed_space = now.appended >= then.appended + USEFUL_BYTES;

        // The entry that filled the disk may have been applied only after this attempt began. The snapshot then
        // lacks it, and its whole segment stays.
        let missed_last_entry = now.appended == then.appended && now.snapshot >= then.last_applied;

        state_has_shrunk || freed_space || missed_last_entry
    }
}

impl Reclaim {
    pub(crate) fn wants_snapshot(&mut self, usage: Usage) -> bool {
        if !usage.is_full {
            self.attempt = None;
            return false;
        }
        if usage.last_applied <= usage.snapshot {
            return false;
        }

        let pause = match &self.attempt {
            None => FIRST_RETRY_PAUSE,
            Some(last) if last.is_outdated(usage) => FIRST_RETRY_PAUSE,
            Some(last) if last.at.elapsed() < last.pause => return false,
            Some(last) => (last.pause * 2).min(MAX_RETRY_PAUSE),
        };

        self.attempt = Some(Attempt { at: Instant::now(), pause, usage });
        self.purge_to = usage.last_applied;
        true
    }

    /// Returns whether the log should be purged up to the snapshot, with nothing kept for followers. Replacing the old
    /// snapshot can free just enough that the disk no longer counts as full.
    pub(crate) fn wants_purge(&self, first_entry: u64, snapshot: u64) -> bool {
        (first_entry..=snapshot).contains(&self.purge_to) && self.purge_to > 0
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const FULL: Usage = Usage { is_full: true, last_applied: 50, snapshot: 10, state_bytes: 1600, appended: 0 };

    #[tokio::test(start_paused = true)]
    async fn attempts_back_off_until_objects_are_deleted_or_space_returns() {
        let mut reclaim = Reclaim::default();
        assert!(!reclaim.wants_snapshot(Usage { is_full: false, ..FULL }));
        assert!(!reclaim.wants_snapshot(Usage { snapshot: 50, ..FULL }), "there is nothing to compact");
        assert!(reclaim.wants_snapshot(FULL) && !reclaim.wants_snapshot(FULL));
        advance(FIRST_RETRY_PAUSE).await;
        assert!(reclaim.wants_snapshot(FULL));
        advance(FIRST_RETRY_PAUSE).await;
        assert!(!reclaim.wants_snapshot(Usage { state_bytes: 1550, ..FULL }));
        assert!(reclaim.wants_snapshot(Usage { state_bytes: 1000, ..FULL }));
        assert!(!reclaim.wants_snapshot(Usage { is_full: false, ..FULL }) && reclaim.wants_snapshot(FULL));
        assert!(reclaim.wants_snapshot(Usage { appended: USEFUL_BYTES, ..FULL }), "it filled up again");
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_that_missed_an_entry_in_flight_is_repeated_at_once() {
        let mut reclaim = Reclaim::default();
        assert!(reclaim.wants_snapshot(FULL));

        let applied = Usage { last_applied: 51, ..FULL };
        assert!(!reclaim.wants_snapshot(applied), "a failed snapshot backs off");
        assert!(!reclaim.wants_snapshot(Usage { snapshot: 50, appended: 1, ..applied }), "so does a growing log");
        assert!(reclaim.wants_snapshot(Usage { snapshot: 50, ..applied }));
        assert!(!reclaim.wants_snapshot(Usage { snapshot: 50, ..applied }));
    }

    #[test]
    fn purges_once_after_snapshot_is_written() {
        let mut reclaim = Reclaim::default();
        assert!(!reclaim.wants_purge(0, 10) && reclaim.wants_snapshot(FULL));
        assert_eq!(
            [(1, 10), (1, 50), (51, 50)].map(|(first, last)| reclaim.wants_purge(first, last)),
            [false, true, false]
        );
    }
}
