//! Delays the control endpoint's searches in a large cluster. Does no I/O.
//!
//! A voter that is merely busy looks unreachable to hundreds of members at once, and the handshakes of their searches
//! would keep it busy.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::NodeId;
use crate::liveness::SMALL_CLUSTER_MAX;

/// The delay for each member above [`SMALL_CLUSTER_MAX`], and its limit.
const DELAY_PER_MEMBER: Duration = Duration::from_millis(200);
const DELAY_MAX: Duration = Duration::from_secs(60);

/// A suspicion ends if it is not repeated for this long. A member that stays unreachable is dialed more often.
const LAPSE: Duration = Duration::from_secs(20);

#[derive(Debug)]
struct Suspicion {
    first: Instant,
    last: Instant,
}

/// Since when each peer has been suspected.
#[derive(Debug, Default)]
pub(super) struct SearchDelay(HashMap<NodeId, Suspicion>);

impl SearchDelay {
    /// Records a suspicion, and returns whether it has lasted long enough for a search.
    pub(super) fn has_elapsed(&mut self, peer: NodeId, members: usize, now: Instant) -> bool {
        let extra_members = u32::try_from(members.saturating_sub(SMALL_CLUSTER_MAX)).unwrap_or(u32::MAX);
        let delay = DELAY_MAX.min(DELAY_PER_MEMBER * extra_members);

        self.0.retain(|_, suspicion| now < suspicion.last + LAPSE);
        let suspicion = self.0.entry(peer).or_insert(Suspicion { first: now, last: now });
        suspicion.last = now;
        now >= suspicion.first + delay
    }

    pub(super) fn on_connected(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_suspicion_starts_a_search_in_a_large_cluster() {
        let start = Instant::now();

        for (members, seconds_apart, expected) in
            [(32, 1, Some(0)), (64, 1, Some(7)), (1000, 10, Some(60)), (1000, 30, None)]
        {
            let mut search_delay = SearchDelay::default();
            let mut times = (0..600).step_by(seconds_apart);
            let first =
                times.find(|time| search_delay.has_elapsed(NodeId(1), members, start + Duration::from_secs(*time)));
            assert_eq!(first, expected, "{members} members");
        }
    }
}
