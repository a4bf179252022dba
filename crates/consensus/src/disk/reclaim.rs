//! Frees a full disk by compacting the log early.
//!
//! The log reserves space for the next snapshot, so that one can be written when nothing else can.

use std::time::Duration;

use store::{Snapshot, View};
use tokio::time::Instant;

/// The first and the longest pause between attempts while the disk stays full.
const RETRY: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));

/// The reservation changes in steps of this many bytes.
const STEP: u64 = 256 << 10;

/// A snapshot's table of recent request ids takes up to this many bytes.
const REQUESTS_BYTES: u64 = 2 << 20;

/// If the log could grow by this many bytes after an attempt, that attempt freed space.
const USEFUL_BYTES: u64 = 1 << 20;

/// Returns the space to reserve for a snapshot without the watch window. Each record has 64 bytes of metadata and
/// framing.
pub(crate) fn snapshot_reserve(state: &View) -> u64 {
    (state.bytes() + state.bytes() / 8 + state.len() as u64 * 64 + REQUESTS_BYTES).next_multiple_of(STEP)
}

/// Returns the snapshot to write on a full disk. Its watch window is dropped, which expires watches, only if it would
/// not fit otherwise.
pub(crate) fn fitted(snapshot: Snapshot) -> Snapshot {
    let mut sizes = snapshot.chunks().map(|chunk| chunk.map_or(u64::MAX, |chunk| chunk.len() as u64));
    let fits = sizes.try_fold(snapshot_reserve(&snapshot.view()), u64::checked_sub).is_some();
    drop(sizes);
    if fits { snapshot } else { snapshot.without_window() }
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

impl Reclaim {
    pub(crate) fn wants_snapshot(&mut self, usage: Usage) -> bool {
        if !usage.is_full {
            self.attempt = None;
        }
        if !usage.is_full || usage.last_applied <= usage.snapshot {
            return false;
        }
        // An operator who deletes objects to make space should not wait for the back-off.
        self.attempt.take_if(|last| usage.state_bytes < last.usage.state_bytes - last.usage.state_bytes / 16);
        self.attempt.take_if(|last| usage.appended >= last.usage.appended + USEFUL_BYTES);

        // The entry that filled the disk may have been applied only after the last attempt began. That snapshot then
        // lacks it, and its whole segment stays.
        self.attempt.take_if(|last| usage.appended == last.usage.appended && usage.snapshot >= last.usage.last_applied);

        if self.attempt.as_ref().is_some_and(|last| last.at.elapsed() < last.pause) {
            return false;
        }
        let pause = self.attempt.as_ref().map_or(RETRY.0, |last| (last.pause * 2).min(RETRY.1));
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
        advance(RETRY.0).await;
        assert!(reclaim.wants_snapshot(FULL));
        advance(RETRY.0).await;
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
