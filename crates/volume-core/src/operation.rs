//! Moves, restores and adoptions. Each gives a node a complete copy, stops the pods, and then records the new copy as
//! the current one.
//!
//! No pod can use the new copy before that write, and none can use the old one after it. The write covers all volumes
//! of the operation, so it can be abandoned at any earlier point without losing a write or separating them.

mod automatic;
pub(crate) mod cleanup;
pub(crate) mod end;
pub(crate) mod selection;
pub(crate) mod start;

use api::kinds::storage_class::{HOLD_MOVING, HOLD_RESTORING};

use crate::changes::Changes;
use crate::cluster::{Cluster, Placement, Pod, Volume};
use crate::failover::promotion;
use crate::record::{Operation, Origin, Phase};
use crate::rejection::Rejection;
use crate::step::Step;
use crate::task::{Report, Task};

/// An operation is abandoned after this many consecutive failures.
const FAILURES_MAX: u32 = 5;

/// Seconds before a failed step is repeated, for each failure so far.
const RETRY_DELAY: i64 = 2;

/// Seconds for which a node may be unreachable while the pods still run.
const COPYING_TIMEOUT: i64 = 300;

/// Seconds for which a node may be unreachable while the pods are stopped.
const STOPPED_TIMEOUT: i64 = 20;

/// One volume of an operation.
#[derive(Clone, Copy)]
pub(crate) struct Member<'a> {
    pub(crate) name: &'a str,
    pub(crate) operation: &'a Operation,
}

/// Returns the volumes that succeed or fail together with this operation.
pub(crate) fn members<'a>(cluster: &'a Cluster, operation: &Operation) -> Vec<Member<'a>> {
    let mut members = Vec::new();
    for (name, record) in &cluster.records {
        if let Some(other) = &record.operation
            && other.number == operation.number
            && other.to == operation.to
        {
            members.push(Member { name, operation: other });
        }
    }
    members
}

/// Returns the next step of a volume's operation, or the step that starts an automatic one. Returns `None` only if the
/// volume has no operation and needs no such step.
pub(crate) fn next(cluster: &Cluster, name: &str, placement: &dyn Placement) -> Option<Step> {
    let record = &cluster.records[name];
    let Some(operation) = &record.operation else {
        let volume = cluster.volumes.get(name)?;
        let hold = (volume.source.is_some() || record.block.is_some()).then_some(HOLD_RESTORING);
        if volume.hold.as_deref() != hold {
            return Some(Step::Hold(hold));
        }
        return automatic::next(cluster, name, volume, placement);
    };

    let members = members(cluster, operation);
    if operation.phase == Phase::Finishing {
        return Some(finishing(cluster, name, operation));
    }

    let Some(volume) = cluster.volumes.get(name) else {
        return Some(Step::Save(end::abort(cluster, &members, "the volume was deleted")));
    };
    if let Some(why) = members.iter().find_map(|member| obstacle(cluster, *member)) {
        return Some(Step::Save(end::abort(cluster, &members, &why)));
    }
    if let Some(step) = selection::next(cluster, name, &members) {
        return Some(step);
    }

    // No other location has the backup, and tasks for an unknown one are stopped before they can count as failures.
    if operation.phase == Phase::Copying
        && let Some(origin) = &operation.origin
        && !cluster.knows(&origin.location)
    {
        let why = Rejection::Unavailable(origin.location.clone());
        return Some(Step::Save(end::abort(cluster, &members, &why.to_string())));
    }

    // The volumes enter each phase together.
    if members.iter().any(|member| member.operation.phase < operation.phase) {
        return Some(Step::Wait);
    }
    if members.iter().all(|member| member.operation.is_installed || member.operation.phase == Phase::Finishing) {
        return Some(Step::Save(end::commit(cluster, &members)));
    }

    if operation.phase == Phase::Stopping
        && let Some(step) = stopping(cluster, name, volume, operation)
    {
        return Some(step);
    }
    // One task covers all replicas, so it waits for the pods of the other volumes too.
    let is_stopping = |member: &Member<'_>| {
        let volume = cluster.volumes.get(member.name);
        volume.is_none_or(|volume| stopping(cluster, member.name, volume, member.operation).is_some())
    };
    if operation.uses_replica && operation.phase == Phase::Stopping && members.iter().any(is_stopping) {
        return Some(Step::Wait);
    }

    Some(run(cluster, name, operation, &members))
}

/// Returns the task of an operation's current phase.
pub(crate) fn task(operation: &Operation) -> Option<Task> {
    let number = operation.number;
    let send = |is_last: bool| {
        let to = operation.to.clone();
        if operation.uses_replica {
            Task::Replicate { to, last_of: is_last.then_some(number) }
        } else {
            Task::Send { operation: number, to, is_last }
        }
    };

    match (operation.phase, &operation.origin) {
        (Phase::Copying, None) => Some(send(false)),
        (Phase::Copying, Some(origin)) => Some(Task::Restore(number, origin.clone())),
        (Phase::Stopping, None) => Some(send(true)),
        (Phase::Installing, origin) if !operation.is_installed => {
            if operation.uses_replica {
                return Some(Task::Promote(number));
            }
            if let Some(path) = &operation.adopts {
                return Some(Task::Adopt(number, path.clone()));
            }
            match origin.as_ref().and_then(Origin::dump_directory) {
                Some(directory) => Some(Task::InstallDump(number, directory)),
                None => Some(Task::Install(number)),
            }
        }
        _ => None,
    }
}

/// Assigns the task of the current phase to its node, or waits if it cannot run now.
fn run(cluster: &Cluster, name: &str, operation: &Operation, members: &[Member<'_>]) -> Step {
    let Some(task) = task(operation) else { return Step::Wait };
    let node = if matches!(task, Task::Send { .. } | Task::Replicate { .. }) { &operation.from } else { &operation.to };
    if !cluster.is_up(node) || !cluster.is_up(&operation.to) || !cluster.may_retry(operation.retry_at) {
        return Step::Wait;
    }

    // A refresh would make the replica's node a witness again.
    let has_outage = |member: &Member<'_>| cluster.records[member.name].outage.is_some();
    if matches!(task, Task::Replicate { .. }) && members.iter().any(has_outage) {
        return Step::Wait;
    }
    if operation.uses_replica {
        return cluster.assign_all(node, task, members.iter().map(|member| member.name)).into();
    }

    let repository = if let Task::Restore(_, origin) = &task { Some(origin.repository()) } else { None };
    cluster.assign(Some(node), task, name, repository).into()
}

/// Stops the pods. Returns `None` once a move can send the rest.
fn stopping(cluster: &Cluster, name: &str, volume: &Volume, operation: &Operation) -> Option<Step> {
    let is_restore = operation.origin.is_some();
    let hold = if is_restore || cluster.records[name].block.is_some() { HOLD_RESTORING } else { HOLD_MOVING };
    if volume.hold.as_deref() != Some(hold) {
        return Some(Step::Hold(Some(hold)));
    }

    // A kubelet that does not work never confirms that a pod has stopped, so the last pass ensures that itself.
    let is_awaited = |pod: &Pod| pod.node.is_some() && (is_restore || !volume.is_stranded || !pod.is_terminating);

    // The pods of a new volume are waiting for its data, and have not started.
    if volume.source.is_none() && volume.pods.iter().any(is_awaited) {
        return Some(Step::StopPods(None));
    }

    if !is_restore {
        return None;
    }

    let mut changes = Changes::default();
    changes.edit(cluster, name).operation = Some(Operation { phase: Phase::Installing, ..operation.clone() });
    Some(Step::Save(changes))
}

/// Returns the next step after the commit: update the PersistentVolume, stop pods on other nodes, and then end the
/// operation.
fn finishing(cluster: &Cluster, name: &str, operation: &Operation) -> Step {
    if let Some(volume) = cluster.volumes.get(name) {
        let hold = cluster.records[name].block.as_ref().map(|_| HOLD_RESTORING);
        if volume.node != operation.to || volume.hold.as_deref() != hold || !volume.is_initialized {
            return Step::Place(operation.to.clone(), hold);
        }

        // The scheduler may have placed a pod just before it saw the hold.
        if volume.pods.iter().any(|pod| pod.node.as_ref().is_some_and(|node| *node != operation.to)) {
            return Step::StopPods(Some(operation.to.clone()));
        }
    }

    Step::Save(end::finish(cluster, name, operation))
}

/// Returns why an operation cannot continue.
fn obstacle(cluster: &Cluster, member: Member<'_>) -> Option<String> {
    let Member { name, operation } = member;
    let Operation { from, to, phase, .. } = operation;
    if *phase == Phase::Finishing {
        return None;
    }
    if operation.failures >= FAILURES_MAX {
        return operation.failure.clone();
    }
    if operation.is_failover && *phase < Phase::Installing && !cluster.is_lost(name) {
        return Some(format!("node {from} is back, and its copy stays current"));
    }
    if operation.ends_on_return && *phase < Phase::Installing && cluster.is_up(from) && start::has_data(cluster, name) {
        return Some(format!("node {from} has the volume again; to replace it anyway, pass --force"));
    }

    // A move that waits for a PodDisruptionBudget would otherwise hold up the backups indefinitely.
    let takes_pods = cluster.node(from).is_some_and(|node| !node.is_cordoned && !node.is_not_ready && !node.is_ejected);
    if operation.is_drain && takes_pods && *phase < Phase::Installing && cluster.has_bound_pods(name) {
        return Some(format!("node {from} takes pods again"));
    }

    let timeout = match phase {
        Phase::Copying => COPYING_TIMEOUT,
        // There is no other copy to fall back to, and some of the volumes may already be replaced.
        Phase::Installing if from == to => i64::MAX,
        Phase::Installing if operation.uses_replica && cluster.is_lost(name) => i64::MAX,
        _ => STOPPED_TIMEOUT,
    };
    if cluster.is_down_for(to, timeout) {
        return Some(format!("node {to} is unreachable"));
    }

    let needs_source = operation.origin.is_none() && *phase < Phase::Installing;
    if needs_source && cluster.is_up(from) && cluster.records[name].outage.is_some() && cluster.is_lost(name) {
        return Some(format!("node {from} can no longer use the volume"));
    }
    if needs_source && (cluster.is_down_for(from, timeout) || promotion::is_due(cluster, name)) {
        return Some(format!("node {from} is unreachable"));
    }
    None
}

/// Records a task's result: advances the operation to its next phase, or counts a failure. The result of a task that is
/// no longer the current one is ignored.
pub(crate) fn apply(cluster: &Cluster, name: &str, done: &Task, report: &Report, changes: &mut Changes) {
    let Some(operation) = &mut changes.edit(cluster, name).operation else { return };
    if task(operation).as_ref() != Some(done) {
        return;
    }

    operation.failure.clone_from(&report.error);
    if report.error.is_some() {
        // No other backup would help, and an older one must not take this one's place just because it is smaller.
        let is_destination_at_fault =
            matches!(done, Task::Restore(..)) && (report.is_disk_full || report.disk_fault.is_some());

        operation.failures = if is_destination_at_fault { FAILURES_MAX } else { operation.failures + 1 };
        if matches!(done, Task::Restore(..)) && report.is_damaged {
            selection::pass_over_damaged(operation);
        }

        operation.retry_at = cluster.now + RETRY_DELAY * i64::from(operation.failures);
        return;
    }

    operation.failures = 0;
    match operation.phase {
        Phase::Copying => operation.phase = Phase::Stopping,
        Phase::Stopping => operation.phase = Phase::Installing,
        Phase::Installing | Phase::Finishing => {
            operation.is_installed = true;
            operation.generation = report.generations.get(name).copied();
        }
    }

    if let Some(origin) = &mut operation.origin
        && let Some(backup) = &report.restored
    {
        origin.id.clone_from(&backup.id);
        origin.time = backup.time;
        operation.was_empty = report.is_volume_empty;
    }
}
