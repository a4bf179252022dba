//! Decides when an unreachable peer counts as dead, and when to check the connections to it (ADR 156). Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use net_cluster::NodeId;

use crate::overlay::PathState;

/// How long a path must stay down. It outlasts a drop of 8 s with the redial, and the search for a relay.
const DEAD_AFTER: Duration = Duration::from_secs(15);

/// The times of the sweeps after a death or a return. A packet may be lost, and a rebooted node's pods start late.
const SWEEPS: [Duration; 5] =
    [Duration::ZERO, Duration::from_secs(3), Duration::from_secs(8), Duration::from_secs(15), Duration::from_secs(45)];

/// What to do with the connections to a peer's endpoints, in one pass over the conntrack table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sweep {
    /// The peer is dead, so reset them.
    Reset,
    /// The peer is back. Make each client send an ACK, which the endpoint resets if it has lost the connection.
    Verify,
}

/// The peers that are unreachable or have just returned. Times are durations since an arbitrary fixed instant.
#[derive(Debug, Default)]
pub struct Outages {
    peers: BTreeMap<NodeId, Schedule>,
}

#[derive(Debug)]
struct Schedule {
    sweep: Sweep,
    start: Duration,
    sweeps_done: usize,
}

impl Schedule {
    /// Returns the time of the next sweep, or `None` after the last.
    fn next(&self) -> Option<Duration> {
        SWEEPS.get(self.sweeps_done).map(|delay| self.start + *delay)
    }
}

impl Outages {
    /// Applies the latest path states, and returns the sweeps that are due.
    pub fn observe(&mut self, paths: &BTreeMap<NodeId, PathState>, now: Duration) -> BTreeMap<NodeId, Sweep> {
        // The connections of a member that is removed during its outage must still be reset.
        self.peers.retain(|id, schedule| {
            schedule.next().is_some() || (schedule.sweep == Sweep::Reset && paths.contains_key(id))
        });

        for (id, path) in paths {
            let was_down = self.peers.get(id).is_some_and(|schedule| schedule.sweep == Sweep::Reset);
            let schedule = match path {
                PathState::Dead if !was_down => {
                    Schedule { sweep: Sweep::Reset, start: now + DEAD_AFTER, sweeps_done: 0 }
                }
                PathState::Alive if was_down => Schedule { sweep: Sweep::Verify, start: now, sweeps_done: 0 },
                _ => continue,
            };
            self.peers.insert(*id, schedule);
        }

        let mut due = BTreeMap::new();
        for (id, schedule) in &mut self.peers {
            if schedule.next().is_some_and(|time| time <= now) {
                schedule.sweeps_done += 1;
                due.insert(*id, schedule.sweep);
            }
        }
        due
    }

    /// Returns when to call [`Self::observe`] even if no path changes.
    pub fn next_sweep(&self) -> Option<Duration> {
        self.peers.values().filter_map(Schedule::next).min()
    }

    /// Returns the peers that count as dead.
    pub fn dead(&self) -> BTreeSet<NodeId> {
        let dead = self.peers.iter().filter(|(_, schedule)| schedule.sweep == Sweep::Reset && schedule.sweeps_done > 0);
        dead.map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_outage_resets_connections() {
        let down = Some(PathState::Dead);
        let up = Some(PathState::Alive);

        // The changes of one path by second, the first reset, the first verification, and whether the peer ends dead.
        let cases = [
            ("healthy", vec![(0, up)], None, None, false),
            ("short drop", vec![(0, down), (12, up)], None, Some(12), false),
            ("drops do not add up", vec![(0, down), (10, up), (11, down), (21, up)], None, Some(10), false),
            ("death", vec![(0, down)], Some(15), None, true),
            ("reboot", vec![(0, down), (70, up)], Some(15), Some(70), false),
            ("the overlay restarts", vec![(0, down), (5, Some(PathState::Unknown)), (8, down)], Some(15), None, true),
            ("removed while down", vec![(0, down), (5, None)], Some(15), None, false),
        ];

        for (case, changes, reset, verification, is_dead) in cases {
            let mut outages = Outages::default();
            let mut sweeps = Vec::new();
            for second in 0..200 {
                let (_, path) = changes.iter().rfind(|(since, _)| *since <= second).unwrap();
                let paths = path.iter().map(|path| (NodeId(1), *path)).collect();
                sweeps.push(outages.observe(&paths, Duration::from_secs(second)).remove(&NodeId(1)));
            }

            let first = |kind| sweeps.iter().position(|sweep| *sweep == Some(kind));
            assert_eq!(first(Sweep::Reset), reset, "{case}");
            assert_eq!(first(Sweep::Verify), verification, "{case}");
            assert_eq!(outages.dead().contains(&NodeId(1)), is_dead, "{case}");
            assert_eq!(outages.next_sweep(), None, "{case}");
        }
    }
}
