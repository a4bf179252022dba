//! Tracks how long members have been unreachable. Uses monotonic time, so a wrong clock cannot make a member appear
//! dead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use membership_core::fitness::{Duty, Fault};
use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::fitness::MemberFitness;

/// The reachable members, and since when the others have been unreachable.
#[derive(Debug, Default)]
pub struct Liveness {
    /// When each member became unreachable. For one that was never reached, this is when this node learned of it.
    lost: Mutex<BTreeMap<NodeId, Instant>>,
    live: watch::Sender<BTreeSet<NodeId>>,
    /// The members that this process has reached at some time.
    reached: Mutex<BTreeSet<NodeId>>,
    /// What the reachable members can still do.
    pub fitness: MemberFitness,
}

impl Liveness {
    /// Returns how long another member has been unreachable, or `None` if it is reachable.
    pub fn unreachable_for(&self, id: NodeId) -> Option<Duration> {
        let mut lost = self.lost.lock();
        if self.live.borrow().contains(&id) {
            return None;
        }

        // The store can show a new member before the failure detector tracks it.
        let since = lost.entry(id).or_insert_with(Instant::now);
        Some(since.elapsed())
    }

    /// Returns whether a member is reachable, or becomes so before its outage has lasted for `grace`.
    pub async fn becomes_reachable(&self, id: NodeId, grace: Duration) -> bool {
        let Some(outage) = self.unreachable_for(id) else { return true };

        let mut live = self.live();
        tokio::time::timeout(grace.saturating_sub(outage), live.wait_for(|live| live.contains(&id))).await.is_ok()
    }

    /// Returns whether a member has been reachable at any time since this process started.
    pub fn has_reached(&self, id: NodeId) -> bool {
        self.reached.lock().contains(&id)
    }

    /// Returns whether a member reports a hung disk.
    pub fn has_hung_disk(&self, id: NodeId) -> bool {
        self.fitness.cluster.borrow().failing_since(id, Fault::Disk).is_some()
    }

    /// Returns whether another member is reachable and fit to serve the API.
    pub fn is_working(&self, id: NodeId) -> bool {
        let is_ejected = self.fitness.cluster.borrow().is_ejected(id, Duty::Api);
        self.unreachable_for(id).is_none() && !is_ejected && !self.has_hung_disk(id)
    }

    /// Starts counting for those of `members` that this node has not reached yet.
    pub fn track(&self, members: impl Iterator<Item = NodeId>, now: Instant) {
        let mut lost = self.lost.lock();
        let live = self.live.borrow();
        for id in members.filter(|id| !live.contains(id)) {
            lost.entry(id).or_insert(now);
        }
    }

    /// Subscribes to the set of reachable members, which includes this node.
    pub fn live(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.live.subscribe()
    }

    /// Sets the reachable members. Those that drop out count as unreachable from `since`.
    pub fn set_live(&self, live: BTreeSet<NodeId>, since: Instant) {
        self.reached.lock().extend(&live);

        let mut lost = self.lost.lock();
        self.live.send_if_modified(|before| {
            lost.extend(before.difference(&live).map(|id| (*id, since)));
            lost.retain(|id, _| !live.contains(id));

            let changed = *before != live;
            *before = live;
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn new_member_gets_time_to_become_reachable() {
        let liveness = Liveness::default();
        let joined = async { liveness.set_live([NodeId(1)].into(), Instant::now()) };

        // `join!` polls in order, so the member is still unreachable at first.
        let (is_reachable, ()) = tokio::join!(liveness.becomes_reachable(NodeId(1), Duration::from_secs(60)), joined);
        assert!(is_reachable);
        assert!(!liveness.becomes_reachable(NodeId(2), Duration::ZERO).await);
    }
}
