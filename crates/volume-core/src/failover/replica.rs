//! Chooses the node for the replicas of a pod's volumes, and refreshes them together.

use std::collections::BTreeSet;

use volume_types::record::FAILURES_MAX;

use super::Source;
use crate::changes::Changes;
use crate::cluster::{Cluster, Placement};
use crate::record::{Phase, Record, Replica, Unschedulable};
use crate::step::Step;
use crate::task::{Assignment, Report, Task};
use crate::values::MINUTE;

/// Seconds for which a replica's node may be unable to run the pods, as in a reboot, before another gets a full copy.
const UNSCHEDULABLE_TIMEOUT: i64 = MINUTE;

/// Seconds for which a node that could not store a replica is the last choice for it.
const AVOIDANCE_PERIOD: i64 = 30 * MINUTE;

/// The time of an unchanged replica is stored once in this many seconds, to keep an idle cluster's disks quiet.
const IDLE_WRITE_PERIOD: i64 = MINUTE;

/// Returns the step that drops, places or refreshes a volume's replica, or `None` if none of these is due.
pub(crate) fn next(cluster: &Cluster, name: &str, placement: &dyn Placement) -> Option<Step> {
    let record = &cluster.records[name];
    let is_wanted = cluster.wants_replica(name);
    let has_state = record.replica.is_some() || record.unschedulable.is_some();

    // While the volume is lost, the replica may be its only copy.
    if !(is_wanted || has_state) || cluster.is_lost(name) {
        return None;
    }

    if !is_wanted {
        let mut changes = Changes::default();
        changes.edit(cluster, name).retire_replica();
        return record.operation.is_none().then_some(Step::Save(changes));
    }

    let volume = &cluster.volumes[name];
    let group = cluster.group(name);
    let is_ready = |other: &String| cluster.volumes[other].node == volume.node && may_refresh(cluster, other);
    if !volume.is_refresh_due || !group.iter().all(is_ready) {
        return None;
    }

    if group.iter().all(|name| cluster.records[name].operation.is_none()) {
        let changes = place(cluster, &group, placement)?;
        if !changes.records.is_empty() {
            return Some(Step::Save(changes));
        }
    }

    let to = node(cluster, name).filter(|node| cluster.is_up(node))?;
    let task = Task::Replicate { to: to.to_owned(), last_of: None };
    Some(cluster.assign_all(&volume.node, task, group.iter().map(String::as_str)).into())
}

/// Returns whether the volume's directory holds the application's data, and no operation is about to rename it.
pub(crate) fn may_refresh(cluster: &Cluster, name: &str) -> bool {
    let record = &cluster.records[name];
    let Some(volume) = cluster.volumes.get(name) else { return false };

    let is_in_place = record.operation.as_ref().is_none_or(|operation| match operation.phase {
        Phase::Copying => true,
        // A PodDisruptionBudget can keep the pods running for a long time.
        Phase::Stopping => cluster.has_bound_pods(name) && !volume.is_stranded,
        Phase::Installing | Phase::Finishing => false,
    });
    let has_content = volume.is_initialized && volume.source.is_none() && record.block.is_none();

    // A refresh makes the replica's node a witness again, so there is none during an outage.
    is_in_place && has_content && record.outage.is_none()
}

/// Returns the node that has, or is getting, the replicas of a volume and of all that belong with it.
pub(crate) fn node<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a str> {
    common_node(cluster, name, |record| record.replica.as_ref())
}

/// Returns the node of the replicas that a failover would use, if each of the volumes has one there.
pub(crate) fn ready_node<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a str> {
    common_node(cluster, name, Record::ready_replica)
}

fn common_node<'a>(cluster: &'a Cluster, name: &str, replica: fn(&Record) -> Option<&Replica>) -> Option<&'a str> {
    let node = &replica(&cluster.records[name])?.node;
    let is_there = |name: &String| replica(&cluster.records[name]).is_some_and(|replica| replica.node == *node);

    cluster.group(name).iter().all(is_there).then_some(node)
}

impl Cluster {
    /// Returns whether a volume should have a replica.
    #[must_use]
    pub fn wants_replica(&self, name: &str) -> bool {
        self.failover(name).is_some_and(|failover| failover.source == Source::Replica)
    }

    /// Returns whether a node is the last choice for a copy of a volume, because its disk has lately been full or failing.
    #[must_use]
    pub fn avoids(&self, name: &str, node: &str) -> bool {
        let record = &self.records[name];
        let has_failed_refresh = record.avoided.get(node).is_some_and(|since| self.uptime - since < AVOIDANCE_PERIOD);

        has_failed_refresh || record.cleanups.iter().any(|cleanup| cleanup.node == node && cleanup.retry_at != 0)
    }
}

/// Gives all volumes of a group the same node for their replicas. Returns `None` if that has to wait.
fn place(cluster: &Cluster, group: &BTreeSet<String>, placement: &dyn Placement) -> Option<Changes> {
    // A volume that joins the group follows those that have a replica.
    let first = group.iter().min_by_key(|name| cluster.records[*name].replica.is_none())?;
    let Choice { node, unschedulable } = choose(cluster, first, placement);

    let mut changes = Changes::default();
    for name in group {
        let record = changes.edit(cluster, name);
        match &node {
            None => record.retire_replica(),
            Some(node) if record.replica.as_ref().is_some_and(|replica| replica.node == *node) => {}
            Some(node) if record.fallback().is_some_and(|fallback| fallback.node == *node) => {
                record.return_to_fallback()
            }
            // A pending cleanup would remove the new replica.
            Some(node) if record.cleanups.iter().any(|cleanup| cleanup.node == *node) => return None,
            Some(node) => record.replace_replica(Replica { node: node.clone(), ..Replica::default() }),
        }

        record.avoided.retain(|node, _| cluster.avoids(name, node));
        record.unschedulable.clone_from(&unschedulable);
    }

    changes.records.retain(|name, record| *record != cluster.records[name]);
    Some(changes)
}

struct Choice {
    node: Option<String>,
    unschedulable: Option<Unschedulable>,
}

/// Chooses the replica's node. If the current one cannot run the pods, it is kept until a timeout has passed and
/// another node can. If it cannot store the replica, it is kept until another node may.
fn choose(cluster: &Cluster, name: &str, placement: &dyn Placement) -> Choice {
    let record = &cluster.records[name];
    let current = record.replica.as_ref().and_then(|replica| cluster.node(&replica.node));
    // Nodes are often drained one after the other, and the volume's own may be the next.
    let timeout = if current.is_some_and(|node| node.is_cordoned) { 0 } else { UNSCHEDULABLE_TIMEOUT };
    let current = current.filter(|node| !node.is_leaving).map(|node| node.name.clone());

    if current.as_ref().is_some_and(|node| cluster.avoids(name, node))
        && let Ok(node) = placement.choose_node(name, None)
        && !cluster.avoids(name, &node)
    {
        return Choice { node: Some(node), unschedulable: None };
    }

    let reason = match placement.choose_node(name, current.as_deref()) {
        Ok(node) => return Choice { node: Some(node), unschedulable: None },
        Err(reason) => reason,
    };

    let unschedulable_since =
        record.unschedulable.as_ref().map_or(cluster.uptime, |unschedulable| unschedulable.uptime);
    if current.is_some()
        && cluster.uptime - unschedulable_since >= timeout
        && let Ok(node) = placement.choose_node(name, None)
    {
        return Choice { node: Some(node), unschedulable: None };
    }

    Choice { node: current, unschedulable: Some(Unschedulable { reason, uptime: unschedulable_since }) }
}

/// Records the result of a refresh for each volume whose replica is still on the node `to`.
pub(crate) fn apply(cluster: &Cluster, assignment: &Assignment, to: &str, report: &Report, changes: &mut Changes) {
    // A refresh that gave way, for example to the cleanup after an abandoned move, says nothing about the replica.
    if report.error.as_deref() == Some(Report::REPLACED) {
        return;
    }

    for part in &assignment.parts {
        let record = changes.edit(cluster, part.name());
        let Some(replica) = record.replica.as_mut().filter(|replica| replica.node == to) else { continue };

        replica.failure.clone_from(&report.error);
        if report.error.is_some() {
            replica.failures = FAILURES_MAX.min(replica.failures + 1);
            // No other node would do better if the fault is at the source.
            if replica.is_failing() && report.is_receiver_at_fault && !cluster.avoids(part.name(), to) {
                record.avoided.insert(to.to_owned(), cluster.uptime);
            }
            continue;
        }

        replica.failures = 0;
        record.avoided.remove(to);

        // The node's clock may run fast, and a stored uptime must never be ahead of the leader's.
        let planned = &part.subject.backup;
        let planned_uptime = planned.uptime.unwrap_or_default();
        let delay = i64::from(report.captured_after).min(cluster.uptime - planned_uptime);

        let is_first = replica.time.is_none();
        if report.has_changed || replica.time.is_none_or(|time| cluster.has_passed(time, IDLE_WRITE_PERIOD)) {
            replica.time = Some(planned.time + delay);
            replica.uptime = planned_uptime + delay;
        }
        if report.has_changed {
            replica.capture = part.subject.volume.revision;
        }
        replica.pause_millis = report.pause_millis;
        replica.bytes = report.sent_bytes;

        if is_first {
            record.release_fallback();
            changes.note(part.name(), "ReplicaReady", format!("Node {to} has a replica of the volume"));
        }
    }
}
