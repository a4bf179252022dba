//! Decides which nodes' Service endpoints to withdraw, based on overlay path state. Does no I/O.
//!
//! Flapping paths are damped, and nothing more is withdrawn while this node itself appears to be partitioned. The overlay
//! declares a path dead within 2 s of the last packet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use net_cluster::NodeId;

use crate::overlay::PathState;

/// How long a recovered path must stay up before it is used again. Doubles with each further failure.
const HOLD_DOWN: Duration = Duration::from_secs(5);

/// Maximum hold-down time.
const MAX_HOLD_DOWN: Duration = Duration::from_secs(60);

/// A path's failure count is reset after it has been up this long.
const RESET_FAILURES_AFTER: Duration = Duration::from_secs(600);

/// Minimum number of dead peers for this node to suspect that it is partitioned. With one dead peer, either side could
/// be the isolated one. Withdrawing is then harmless, because a Service with no other endpoints keeps its list.
const MIN_DEAD_TO_FREEZE: usize = 2;

/// Tracks which peers' endpoints are withdrawn. Times are monotonic durations since an arbitrary fixed instant.
#[derive(Clone, Debug, Default)]
pub struct PeerReachability {
    peers: BTreeMap<NodeId, Peer>,
    frozen: bool,
    /// The peers at other sites. Losing them says nothing about this node's own link, so they never cause a freeze.
    pub remote: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    withdrawn: bool,
    alive_since: Option<Duration>,
    failures: u32,
}

impl Peer {
    /// Returns how long the path must stay up before it is used again.
    fn hold_down(&self) -> Duration {
        // The cap only keeps the shift from overflowing.
        let doublings = self.failures.saturating_sub(1).min(8);
        HOLD_DOWN.saturating_mul(1 << doublings).min(MAX_HOLD_DOWN)
    }

    /// Applies the latest path state. Returns the remaining hold-down time, if any.
    fn update(&mut self, state: PathState, now: Duration) -> Option<Duration> {
        match state {
            PathState::Dead => {
                if !self.withdrawn {
                    self.failures = self.failures.saturating_add(1);
                }
                self.withdrawn = true;
                self.alive_since = None;
                None
            }
            PathState::Unknown => None,
            PathState::Alive => {
                let alive_for = now.saturating_sub(*self.alive_since.get_or_insert(now));
                if alive_for >= RESET_FAILURES_AFTER {
                    self.failures = 0;
                }

                if !self.withdrawn {
                    return None;
                }
                self.withdrawn = alive_for < self.hold_down();
                self.withdrawn.then(|| self.hold_down().saturating_sub(alive_for))
            }
        }
    }
}

impl PeerReachability {
    /// Applies the latest path states of all peers. Returns the delay after which to call again even if nothing
    /// changes.
    pub fn observe(&mut self, states: &BTreeMap<NodeId, PathState>, now: Duration) -> Option<Duration> {
        let nearby = states.iter().filter(|(id, _)| !self.remote.contains(id));
        let dead = nearby.clone().filter(|(_, state)| **state == PathState::Dead).count();
        self.frozen = dead >= MIN_DEAD_TO_FREEZE && dead * 2 > nearby.count();

        self.peers.retain(|id, _| states.contains_key(id));

        // A neighbour that comes back is all the more useful to a partitioned node.
        let applicable = states.iter().filter(|(_, state)| !self.frozen || **state == PathState::Alive);
        let delays = applicable.filter_map(|(id, state)| self.peers.entry(*id).or_default().update(*state, now));
        delays.min()
    }

    /// Returns the nodes whose endpoints must not be used.
    pub fn withdrawn(&self) -> BTreeSet<NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.withdrawn).map(|(id, _)| *id).collect()
    }

    /// Returns whether more than half of the peers are unreachable. This node then assumes that it is partitioned and
    /// withdraws no more of them.
    pub fn is_frozen(&self) -> bool {
        self.frozen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step is a time in seconds and one letter per peer: `a` (alive), `d` (dead) or `u` (unknown). `expect` lists
    /// the indexes of the peers withdrawn at the end.
    fn check(steps: &[(u64, &str)], expect: &[u64], again: Option<u64>) {
        let mut reach = PeerReachability::default();
        let mut next = None;
        for (second, letters) in steps {
            let states = letters.chars().zip(0..).map(|(letter, id)| {
                let state = match letter {
                    'a' => PathState::Alive,
                    'd' => PathState::Dead,
                    _ => PathState::Unknown,
                };
                (NodeId(id), state)
            });
            next = reach.observe(&states.collect(), Duration::from_secs(*second));
        }

        let withdrawn: Vec<_> = reach.withdrawn().into_iter().map(|id| id.0).collect();
        assert_eq!((withdrawn.as_slice(), next.map(|time| time.as_secs())), (expect, again), "{steps:?}");
    }

    #[test]
    fn withdraws_dead_but_not_unknown_paths() {
        check(&[(0, "aua")], &[], None);
        check(&[(0, "aaa"), (9, "ada")], &[1], None);
        check(&[(0, "a"), (9, "d")], &[0], None);
    }

    #[test]
    fn hold_down_grows_with_each_failure() {
        check(&[(0, "aaa"), (9, "ada"), (10, "aaa")], &[1], Some(5));
        check(&[(0, "aaa"), (9, "ada"), (10, "aaa"), (14, "aaa")], &[1], Some(1));
        check(&[(0, "aaa"), (9, "ada"), (10, "aaa"), (15, "aaa")], &[], None);
        let twice = [(0, "aaa"), (9, "ada"), (10, "aaa"), (15, "aaa"), (16, "ada"), (17, "aaa"), (22, "aaa")];
        check(&twice, &[1], Some(5));
        let forgiven = [(0, "aaa"), (9, "ada"), (10, "aaa"), (15, "aaa"), (700, "aaa"), (701, "ada"), (702, "aaa")];
        check(&forgiven, &[1], Some(5));
    }

    #[test]
    fn freezes_when_most_peers_are_dead() {
        check(&[(0, "aaaa"), (9, "daaa"), (10, "ddda")], &[0], None);
        check(&[(0, "aaaa"), (10, "ddaa")], &[0, 1], None);
        check(&[(0, "aa"), (10, "dd")], &[], None);
        check(&[(0, "aa"), (10, "dd"), (20, "da")], &[0], None);
    }

    #[test]
    fn neighbour_returns_while_most_peers_are_dead() {
        check(&[(0, "duuu"), (1, "dddd"), (10, "addd"), (15, "addd")], &[], None);
    }

    #[test]
    fn withdraws_a_whole_remote_site() {
        let remote: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
        let mut reach = PeerReachability { remote: remote.clone(), ..PeerReachability::default() };
        reach.observe(&remote.iter().map(|id| (*id, PathState::Dead)).collect(), Duration::ZERO);
        assert_eq!(reach.withdrawn(), remote);
    }

    #[test]
    fn forgets_removed_peers() {
        check(&[(0, "aad"), (1, "aa")], &[], None);
    }
}
