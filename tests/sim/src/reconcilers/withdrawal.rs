//! Simulates each node's endpoint withdrawal (`PeerReachability`) while nodes fail and paths break singly, in groups
//! and in one direction.
//!
//! The invariants for every running node are:
//!
//! - A dead peer is not used, unless this node considers itself isolated.
//! - A peer that has been reachable for long is used.
//! - Nothing changes while the node is isolated.
//! - A node that is not isolated has at most half of its peers dead, or its only peer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use net_cluster::NodeId;
use net_pod::dataplane::reachability::PeerReachability;
use net_pod::overlay::PathState;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{RunStats, Size};

/// Simulation step.
const STEP: Duration = Duration::from_millis(250);

/// Time without traffic after which the overlay considers a path dead.
const DEAD_AFTER: Duration = Duration::from_secs(2);

/// Time without traffic after which the overlay has probed often enough that a working path has responded.
const PROBED_AFTER: Duration = Duration::from_millis(1500);

/// A path that has worked for this long must be in use again: the longest hysteresis, plus the time to first contact,
/// plus one step.
const USED_AFTER: Duration = Duration::from_secs(65);

/// Maximum number of nodes whose views are checked. Each decides independently, so more would show nothing new.
const OBSERVERS: usize = 9;

/// Maximum paths evaluated per step.
const PATHS: usize = 10_000;

/// Maximum duration of a fault.
const FAULT: Duration = Duration::from_secs(150);

/// Probability of a fault per step.
const FAULT_CHANCE: f64 = 0.01;

/// Probability that a heartbeat arrives within one step on a working path.
const HEARTBEAT_CHANCE: f64 = 0.7;

/// One node's view of the others.
#[derive(Debug, Default)]
struct Observer {
    reach: PeerReachability,
    last_contact: BTreeMap<NodeId, Duration>,
    /// Since when each path has worked without this node considering itself isolated.
    healthy_since: BTreeMap<NodeId, Duration>,
}

/// The true state: until when each node is down, and each path (observer, peer) is broken.
#[derive(Debug, Default)]
struct GroundTruth {
    observers: Vec<NodeId>,
    down: BTreeMap<NodeId, Duration>,
    broken: BTreeMap<(NodeId, NodeId), Duration>,
}

impl GroundTruth {
    fn is_up(&self, id: NodeId, now: Duration) -> bool {
        self.down.get(&id).is_none_or(|end| *end <= now)
    }

    fn receives(&self, to: NodeId, from: NodeId, now: Duration) -> bool {
        self.is_up(from, now) && self.broken.get(&(to, from)).is_none_or(|end| *end <= now)
    }

    fn inject_fault(&mut self, nodes: &[NodeId], now: Duration, rng: &mut StdRng) {
        let end = now + FAULT.mul_f64(rng.random());
        let among = if rng.random() { nodes } else { &self.observers };
        let one = among[rng.random_range(0..among.len())];

        match rng.random_range(0..4) {
            0 => drop(self.down.insert(one, end)),
            1 => self.split(nodes, end, |id| id == one),
            2 => {
                let share = rng.random();
                let side: BTreeSet<NodeId> = nodes.iter().copied().filter(|_| rng.random_bool(share)).collect();
                self.split(nodes, end, |id| side.contains(&id));
            }
            _ => drop(self.broken.insert((one, nodes[rng.random_range(0..nodes.len())]), end)),
        }
    }

    fn split(&mut self, nodes: &[NodeId], end: Duration, side: impl Fn(NodeId) -> bool) {
        let pairs = self.observers.iter().flat_map(|a| nodes.iter().map(move |b| (*a, *b)));
        self.broken.extend(pairs.filter(|(a, b)| side(*a) != side(*b)).map(|pair| (pair, end)));
    }
}

/// Runs one simulation.
///
/// # Errors
/// Describes the violated invariant, and when and where it happened.
pub fn run(seed: u64, size: Size) -> Result<RunStats, String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let nodes: Vec<NodeId> = (1..=size.nodes).map(NodeId).collect();
    let observed = &nodes[..nodes.len().min(OBSERVERS).min(PATHS.div_ceil(nodes.len()))];
    let mut truth = GroundTruth { observers: observed.to_vec(), ..GroundTruth::default() };
    let mut observers: BTreeMap<NodeId, Observer> = BTreeMap::new();
    let mut stats = RunStats { simulated: size.duration, ..RunStats::default() };

    let mut now = Duration::ZERO;
    while now < size.duration {
        now += STEP;
        if rng.random_bool(FAULT_CHANCE) {
            truth.inject_fault(&nodes, now, &mut rng);
            stats.faults += 1;
        }

        for id in observed {
            if !truth.is_up(*id, now) {
                observers.remove(id);
                continue;
            }
            let observer = observers.entry(*id).or_default();
            let changed = observer.step(*id, &nodes, &truth, now, &mut rng);
            stats.decisions += changed.map_err(|why| format!("seed {seed} at {now:?}, node {id}: {why}"))?;
        }
    }

    Ok(stats)
}

impl Observer {
    /// Runs one step, and returns how many peers were newly withdrawn or restored.
    fn step(
        &mut self,
        own: NodeId,
        nodes: &[NodeId],
        truth: &GroundTruth,
        now: Duration,
        rng: &mut StdRng,
    ) -> Result<u64, String> {
        let mut states = BTreeMap::new();
        for peer in nodes.iter().filter(|peer| **peer != own) {
            if !truth.receives(own, *peer, now) {
                self.healthy_since.remove(peer);
            } else if rng.random_bool(HEARTBEAT_CHANCE)
                || self.last_contact.get(peer).is_some_and(|last| now - *last >= PROBED_AFTER)
            {
                self.last_contact.insert(*peer, now);
            }

            let state = match self.last_contact.get(peer) {
                None => PathState::Unknown,
                Some(last) if now - *last <= DEAD_AFTER => PathState::Alive,
                Some(_) => PathState::Dead,
            };
            if state == PathState::Alive && truth.receives(own, *peer, now) {
                self.healthy_since.entry(*peer).or_insert(now);
            }
            states.insert(*peer, state);
        }

        let before = self.reach.withdrawn();
        self.reach.observe(&states, now);
        self.check(&before, &states, now)?;
        Ok(before.symmetric_difference(&self.reach.withdrawn()).count() as u64)
    }

    fn check(
        &mut self,
        before: &BTreeSet<NodeId>,
        states: &BTreeMap<NodeId, PathState>,
        now: Duration,
    ) -> Result<(), String> {
        let withdrawn = self.reach.withdrawn();
        if self.reach.is_frozen() {
            self.healthy_since.clear();
            return if withdrawn.is_subset(before) { Ok(()) } else { Err("withdrew more while isolated".into()) };
        }

        let dead: Vec<&NodeId> =
            states.iter().filter(|(_, state)| **state == PathState::Dead).map(|(id, _)| id).collect();
        if dead.len() > 1 && dead.len() * 2 > states.len() {
            return Err(format!(
                "{} of {} peers are dead, but it does not consider itself isolated",
                dead.len(),
                states.len()
            ));
        }

        if let Some(id) = dead.iter().find(|id| !withdrawn.contains(id)) {
            return Err(format!("{id} is dead and used"));
        }

        let is_long_healthy = |id: &&NodeId| self.healthy_since.get(id).is_some_and(|since| now - *since >= USED_AFTER);
        match withdrawn.iter().find(is_long_healthy) {
            Some(id) => Err(format!("{id} has been reachable for {USED_AFTER:?} and is not used")),
            None => Ok(()),
        }
    }
}
