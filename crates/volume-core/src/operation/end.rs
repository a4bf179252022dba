//! Commits, finishes and abandons operations.

use super::{Member, cleanup};
use crate::changes::{Changes, Event};
use crate::cluster::Cluster;
use crate::health;
use crate::record::{Block, CleanupKind, Loss, Operation, Origin, Outcome, Phase, Record};
use crate::values::{age, timestamp};

/// Maximum losses that are listed for one volume. The old copies of earlier ones still appear as unclaimed data.
const LOSSES_MAX: usize = 5;

/// Makes the new copies the current ones.
pub(super) fn commit(cluster: &Cluster, members: &[Member<'_>]) -> Changes {
    let mut changes = Changes::default();

    for Member { name, operation } in members {
        let record = changes.edit(cluster, name);
        record.operation = Some(Operation { phase: Phase::Finishing, ..(*operation).clone() });
        record.generation = operation.generation;
        record_loss(cluster, record, operation);

        // The new copy starts without a replica and without a lease.
        if operation.uses_replica {
            record.replica = None;
        }
        record.retire_replica();
        record.fence = None;
        record.outage = None;
        record.disk_fault = None;
        record.is_in_maintenance = false;

        let Some(origin) = &operation.origin else { continue };
        let was_only_dump = matches!(record.block, Some(Block::Dump(_)));
        let lacks_files = operation.was_empty || operation.from != operation.to || was_only_dump;
        record.block = if lacks_files { origin.dump_directory().map(Block::Dump) } else { None };
    }

    changes
}

/// Notes which period of writes a failover has lost, and where the old copy is. It does nothing for other operations.
fn record_loss(cluster: &Cluster, record: &mut Record, operation: &Operation) {
    let Some(origin) = operation.origin.as_ref().filter(|_| operation.is_failover) else { return };
    // A restore after a total loss has no outage, and the operator has ordered it.
    if record.outage.is_none() && !operation.uses_replica {
        return;
    }

    let path = if record.usage.is_some_and(|usage| usage.is_missing && !usage.is_mismatched) {
        None
    } else if operation.from == operation.to {
        Some(cleanup::SET_ASIDE.to_owned())
    } else {
        Some(format!("volumes/{}", record.handle))
    };

    if record.losses.len() >= LOSSES_MAX {
        record.losses.remove(0);
    }
    record.losses.push(Loss {
        operation: operation.number,
        from: origin.time,
        to: cluster.now,
        node: operation.from.clone(),
        path,
    });
}

/// Ends a committed operation: records its outcome and an Event, and schedules the cleanup of the old copy.
pub(super) fn finish(cluster: &Cluster, name: &str, operation: &Operation) -> Changes {
    let Operation { number, from, to, .. } = operation;
    let mut changes = Changes::default();
    let record = changes.edit(cluster, name);

    let (reason, mut message) = match (&operation.adopts, &operation.origin) {
        (Some(path), _) => ("VolumeAdopted", format!("Adopted {path} on node {to}")),
        (None, None) => ("VolumeMoved", format!("Moved the volume from node {from} to node {to}")),
        (None, Some(origin)) if operation.uses_replica => {
            let time = timestamp(origin.time);
            ("VolumeFailedOver", format!("The replica of {time} on node {to} took over from node {from}"))
        }
        (None, Some(origin)) => {
            ("VolumeRestored", format!("Restored the volume on node {to} from {}", describe(origin, cluster.now)))
        }
    };

    if let Some(block) = &record.block {
        message += &format!("; {}", health::blocked(&cluster.describe(name), block));
    } else if let Some(directory) = operation.origin.as_ref().and_then(Origin::dump_directory) {
        message += &format!("; the dump is in {directory}, and the other files are unchanged");
    }
    if let Some(caveat) = &operation.caveat {
        message += &format!("; {caveat}");
    }

    // If the newest backup no longer has the volume's content, the next one is due at once.
    if let Some(origin) = &operation.origin
        && !origin.is_dump
        && !operation.uses_replica
        && record.newest().is_some_and(|newest| newest.id != origin.id)
    {
        record.is_replaced = true;
        record.targets.iter_mut().for_each(|target| target.attempted_at = 0);
    }

    record.operation = None;
    record.usage = None;
    record.disk_fault = None;
    record.recovered = cluster.total_loss_at;
    record.outcome = Some(Outcome { number: *number, at: cluster.now, is_success: true, message: message.clone() });
    if from != to {
        let kind = if operation.origin.is_none() { CleanupKind::Moved } else { CleanupKind::SetAside };
        record.add_cleanup(from, operation, kind);
    }

    let is_warning = operation.is_failover || operation.caveat.is_some() || record.block.is_some();
    changes.events.push(Event { volume: name.to_owned(), is_warning, reason, message });
    changes
}

/// Abandons an operation for all of its volumes.
pub(crate) fn abort(cluster: &Cluster, members: &[Member<'_>], why: &str) -> Changes {
    let mut changes = Changes::default();
    let may_be_installed = members.iter().all(|member| member.operation.phase >= Phase::Installing);

    // A leader of release 0.2.0 commits each volume separately.
    for Member { name, operation } in members.iter().filter(|member| member.operation.phase != Phase::Finishing) {
        let Operation { number, from, to, origin, phase, .. } = operation;
        let record = changes.edit(cluster, name);
        let is_bare_dump = operation.was_empty && origin.as_ref().is_some_and(|origin| origin.is_dump);

        record.add_cleanup(from, operation, CleanupKind::Reattach);
        if to != from {
            let kind = if *phase == Phase::Installing { CleanupKind::SetAside } else { CleanupKind::Discard };
            record.add_cleanup(to, operation, kind);
        } else if may_be_installed && is_bare_dump {
            record.block = origin.as_ref().and_then(Origin::dump_directory).map(Block::Dump);
        } else if may_be_installed && members.len() > 1 {
            record.block.get_or_insert(Block::Interrupted);
        }

        // The move may have used the replica up. After a failed failover it stays listed, so that there is another try.
        if operation.uses_replica
            && may_be_installed
            && origin.is_none()
            && let Some(replica) = &mut record.replica
        {
            replica.time = None;
        }

        let (reason, message) = match origin {
            None => ("VolumeMoveFailed", format!("The volume stays on node {from}, and was not moved to {to}: {why}")),
            Some(_) => ("VolumeRestoreFailed", format!("The volume was not restored on node {to}: {why}")),
        };
        record.operation = None;
        record.outcome =
            Some(Outcome { number: *number, at: cluster.now, is_success: false, message: message.clone() });
        changes.warn(name, reason, message);
    }

    changes
}

pub(super) fn describe(origin: &Origin, now: i64) -> String {
    let time = timestamp(origin.time);
    format!("the backup of {time} ({} old) on {}", age(now - origin.time), origin.location)
}
