//! Decides whether a replica or a backup may take the place of a volume.

use super::{Failover, Source, fence, replica};
use crate::RestoreOptions;
use crate::changes::Changes;
use crate::cluster::{Cluster, Placement};
use crate::operation::start;
use crate::record::Outage;
use crate::rejection::Rejection;
use crate::values::{age, timestamp};

/// Returns whether it is time to replace a lost volume, and safe to do so.
pub(crate) fn is_due(cluster: &Cluster, name: &str) -> bool {
    if cluster.records[name].outage.is_none() || !cluster.is_lost(name) || cluster.awaits_late_node(name) {
        return false;
    }
    let Some(failover) = cluster.failover(name) else { return false };

    // The restore is started by a volume that requests it, because another may have no backups.
    if failover.source == Source::Backup && cluster.requested_policy(name).restore_after.is_none() {
        return false;
    }

    let has_waited = |name: &String| {
        if failover.is_fenced {
            return fence::has_expired(cluster, name);
        }

        // Without a fence, pods that are known to be running are left alone.
        let volume = &cluster.volumes[name];
        let outage = cluster.records[name].outage.as_ref().filter(|_| cluster.is_up(&volume.node));
        let lost_for = volume.lost_for.or(outage.map(|outage| cluster.uptime - outage.uptime));
        lost_for.is_some_and(|seconds| seconds >= failover.delay)
    };

    cluster.group(name).iter().all(has_waited) && check(cluster, name).is_ok()
}

/// Starts a failover that [`is_due`].
pub(crate) fn start_automatic(cluster: &Cluster, name: &str, placement: &dyn Placement) -> Result<Changes, Rejection> {
    let failover = cluster.failover(name).ok_or(Rejection::NoReplica)?;

    if failover.source == Source::Replica {
        // Giving up writes is pointless unless the pods can start.
        let node = replica::ready_node(cluster, name).ok_or(Rejection::NoReplica)?;
        placement.choose_node(name, Some(node)).map_err(Rejection::Placement)?;
        return start::promote(cluster, name, node);
    }

    let options = RestoreOptions { force: true, ..RestoreOptions::default() };
    let mut changes = start::restore(cluster, name, &options, true, placement)?;

    // The restore may have to turn to an older backup than the records promise.
    for search in changes.records.values_mut().filter_map(|record| record.operation.as_mut()?.search.as_mut()) {
        search.max_loss = Some(failover.max_loss);
    }

    Ok(changes)
}

/// Starts a failover on an operator's order, whatever it loses.
pub(crate) fn start_requested(cluster: &Cluster, name: &str, force: bool) -> Result<Changes, Rejection> {
    let volume = cluster.volumes.get(name).ok_or_else(|| Rejection::Deleted(name.to_owned()))?;
    if !cluster.is_lost(name) {
        return Err(Rejection::NotLost(volume.node.clone()));
    }

    if !force {
        check_no_newer_copy(cluster, name)?;
    }

    let node = replica::ready_node(cluster, name).ok_or(Rejection::NoReplica)?;
    if !force && !cluster.group(name).iter().all(|name| fence::has_expired(cluster, name)) {
        return Err(Rejection::MayBeRunning(volume.node.clone()));
    }

    start::promote(cluster, name, node)
}

/// Checks that a volume fails over by itself: after its current outage, or else if its node failed now.
pub(crate) fn check(cluster: &Cluster, name: &str) -> Result<(), Rejection> {
    let group = cluster.group(name);
    let Some(failover) = cluster.failover(name) else {
        let other = group.iter().find(|other| cluster.requested_policy(other).failover_after.is_none());
        return Err(Rejection::OtherClass(cluster.describe(other.map_or(name, String::as_str))));
    };

    if cluster.is_lost(name) {
        check_no_newer_copy(cluster, name)?;

        // The node that it has moved to may not have rejoined yet.
        if group.iter().any(|member| cluster.records[member].is_unconfirmed) {
            return Err(Rejection::Unconfirmed);
        }
    }
    if failover.source == Source::Replica {
        check_replica(cluster, name)?;
    }
    group.iter().try_for_each(|member| check_member(cluster, member, failover))
}

/// Keeps the records of a restored cluster from replacing a volume whose latest data is on a member's disk.
pub(crate) fn check_no_newer_copy(cluster: &Cluster, name: &str) -> Result<(), Rejection> {
    match cluster.group(name).iter().find_map(|member| cluster.newer_copy(member)) {
        Some(copy) => Err(Rejection::NewerCopy(copy.node.clone())),
        None => Ok(()),
    }
}

/// Checks that the cluster and the replica's node allow a promotion.
fn check_replica(cluster: &Cluster, name: &str) -> Result<(), Rejection> {
    let record = &cluster.records[name];

    // Removing the dead node does not stop its failover, and the start of one runs the scheduler's filters again.
    if record.outage.is_none() {
        if !cluster.has_enough_voters() {
            return Err(Rejection::TooFewVoters);
        }
        if let Some(unschedulable) = &record.unschedulable {
            return Err(Rejection::Placement(unschedulable.reason.clone()));
        }
    }

    let node = replica::ready_node(cluster, name).ok_or(Rejection::NoReplica)?;
    if !cluster.is_up(node) {
        return Err(Rejection::ReplicaUnreachable(node.to_owned()));
    }

    Ok(())
}

/// Checks one volume of a group: its outage was not planned, its node holds a lease if one is required, and its replica
/// is recent enough.
fn check_member(cluster: &Cluster, name: &str, failover: Failover) -> Result<(), Rejection> {
    let record = &cluster.records[name];
    let node = &cluster.volumes[name].node;

    if record.outage.as_ref().is_some_and(|outage| outage.is_planned) {
        return Err(Rejection::Planned(node.clone()));
    }
    if failover.is_fenced && fence::held(cluster, name).is_none() {
        return Err(Rejection::NoLease(node.clone()));
    }

    // A restore checks the age of the backup that it selects.
    let Some(replica) = record.ready_replica().filter(|_| failover.source == Source::Replica) else { return Ok(()) };
    let time = replica.time.unwrap_or_default();

    match &record.outage {
        Some(outage) => check_age(outage, time, Some(replica.uptime), failover.max_loss),
        None if cluster.now - time > failover.max_loss => Err(too_old(time, failover.max_loss)),
        None => Ok(()),
    }
}

/// Checks that a copy was at most `max_loss` seconds old when an outage began.
///
/// The clock can be wrong, and the uptime stands still while pods run without a quorum, so both have to agree.
pub(crate) fn check_age(outage: &Outage, time: i64, uptime: Option<i64>, max_loss: i64) -> Result<(), Rejection> {
    let by_clock = (outage.time - time).abs();
    let by_uptime = uptime.map_or(0, |uptime| outage.uptime - uptime);

    if by_clock.max(by_uptime) > max_loss { Err(too_old(time, max_loss)) } else { Ok(()) }
}

fn too_old(time: i64, max_loss: i64) -> Rejection {
    Rejection::TooOld(timestamp(time), age(max_loss))
}

impl Cluster {
    /// Returns whether a replica would take over if the volume's node failed now.
    #[must_use]
    pub fn has_failover(&self, name: &str) -> bool {
        let record = &self.records[name];
        let is_refreshed = record.replica.as_ref().is_some_and(|replica| !replica.is_failing());

        is_refreshed && record.operation.is_none() && !self.is_lost(name) && check(self, name).is_ok()
    }

    /// Returns the node of a volume's replica if a drain can move the volume there.
    #[must_use]
    pub fn standby_node(&self, name: &str) -> Option<&str> {
        let record = &self.records[name];
        let is_usable = !record.replica.as_ref()?.is_failing() && record.unschedulable.is_none();
        replica::node(self, name).filter(|node| is_usable && self.is_up(node))
    }
}
