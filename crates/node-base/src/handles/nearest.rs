//! Orders the voters by their distance from this node, using only what it already knows.

use std::time::Duration;

use net_cluster::router::{Path, Via};
use net_cluster::{Endpoint, NodeId};

use crate::handles::Members;

/// Round trips are compared in steps of this size, so that jitter rarely changes the order.
const ROUND_TRIP_STEP: Duration = Duration::from_millis(20);

/// How far away a voter is. The fields are compared in order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Distance {
    is_unreachable: bool,
    is_at_other_site: bool,
    round_trip_steps: u128,
    is_relayed: bool,
}

impl Distance {
    /// `path` is `None` for a voter that is dialed without the router, which then measures nothing.
    fn new(is_unreachable: bool, is_at_other_site: bool, path: Option<&Path>) -> Self {
        // Voters at this node's own site all count as equally near.
        let path = if is_at_other_site { path } else { None };
        let round_trip = path.map_or(Duration::ZERO, |path| path.round_trip.unwrap_or(Duration::MAX));

        Self {
            is_unreachable,
            is_at_other_site,
            round_trip_steps: round_trip.as_millis() / ROUND_TRIP_STEP.as_millis(),
            is_relayed: path.is_some_and(|path| matches!(path.via, Via::Relay(_))),
        }
    }
}

impl Members {
    /// Returns the other voters, with the nearest working one first.
    pub fn nearest_voters(&self, endpoint: &Endpoint) -> Vec<NodeId> {
        let feed = self.feed.get();
        let site = |id| Some(feed.as_ref()?.member(id)?.site());
        let paths = endpoint.router().paths();

        let mut voters: Vec<NodeId> = self.peers.load().voters().map(|voter| voter.id).collect();
        voters.retain(|voter| *voter != self.local_id);

        // The sort is stable, so this spreads the nodes over equally near voters.
        let first = self.local_id.0 as usize % voters.len().max(1);
        voters.rotate_left(first);

        voters.sort_by_cached_key(|voter| {
            let is_unreachable = self.liveness.unreachable_for(*voter).is_some();
            let is_at_other_site = site(*voter) != site(self.local_id);
            (!self.liveness.is_working(*voter), Distance::new(is_unreachable, is_at_other_site, paths.get(voter)))
        });
        voters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_reachable_voters_then_the_own_site_then_short_paths() {
        let direct = Via::Direct("203.0.113.1:7443".parse().unwrap());
        let path = |via, millis| Path { via, round_trip: Some(Duration::from_millis(millis)), punch_failed: false };

        let ascending = [
            Distance::new(false, false, Some(&path(direct, 50))),
            Distance::new(false, true, Some(&path(direct, 12))),
            Distance::new(false, true, Some(&path(Via::Relay(NodeId(1)), 11))),
            Distance::new(false, true, Some(&path(direct, 90))),
            Distance::new(true, false, None),
        ];
        assert!(ascending.is_sorted_by(|nearer, farther| nearer < farther), "{ascending:?}");
    }
}
