//! Tracks whether any request is waiting for the leader.
//!
//! An idle leader sends fewer heartbeats, and its failure is detected later. See ADR 094.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Tracks writes and linearizable reads at this node, both local and forwarded.
#[derive(Debug, Default)]
pub(crate) struct RequestActivity(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    open: usize,
    /// When the last request ended.
    ended: Option<Instant>,
}

/// Counts one request as open until it is dropped.
#[derive(Debug)]
pub(crate) struct ActivityGuard<'a>(&'a RequestActivity);

impl Drop for ActivityGuard<'_> {
    fn drop(&mut self) {
        let Self(activity) = self;
        let mut requests = activity.0.lock();
        requests.open -= 1;
        requests.ended = Some(Instant::now());
    }
}

impl RequestActivity {
    /// Marks the start of a request.
    #[must_use]
    pub(crate) fn begin(&self) -> ActivityGuard<'_> {
        self.0.lock().open += 1;
        ActivityGuard(self)
    }

    /// Records activity on another node, seen as entries from the leader.
    pub(crate) fn record_remote(&self) {
        self.0.lock().ended = Some(Instant::now());
    }

    /// Returns whether a request is open or ended within `time`.
    pub(crate) fn is_within(&self, time: Duration) -> bool {
        let requests = self.0.lock();
        requests.open > 0 || requests.ended.is_some_and(|at| at.elapsed() <= time)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stays_active_for_a_while_after_last_request() {
        let activity = RequestActivity::default();
        let second = Duration::from_secs(1);
        assert!(!activity.is_within(second));
        let [first, last] = [activity.begin(), activity.begin()];
        drop(first);
        advance(second * 5).await;
        assert!(activity.is_within(Duration::ZERO), "one request is still open");
        drop(last);
        advance(second * 2).await;
        assert_eq!([1, 2].map(|seconds| activity.is_within(second * seconds)), [false, true]);
        activity.record_remote();
        assert!(activity.is_within(Duration::ZERO));
    }
}
