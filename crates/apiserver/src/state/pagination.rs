//! Retains the snapshots that clients are paginating through on this server.
//!
//! In a large, busy cluster the store's history covers only seconds, which is less than it takes to list all pods. A
//! retained snapshot holds on to everything that changes after it, so it is kept only while pages are being requested.

use std::time::Duration;

use parking_lot::Mutex;
use store::{RecentCache, Revision, View};
use tokio::time::Instant;

/// Number of snapshots that can be in use within one [`IDLE_TTL`] before older ones are evicted early.
const MAX_SNAPSHOTS: usize = 16;

/// Minimum time that a snapshot is retained after its last page. It is dropped within three times this.
const IDLE_TTL: Duration = Duration::from_secs(10);

/// The snapshots of paginated lists in progress, by revision.
#[derive(Debug)]
pub(crate) struct PaginationSnapshots(Mutex<RecentCache<Revision, View>>);

impl Default for PaginationSnapshots {
    fn default() -> Self {
        Self(Mutex::new(RecentCache::new(MAX_SNAPSHOTS, IDLE_TTL)))
    }
}

impl PaginationSnapshots {
    /// Retains a snapshot for the next page.
    pub(crate) fn keep(&self, view: &View) {
        self.0.lock().put(view.revision(), view.clone(), 1);
    }

    /// Returns the snapshot at `revision`, if it is retained.
    pub(crate) fn view(&self, revision: Revision) -> Option<View> {
        self.0.lock().get(Instant::now().into_std(), &revision)
    }

    /// Drops unused snapshots periodically. Never returns.
    pub(crate) async fn expire(&self) {
        loop {
            clock::tick(IDLE_TTL / 2).await;
            self.0.lock().expire(Instant::now().into_std());
        }
    }
}

#[cfg(test)]
mod tests {
    use store::State;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retains_snapshot_while_pages_are_requested() {
        let snapshots = PaginationSnapshots::default();
        let view = State::default().view();
        snapshots.keep(&view);
        for (pause, is_retained) in [(IDLE_TTL, true), (IDLE_TTL, true), (IDLE_TTL, true), (IDLE_TTL * 3, false)] {
            timeout(pause, snapshots.expire()).await.expect_err("it never returns");
            assert_eq!(snapshots.view(view.revision()).is_some(), is_retained, "{pause:?}");
        }
    }
}
