//! The leader's side of a lease: offers it to the volume's node, and lets it run out once that node is lost.

use super::Source;
use crate::changes::Changes;
use crate::cluster::{Cluster, Volume};
use crate::lease::Terms;
use crate::record::{Fence, FenceState, Outage, Phase, Stage};
use crate::step::Step;
use crate::task::{Report, Task};

/// The seconds of the failover delay that have usually passed when the leader notices a failure.
const DETECTION: i64 = 3;

/// Seconds from the end of a lease until its pods count as dead. It covers the kill, and the rounding of the uptime.
const KILL_MARGIN: i64 = 4;

/// The clocks of two machines may differ in speed by this fraction.
const DRIFT_DIVISOR: i64 = 100;

/// Seconds before a failed message is repeated.
const RETRY_DELAY: i64 = 3;

/// Returns the step that stores a changed fence or outage, or else the message that the fence is waiting for. Returns
/// `None` if there is nothing to do.
pub(crate) fn next(cluster: &Cluster, name: &str) -> Option<Step> {
    let record = &cluster.records[name];

    // The lease must stay expired while a failover relies on that, and the node is about to change after a commit.
    if record.operation.as_ref().is_some_and(|operation| operation.is_failover || operation.phase == Phase::Finishing) {
        return None;
    }

    let volume = cluster.volumes.get(name)?;
    let mut fence = wanted_fence(cluster, name, volume);
    let mut outage = outage(cluster, name, volume);
    // The progress of an outage applies to the previous terms, so it starts again.
    if fence != record.fence
        && let Some(outage) = &mut outage
    {
        outage.stage = Stage::Denied;
    }

    // The outage has just ended, and the node may have returned with an older disk.
    if let Some(fence) = &mut fence {
        fence.needs_resending |= record.outage.is_some() && outage.is_none();
    }

    if fence == record.fence && outage == record.outage {
        return message(cluster, name, volume);
    }

    let mut changes = Changes::default();
    let record = changes.edit(cluster, name);
    record.fence = fence;
    record.outage = outage;
    Some(Step::Save(changes))
}

/// Returns the fence if the volume's node is known to obey it.
pub(crate) fn held<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a Fence> {
    let fence = cluster.records[name].fence.as_ref()?;
    let node = cluster.node(&cluster.volumes.get(name)?.node);

    let is_same_member = node.is_none_or(|node| node.id == fence.member);
    let witness_member = member_id(cluster, fence.terms.witness.as_deref());
    let is_same_witness = fence.witness_member.zip(witness_member).is_none_or(|(then, now)| then == now);
    let is_current = is_same_member && is_same_witness && fence.incarnation == cluster.ownership.incarnation;
    (is_current && fence.state == FenceState::Held).then_some(fence)
}

fn member_id(cluster: &Cluster, node: Option<&str>) -> Option<u64> {
    Some(cluster.node(node?)?.id)
}

/// Returns whether the volume's node has certainly stopped its pods.
pub(crate) fn has_expired(cluster: &Cluster, name: &str) -> bool {
    let outage = cluster.records[name].outage.as_ref();
    held(cluster, name).is_some() && outage.is_some_and(|outage| outage.stage == Stage::Expired)
}

/// Returns the fence that the record should have, or `None` if the volume needs no lease.
fn wanted_fence(cluster: &Cluster, name: &str, volume: &Volume) -> Option<Fence> {
    let record = &cluster.records[name];

    // A node that is away keeps the terms that it has, whatever the class says now.
    let Some(node) = cluster.node(&volume.node).filter(|node| node.down_for.is_none()) else {
        return record.fence.clone();
    };

    // A fence costs availability, so there is none unless a failover could follow.
    let failover = cluster.failover(name).filter(|failover| failover.is_fenced)?;
    let witness = match failover.source {
        Source::Replica if cluster.has_enough_voters() => Some(record.replica.as_ref()?.node.clone()),
        Source::Backup if cluster.nodes.len() > 1 => None,
        _ => return None,
    };

    let witness_member = member_id(cluster, witness.as_deref());
    let seconds = failover.delay - failover.delay / DRIFT_DIVISOR - DETECTION - KILL_MARGIN;
    let terms = Terms { number: cluster.revision + 1, seconds: u32::try_from(seconds).ok()?, witness };
    let incarnation = cluster.ownership.incarnation;

    let is_unchanged = |fence: &Fence| {
        let has_same_terms = fence.terms.seconds == terms.seconds && fence.terms.witness == terms.witness;
        let has_same_members = fence.member == node.id && fence.witness_member == witness_member;
        has_same_terms && has_same_members && fence.incarnation == incarnation
    };
    let current = record.fence.clone().filter(is_unchanged);
    Some(current.unwrap_or(Fence { terms, member: node.id, witness_member, incarnation, ..Fence::default() }))
}

/// Returns the outage that the record should have: a new one, or the current one at its next stage. Returns `None` if
/// the volume is not lost or cannot fail over.
fn outage(cluster: &Cluster, name: &str, volume: &Volume) -> Option<Outage> {
    let record = &cluster.records[name];
    let can_fail_over = record.replica.is_some() || cluster.failover(name).is_some();
    if !can_fail_over || !cluster.is_lost(name) {
        return None;
    }

    if let Some(outage) = &record.outage {
        let mut next = Outage { stage: next_stage(cluster, name, outage), ..outage.clone() };

        // The pods may have run on the witness's renewals until now, so this is the time that bounds the loss.
        if next.stage != outage.stage && next.stage == Stage::Expiring {
            next.time = cluster.now;
            next.uptime = cluster.uptime;
        }
        return Some(next);
    }

    let is_suspended = record.fence.as_ref().is_some_and(|fence| fence.state == FenceState::Suspended);
    let was_announced = is_suspended || record.is_in_maintenance || cluster.is_in_maintenance(name);

    Some(Outage {
        number: cluster.revision,
        time: cluster.now,
        uptime: cluster.uptime,
        is_planned: was_announced && !cluster.is_up(&volume.node),
        stage: Stage::Denied,
    })
}

/// Each stage is stored before the next one is planned, so the wait starts after the last possible renewal.
fn next_stage(cluster: &Cluster, name: &str, outage: &Outage) -> Stage {
    let stage = outage.stage;
    let Some(fence) = held(cluster, name) else { return stage };
    let lease = i64::from(fence.terms.seconds);
    let wait = lease + lease / DRIFT_DIVISOR + KILL_MARGIN;

    match stage {
        Stage::Denied if fence.terms.witness.is_none() => Stage::Expiring,
        Stage::Withdrawn => Stage::Expiring,
        Stage::Expiring if cluster.uptime - outage.uptime >= wait => Stage::Expired,
        _ => stage,
    }
}

/// Sends the terms to the volume's node, or the end of the lease to the witness.
fn message(cluster: &Cluster, name: &str, volume: &Volume) -> Option<Step> {
    let record = &cluster.records[name];
    let fence = record.fence.as_ref().filter(|fence| cluster.may_retry(fence.retry_at))?;

    let task = task(cluster, name)?;
    let node = if let Task::AcceptLease(_) = task { &volume.node } else { fence.terms.witness.as_ref()? };
    cluster.is_up(node).then(|| cluster.assign(Some(node), task, name, None).into())
}

/// Returns the message that the fence is waiting for.
pub(crate) fn task(cluster: &Cluster, name: &str) -> Option<Task> {
    let record = &cluster.records[name];
    let fence = record.fence.as_ref()?;
    if fence.state != FenceState::Held || (fence.needs_resending && record.outage.is_none()) {
        return Some(Task::AcceptLease(fence.terms.clone()));
    }

    let outage = record.outage.as_ref().filter(|outage| outage.stage == Stage::Denied)?;
    Some(Task::StopWitnessing { outage: outage.number })
}

/// Records the result of a message about the lease, unless the fence no longer waits for that message.
pub(crate) fn apply(cluster: &Cluster, name: &str, done: &Task, report: &Report, changes: &mut Changes) {
    if task(cluster, name).as_ref() != Some(done) {
        return;
    }

    let record = changes.edit(cluster, name);
    let Some(fence) = &mut record.fence else { return };
    fence.failure.clone_from(&report.error);

    if report.error.is_some() {
        fence.retry_at = cluster.now + RETRY_DELAY;
    } else if let Task::AcceptLease(_) = done {
        fence.needs_resending = false;
        fence.state = FenceState::Held;
    } else if let Some(outage) = &mut record.outage {
        outage.stage = Stage::Withdrawn;
    }
}
