//! Whether anybody waits for the leader. Main type: [`Need`].
//!
//! A leader that nobody needs shows itself less often, and is missed later. Why so: ADR 084.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Writes and linearizable reads at this node, its own and those of others.
#[derive(Debug, Default)]
pub(crate) struct Need(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    open: usize,
    /// When the last one ended.
    ended: Option<Instant>,
}

/// One request, until it is dropped.
#[derive(Debug)]
pub(crate) struct Needing<'a>(&'a Need);

impl Drop for Needing<'_> {
    fn drop(&mut self) {
        let mut requests = self.0.0.lock();
        *requests = Requests { open: requests.open - 1, ended: Some(Instant::now()) };
    }
}

impl Need {
    /// Somebody waits from now on.
    #[must_use]
    pub(crate) fn begin(&self) -> Needing<'_> {
        self.0.lock().open += 1;
        Needing(self)
    }

    /// Somebody at another node does: the leader has sent entries.
    pub(crate) fn note(&self) {
        self.0.lock().ended = Some(Instant::now());
    }

    /// Whether somebody waits, or did within this time.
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
    async fn a_need_lasts_until_a_while_after_the_last_request() {
        let (need, second) = (Need::default(), Duration::from_secs(1));
        assert!(!need.is_within(second));
        let [first, last] = [need.begin(), need.begin()];
        drop(first);
        advance(second * 5).await;
        assert!(need.is_within(Duration::ZERO), "one is still open");
        drop(last);
        advance(second * 2).await;
        assert_eq!([1, 2].map(|seconds| need.is_within(second * seconds)), [false, true]);
        need.note();
        assert!(need.is_within(Duration::ZERO));
    }
}
