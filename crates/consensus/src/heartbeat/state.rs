//! Tracks the delivery of heartbeat datagrams, on both the leader and its followers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Interval between heartbeat RPCs while the leader's datagrams arrive.
pub(crate) const RPC_PERIOD: Duration = Duration::from_secs(1);

/// How long a follower's confirmation is valid: until the next RPC, plus half a second for its response. After that the
/// leader sends RPCs at the full heartbeat rate, and steps down only if no quorum responds within its lease.
pub(crate) const CONFIRMATION_TTL: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug)]
struct Datagram {
    received: Instant,
    term: u64,
}

/// The delivery state of heartbeat datagrams.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatState {
    /// The last datagram from this node's leader.
    last_received: Mutex<Option<Datagram>>,
    /// When each follower last confirmed that this node's datagrams arrive.
    confirmations: Mutex<BTreeMap<NodeId, Instant>>,
    /// The learners that get no heartbeat RPCs for now; see [`crate::heartbeat::quiet`].
    quiet_learners: Mutex<BTreeSet<NodeId>>,
    /// The term in which this node transferred leadership.
    resigned: Mutex<Option<u64>>,
}

impl HeartbeatState {
    /// Records a datagram from the leader of `term`.
    pub(crate) fn on_datagram(&self, term: u64) {
        *self.last_received.lock() = Some(Datagram { received: Instant::now(), term });
    }

    /// Returns when the last datagram arrived.
    pub(crate) fn last_received(&self) -> Option<Instant> {
        self.last_received.lock().map(|datagram| datagram.received)
    }

    /// Returns whether datagrams from this term's leader arrive here, for the response to its RPC.
    pub(crate) fn is_receiving_from(&self, term: u64) -> bool {
        self.last_received.lock().is_some_and(|last| last.term == term && last.received.elapsed() < RPC_PERIOD * 2)
    }

    /// Records a follower's confirmation.
    pub(crate) fn confirm(&self, follower: NodeId) {
        self.confirmations.lock().insert(follower, Instant::now());
    }

    /// Discards a follower's confirmation, so that it gets RPCs until it confirms again.
    pub(crate) fn revoke(&self, follower: NodeId) {
        self.confirmations.lock().remove(&follower);
    }

    pub(crate) fn is_confirmed_within(&self, follower: NodeId, time: Duration) -> bool {
        self.confirmations.lock().get(&follower).is_some_and(|at| at.elapsed() < time)
    }

    pub(crate) fn set_quiet_learners(&self, learners: BTreeSet<NodeId>) {
        *self.quiet_learners.lock() = learners;
    }

    pub(crate) fn is_quiet_learner(&self, id: NodeId) -> bool {
        self.quiet_learners.lock().contains(&id)
    }

    /// Returns until when delivery to all of `followers` is confirmed, or `None` if it is not confirmed now.
    pub(crate) fn confirmed_until(&self, followers: &[NodeId]) -> Option<Instant> {
        // Each confirmation expires on its own, so the oldest one decides.
        let confirmations = self.confirmations.lock();
        let now = Instant::now();

        let mut oldest = now;
        for follower in followers {
            let confirmed = confirmations.get(follower)?;
            oldest = oldest.min(*confirmed);
        }

        let expiry = oldest + CONFIRMATION_TTL;
        (expiry > now).then_some(expiry)
    }

    /// Records a leadership transfer. openraft accepts no more proposals, so followers must not keep waiting for this
    /// node.
    pub(crate) fn resign(&self, term: u64) {
        *self.resigned.lock() = Some(term);
    }

    /// Returns whether this node has transferred its leadership of `term`.
    pub(crate) fn has_resigned(&self, term: u64) -> bool {
        *self.resigned.lock() == Some(term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirms_delivery_only_to_sending_leader() {
        let heartbeats = HeartbeatState::default();
        assert!(!heartbeats.is_receiving_from(3));
        heartbeats.on_datagram(3);
        assert!(heartbeats.is_receiving_from(3));
        assert!(!heartbeats.is_receiving_from(4), "the next leader's datagrams take another path");
    }
}
