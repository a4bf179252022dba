//! Finds the followers that lack entries and receive none, and gives them a new connection.
//!
//! A connection can deliver heartbeats and yet no entries, for a cause that neither end can see. Its channels then time
//! out, but their successors would use the same connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use net_cluster::{NodeId, Protocol};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use crate::membership::Follower;
use crate::node::Inner;

const PERIOD: Duration = Duration::from_secs(5);

/// A follower is stalled after this many checks without progress, and is reconnected each time that they repeat. Checks
/// are counted instead of time, so that a jump of the monotonic clock stalls no follower.
const STALLED_CHECKS: u32 = 3;

/// The followers that lack entries.
#[derive(Debug, Default)]
pub(crate) struct Stalls(Mutex<BTreeMap<NodeId, Behind>>);

#[derive(Clone, Copy, Debug)]
struct Behind {
    matched: u64,
    checks_without_progress: u32,
}

impl Stalls {
    pub(crate) fn is_stalled(&self, id: NodeId, matched: u64) -> bool {
        let is_stalled =
            |behind: &Behind| behind.matched == matched && behind.checks_without_progress >= STALLED_CHECKS;
        self.0.lock().get(&id).is_some_and(is_stalled)
    }

    /// Counts one check, and returns the followers to reconnect.
    fn check(&self, followers: &[Follower], is_receiving: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let mut behind = self.0.lock();
        let earlier = std::mem::take(&mut *behind);

        let mut due = Vec::new();
        for &Follower { id, matched, .. } in followers.iter().filter(|follower| follower.lag > 0) {
            let checks_without_progress = match earlier.get(&id) {
                Some(earlier) if earlier.matched == matched && !is_receiving(id) => earlier.checks_without_progress + 1,
                _ => 0,
            };

            behind.insert(id, Behind { matched, checks_without_progress });
            if checks_without_progress > 0 && checks_without_progress.is_multiple_of(STALLED_CHECKS) {
                due.push(id);
            }
        }
        due
    }
}

/// Runs until this node stops.
pub(crate) async fn run(inner: Arc<Inner>) {
    let has_replied = |id| inner.transfers.last_reply(id).is_some_and(|at: Instant| at.elapsed() < PERIOD * 2);

    // A snapshot or a large entry takes minutes on a thin link, and would have to start again.
    let is_receiving = |id| has_replied(id) && (inner.sending.is_running(id) || inner.transfers.is_sending_to(id));

    loop {
        clock::tick(PERIOD).await;

        for follower in inner.stalls.check(&inner.status().followers, is_receiving) {
            // A dead follower is reported as unreachable.
            if has_replied(follower) {
                warn!(%follower, "a follower replies but stores no entries; reconnecting");
            }
            inner.dial.disconnect(follower, Protocol::Raft);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the checks at which a follower with these positions is reconnected.
    fn reconnects(last_log: u64, positions: &[u64], is_receiving: bool) -> Vec<usize> {
        let stalls = Stalls::default();
        let is_due = |matched: u64| {
            let lag = last_log - matched;
            let follower =
                Follower { id: NodeId(2), matched, lag, caught_up: true, rolled_back: false, is_stalled: false };
            !stalls.check(&[follower], |_| is_receiving).is_empty()
        };
        (0..positions.len()).filter(|check| is_due(positions[*check])).collect()
    }

    #[test]
    fn only_a_follower_that_lacks_entries_and_receives_none_is_reconnected() {
        assert_eq!(reconnects(10, &[9; 8], false), [3, 6]);
        assert_eq!(reconnects(10, &[5, 5, 5, 6, 6, 6, 6], false), [6]);
        assert_eq!(reconnects(10, &[10; 8], false), [0; 0]);
        assert_eq!(reconnects(10, &[1, 2, 3, 4, 5, 6], false), [0; 0]);
        assert_eq!(reconnects(10, &[9; 8], true), [0; 0]);
    }
}
