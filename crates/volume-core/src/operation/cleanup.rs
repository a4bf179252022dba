//! The work that an operation leaves for its nodes. Each node runs its cleanups in order.

use crate::changes::Changes;
use crate::cluster::Cluster;
use crate::deletion::{Grounds, Order, Witness};
use crate::record::{Cleanup, CleanupKind, Record};
use crate::step::Step;
use crate::task::{Assignment, Report, Task};

/// Seconds before a failed cleanup is repeated.
const RETRY_DELAY: i64 = 10;

/// Where a node keeps the copies that it has set aside, relative to its data directory.
pub(super) const SET_ASIDE: &str = "volumes/.set-aside";

/// Returns the task of the first cleanup that can run now. A copy that may be the last one is deleted only after the
/// volume's node has confirmed its own, and is set aside if there is no such node.
pub(crate) fn next(cluster: &Cluster, name: &str) -> Option<Step> {
    let Some(cleanup) = ready(cluster, name).find(|cleanup| cluster.may_retry(cleanup.retry_at)) else {
        return clear_former_node(cluster, name);
    };
    let assign = |kind| {
        let task = if cleanup.is_replica { Task::RemoveReplica } else { Task::Clean(cleanup.operation, kind) };
        cluster.assign(Some(&cleanup.node), task, name, None)
    };

    let is_unwanted = cleanup.kind == CleanupKind::Discard && !cluster.volumes.contains_key(name);
    if is_unwanted && cleanup.is_replica {
        return Some(Assignment { grounds: Some(Grounds::Ordered(Order::DeleteClaim)), ..assign(cleanup.kind) }.into());
    }
    if is_unwanted || !cleanup.needs_witness() {
        return Some(assign(cleanup.kind).into());
    }

    let assignment = match holder(cluster, name) {
        Some(holder) => {
            Assignment { grounds: Some(Grounds::Redundant(Witness::Volume(holder.to_owned()))), ..assign(cleanup.kind) }
        }
        None => assign(CleanupKind::SetAside),
    };
    Some(assignment.into())
}

/// Has a node that once held a deleted volume remove its remaining files, which the removal of a replica does.
fn clear_former_node(cluster: &Cluster, name: &str) -> Option<Step> {
    let record = &cluster.records[name];
    // The replica and the other cleanups come first, because they may have a copy to set aside.
    if cluster.volumes.contains_key(name) || record.replica.is_some() {
        return None;
    }
    let is_idle = |node: &&String| record.cleanups.iter().all(|cleanup| cleanup.node != **node);
    let node = record.former_nodes.iter().filter(is_idle).find(|node| cluster.is_up(node))?;

    let mut changes = Changes::default();
    let record = changes.edit(cluster, name);
    record.former_nodes.remove(node);
    record.push_cleanup(Cleanup::of_replica(node.clone(), CleanupKind::Discard));
    Some(Step::Save(changes))
}

/// Returns whether a cleanup should interrupt a backup. One that keeps failing must not.
pub(crate) fn is_urgent(cluster: &Cluster, name: &str) -> bool {
    ready(cluster, name).any(|cleanup| cleanup.retry_at == 0)
}

/// Returns the member that should have the volume.
fn holder<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a str> {
    cluster.node(&cluster.volumes.get(name)?.node).map(|node| node.name.as_str())
}

/// Returns each node's oldest cleanup, if the nodes that it needs are reachable.
fn ready<'a>(cluster: &'a Cluster, name: &'a str) -> impl Iterator<Item = &'a Cleanup> {
    // A node that is leaving cannot keep a replica until its successor is complete.
    let is_due = |cleanup: &&Cleanup| {
        cleanup.fallback.is_none() || cluster.node(&cleanup.node).is_some_and(|node| node.is_leaving)
    };
    let cleanups = cluster.records[name].cleanups.iter().filter(is_due);

    cleanups.clone().filter(move |cleanup| {
        let is_first = cleanups.clone().find(|other| other.node == cleanup.node) == Some(cleanup);
        let waits_for_holder =
            cleanup.needs_witness() && holder(cluster, name).is_some_and(|node| !cluster.is_up(node));
        is_first && !waits_for_holder && cluster.is_up(&cleanup.node)
    })
}

/// Removes a cleanup that has succeeded. One that has failed is retried later, or sets its copy aside if the other copy
/// is missing.
pub(crate) fn apply(cluster: &Cluster, assignment: &Assignment, report: &Report, changes: &mut Changes) {
    let Some(node) = &assignment.node else { return };
    // The cleanup of a replica has the operation number 0.
    let operation = if let Task::Clean(operation, _) = assignment.task { operation } else { 0 };
    let name = assignment.parts[0].name();

    let cleanups = &mut changes.edit(cluster, name).cleanups;
    let Some(index) = cleanups.iter().position(|cleanup| cleanup.node == *node && cleanup.operation == operation)
    else {
        return;
    };

    let Some(error) = &report.error else {
        cleanups.remove(index);

        let record = changes.edit(cluster, name);
        locate_old_copy(record, node, operation, report);
        record.former_nodes.retain(|other| other != node && cluster.node(other).is_some());
        if assignment.grounds != Some(Grounds::Ordered(Order::DeleteClaim)) {
            record.former_nodes.insert(node.clone());
        }
        return;
    };
    if report.is_copy_missing {
        cleanups[index].kind = CleanupKind::SetAside;
    } else {
        cleanups[index].retry_at = cluster.now + RETRY_DELAY;
    }
    changes.warn(name, "VolumeCleanupFailed", format!("Node {node} cannot finish a move or restore: {error}"));
}

/// Notes where a node has put the copy that the failover with this number replaced.
fn locate_old_copy(record: &mut Record, node: &str, operation: u64, report: &Report) {
    let Some(loss) = record.losses.iter_mut().find(|loss| loss.operation == operation && loss.node == node) else {
        return;
    };

    // A repeated cleanup reports no path, although the first attempt has renamed the copy.
    let likely = loss.path.as_ref().map(|_| SET_ASIDE.to_owned());
    loss.path = report.set_aside.last().cloned().or(likely);
}
