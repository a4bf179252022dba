//! Decides when to search for a detour, and which members to query. Does no I/O.
//!
//! Most peers that stop responding are dead, and all members notice that at once. A search therefore costs a few
//! handshakes however large the cluster is, and is repeated less and less often.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::liveness::SMALL_CLUSTER_MAX;
use crate::{NodeId, Pace};

/// Maximum concurrent searches. A node that has lost its network suspects every member.
const RUNNING_MAX: usize = 16;

/// Each round of a search queries further members.
const ROUNDS: usize = 4;
const ROUND_TIME: Duration = Duration::from_secs(1);

/// The members that a round adds in a small cluster. In a large one, it adds one.
const RELAYS_PER_ROUND: usize = 3;

/// Interval between queries in the first round, which races the overlay's limit of 1.75 s, and in later ones.
const FIRST_QUERY_INTERVAL: Duration = Duration::from_millis(40);
const QUERY_INTERVAL: Duration = Duration::from_millis(200);

/// The pause after a failed search, and the factor by which each further failure lengthens it.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const PAUSE_FACTOR: u32 = 4;

/// The longest pause. A peer that returns searches for this node itself.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
const LONGEST_METERED_PAUSE: Duration = Duration::from_secs(3600);

/// Failures are forgotten if the peer is not suspected for this long after a pause. Dials are repeated sooner.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// A member that might relay.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) id: NodeId,
    /// Whether it carries another detour of this node.
    pub(super) is_in_use: bool,
    pub(super) is_distant: bool,
}

/// The members to query now, and the time until the next poll.
#[derive(Debug)]
pub(super) struct Queries {
    pub(super) relays: Vec<NodeId>,
    pub(super) pause: Duration,
}

#[derive(Debug)]
struct Search {
    started: Instant,
    relays_per_round: usize,
    /// The members that have made no offer yet, best first.
    relays: Vec<NodeId>,
}

#[derive(Debug)]
struct Backoff {
    failures: u32,
    until: Instant,
}

/// The running and the failed searches, by the peer that they are for.
#[derive(Debug, Default)]
pub(super) struct Searches {
    running: HashMap<NodeId, Search>,
    failed: HashMap<NodeId, Backoff>,
}

impl Searches {
    pub(super) fn may_start(&self, peer: NodeId, now: Instant) -> bool {
        let is_paused = self.failed.get(&peer).is_some_and(|backoff| now < backoff.until);
        !is_paused && !self.running.contains_key(&peer) && self.running.len() < RUNNING_MAX
    }

    /// Starts a search if one is due, and returns whether it did. `candidates` must have a stable order.
    pub(super) fn start(&mut self, peer: NodeId, mut candidates: Vec<Candidate>, now: Instant) -> bool {
        if candidates.is_empty() || !self.may_start(peer, now) {
            return false;
        }
        self.failed.retain(|_, backoff| now < backoff.until + FORGET_AFTER);

        let relays_per_round = if candidates.len() > SMALL_CLUSTER_MAX { 1 } else { RELAYS_PER_ROUND };
        let count = relays_per_round * ROUNDS;
        let failures = self.failed.get(&peer).map_or(0, |backoff| backoff.failures as usize);

        // Each search continues where the last one stopped, so that every member gets its turn.
        candidates.sort_by_key(|candidate| candidate.is_distant);
        let already_tried = failures * count % candidates.len();
        candidates.rotate_left(already_tried);
        candidates.sort_by_key(|candidate| (self.is_suspected(candidate.id), !candidate.is_in_use));

        let relays = candidates.iter().take(count).map(|candidate| candidate.id).collect();
        self.running.insert(peer, Search { started: now, relays_per_round, relays });
        true
    }

    fn is_suspected(&self, member: NodeId) -> bool {
        self.running.contains_key(&member) || self.failed.contains_key(&member)
    }

    /// Returns the queries that are due, or `None` if the search has ended.
    pub(super) fn poll(&mut self, peer: NodeId, pace: Pace, now: Instant) -> Option<Queries> {
        let search = self.running.get(&peer)?;
        let round = now.saturating_duration_since(search.started).div_duration_f64(ROUND_TIME) as usize;
        if round >= ROUNDS {
            self.fail(peer, pace, now);
            return None;
        }

        let relays = search.relays.iter().copied().take(search.relays_per_round * (round + 1)).collect();
        let pause = if round == 0 && pace == Pace::Local { FIRST_QUERY_INTERVAL } else { QUERY_INTERVAL };
        Some(Queries { relays, pause })
    }

    /// Ends a search without a result, and lengthens the pause before the next one.
    fn fail(&mut self, peer: NodeId, pace: Pace, now: Instant) {
        self.running.remove(&peer);

        let backoff = self.failed.entry(peer).or_insert(Backoff { failures: 0, until: now });
        let longest = if pace == Pace::Metered { LONGEST_METERED_PAUSE } else { LONGEST_PAUSE };
        backoff.until = now + longest.min(FIRST_PAUSE * PAUSE_FACTOR.saturating_pow(backoff.failures));
        backoff.failures = backoff.failures.saturating_add(1);
    }

    /// Returns whether this is the relay's first offer in a search that includes it.
    pub(super) fn accept_offer(&mut self, peer: NodeId, relay: NodeId) -> bool {
        let Some(search) = self.running.get_mut(&peer) else { return false };
        let Some(index) = search.relays.iter().position(|other| *other == relay) else { return false };

        search.relays.remove(index);
        true
    }

    /// Ends a search because the link to the peer works.
    pub(super) fn on_found(&mut self, peer: NodeId) {
        self.running.remove(&peer);
        self.failed.remove(&peer);
    }

    /// Records a new connection. A member that has returned may reach the others that are missing.
    pub(super) fn on_connected(&mut self, peer: NodeId, now: Instant) {
        if !self.is_suspected(peer) {
            return;
        }

        self.on_found(peer);
        for backoff in self.failed.values_mut() {
            backoff.until = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const PEER: NodeId = NodeId(0);

    fn candidates(count: u64) -> Vec<Candidate> {
        (1..=count).map(|id| Candidate { id: NodeId(id), is_in_use: false, is_distant: false }).collect()
    }

    #[test]
    fn dead_peer_costs_few_searches_and_each_tries_new_members() {
        // The number of candidates, and how many of them are queried within ten minutes.
        for (count, expected) in [(1, 1), (30, 30), (1000, 20)] {
            let mut searches = Searches::default();
            let mut starts = Vec::new();
            let mut queried = BTreeSet::new();

            let began = Instant::now();
            for second in 0..600 {
                let now = began + Duration::from_secs(second);
                if searches.start(PEER, candidates(count), now) {
                    starts.push(second);
                }
                if let Some(queries) = searches.poll(PEER, Pace::Local, now) {
                    queried.extend(queries.relays);
                }
            }

            assert_eq!(starts, [0, 9, 33, 117, 421]);
            assert_eq!(queried.len(), expected, "{count}");
        }
    }

    #[test]
    fn isolated_node_limits_its_searches_and_resumes_when_a_member_returns() {
        let mut searches = Searches::default();
        let began = Instant::now();
        let started = (0..100).filter(|id| searches.start(NodeId(*id), candidates(100), began));
        assert_eq!(started.count(), RUNNING_MAX);

        let later = began + ROUND_TIME * ROUNDS as u32;
        assert!(searches.poll(PEER, Pace::Local, later).is_none());
        assert!(!searches.may_start(PEER, later));

        searches.on_connected(NodeId(1), later);
        assert!(searches.may_start(PEER, later));
    }

    #[test]
    fn prefers_relays_in_use_then_near_ones_and_takes_each_offer_once() {
        let mut searches = Searches::default();
        let now = Instant::now();
        searches.start(NodeId(1), candidates(4), now);

        let mut members = candidates(4);
        members[1].is_distant = true;
        members[3].is_in_use = true;
        searches.start(PEER, members, now);

        assert_eq!(searches.poll(PEER, Pace::Local, now).unwrap().relays, [4, 3, 2].map(NodeId));
        assert_eq!([4, 4, 9].map(|relay| searches.accept_offer(PEER, NodeId(relay))), [true, false, false]);
    }
}
