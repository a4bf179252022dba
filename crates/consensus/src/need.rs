//! Tracks whether any request is waiting for the leader.
//!
//! An idle leader sends fewer heartbeats, and its failure is detected later. See ADR 084.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Tracks writes and linearizable reads at this node, both local and forwarded.
#[derive(Debug, Default)]
pub(crate) struct Need(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    open: usize,
    /// When the last request ended.
    ended: Option<Instant>,
}

/// Counts one request as open until it is dropped.
#[derive(Debug)]
pub(crate) struct Needing<'a>(&'a Need);

impl Drop for Needing<'_> {
    fn drop(&mut self) {
        let mut requests = self.0.0.lock();
        *requests = Requests { open: requests.open - 1, ended: Some(Instant::now()) };
    }
}

impl Need {
    /// Marks the start of a request.
    #[must_use]
    pub(crate) fn begin(&self) -> Needing<'_> {
        self.0.lock().open += 1;
        Needing(self)
    }

    /// Records activity on another node, seen as entries from the leader.
    pub(crate) fn note(&self) {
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
        let (need, second) = (Need::default(), Duration::from_secs(1));
        assert!(!need.is_within(second));
        let [first, last] = [need.begin(), need.begin()];
        drop(first);
        advance(second * 5).await;
        assert!(need.is_within(Duration::ZERO), "one request is still open");
        drop(last);
        advance(second * 2).await;
        assert_eq!([1, 2].map(|seconds| need.is_within(second * seconds)), [false, true]);
        need.note();
        assert!(need.is_within(Duration::ZERO));
    }
}
