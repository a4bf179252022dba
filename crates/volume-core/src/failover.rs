//! Keeps a volume ready to fail over, and decides when it may (ADR 153).
//!
//! `fence` ensures that there is one writer, `replica` keeps a copy on another node, and `promotion` decides whether
//! that copy or a backup takes over. The first two run beside a volume's other tasks, so no backup delays them.

pub(crate) mod fence;
pub(crate) mod promotion;
pub(crate) mod replica;

use crate::cluster::{Cluster, STATE};
use crate::health::STALE_SLACK;
use crate::policy::Policy;
use crate::values::MINUTE;

/// The default `max-loss` of a replica, in seconds.
const REPLICA_MAX_LOSS: i64 = 10 * MINUTE;

/// Seconds for which a cluster that was off waits for a late node. Machines boot at different speeds, and one that checks
/// its disks still has all of its writes.
pub(crate) const LATE_NODE_DELAY: i64 = 10 * MINUTE;

/// With fewer voters, the loss of one leaves no quorum to decide a failover.
const VOTERS_MIN: usize = 3;

/// How the volumes of a pod fail over. They do so together, so the most cautious of their settings apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failover {
    pub(crate) source: Source,
    /// Seconds from the failure until the volume is replaced.
    pub(crate) delay: i64,
    /// The greatest age of a copy that takes over automatically, in seconds.
    pub(crate) max_loss: i64,
    pub(crate) is_fenced: bool,
}

/// The copy that takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Replica,
    Backup,
}

impl Cluster {
    /// Returns how a volume fails over, if its class requests that.
    pub(crate) fn failover(&self, name: &str) -> Option<Failover> {
        if name == STATE || !self.volumes.contains_key(name) {
            return None;
        }

        let mut policies: Vec<Policy> = self.group(name).iter().map(|name| self.requested_policy(name)).collect();
        if policies.iter().any(|policy| policy.declines_failover) {
            return None;
        }

        let has_replicas = policies.iter().all(|policy| policy.failover_after.is_some());

        let delay = |policy: &Policy| if has_replicas { policy.failover_after } else { policy.restore_after };
        let max_loss = |policy: &Policy| {
            let default = if has_replicas { REPLICA_MAX_LOSS } else { 2 * policy.interval + STALE_SLACK };
            policy.max_loss.unwrap_or(default)
        };
        policies.retain(|policy| delay(policy).is_some());

        Some(Failover {
            source: if has_replicas { Source::Replica } else { Source::Backup },
            delay: policies.iter().filter_map(delay).max()?,
            max_loss: policies.iter().map(max_loss).min()?,
            is_fenced: policies.iter().any(|policy| policy.is_fenced),
        })
    }

    /// Returns whether a volume's node is unreachable, or cannot use one of the volumes that its pods need.
    pub(crate) fn is_lost(&self, name: &str) -> bool {
        let Some(volume) = self.volumes.get(name) else { return false };
        !self.is_up(&volume.node) || self.group(name).iter().any(|name| self.records[name].is_unusable())
    }

    /// Returns whether a volume's node may still be booting after the whole cluster was off.
    pub(crate) fn awaits_late_node(&self, name: &str) -> bool {
        let node = self.volumes.get(name).and_then(|volume| self.node(&volume.node));
        node.is_some_and(|node| node.is_late && node.down_for.is_some_and(|down| down < LATE_NODE_DELAY))
    }

    /// Returns whether a node has any pod of a volume, or of those that belong with it.
    pub(crate) fn has_bound_pods(&self, name: &str) -> bool {
        let mut volumes = self.group(name).into_iter().filter_map(|name| self.volumes.get(&name));
        volumes.any(|volume| volume.pods.iter().any(|pod| pod.node.is_some()))
    }

    /// Returns whether a volume's node is drained or shutting down.
    pub(crate) fn is_in_maintenance(&self, name: &str) -> bool {
        let node = self.volumes.get(name).and_then(|volume| self.node(&volume.node));
        node.is_some_and(|node| node.is_shutting_down || (node.is_cordoned && !self.has_bound_pods(name)))
    }

    fn has_enough_voters(&self) -> bool {
        self.nodes.iter().filter(|node| node.is_voter).count() >= VOTERS_MIN
    }

    /// Returns the highest uptime that a failover depends on. The uptime is stored only rarely, so a new leader that
    /// did not continue from here would delay the failover, and take a replica for younger than it is.
    #[must_use]
    pub fn latest_uptime(&self) -> i64 {
        let mut uptimes = vec![self.uptime];
        for record in self.records.values() {
            uptimes.extend(record.replica.as_ref().map(|replica| replica.uptime));
            uptimes.extend(record.unschedulable.as_ref().map(|unschedulable| unschedulable.uptime));
            uptimes.extend(record.outage.as_ref().map(|outage| outage.uptime));
        }

        uptimes.into_iter().fold(0, i64::max)
    }
}
