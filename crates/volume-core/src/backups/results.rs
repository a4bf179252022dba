//! Records the results of the tasks that use repositories.

use super::{expiry, space, verification};
use crate::changes::Changes;
use crate::cluster::{Cluster, STATE};
use crate::deletion::{Grounds, Order};
use crate::health;
use crate::record::{Backup, Record, Repository, Target, Vanished};
use crate::task::{Assignment, Part, Report, Task};

/// A volume is nearly empty if one backup is smaller than the previous one by this factor.
const SHRINK_FACTOR: u64 = 10;

/// Smaller backups vary too much for that comparison, in bytes.
const SHRINK_BYTES_MIN: u64 = 1024;

/// Records the listings in a task's report, and then the outcome of the task itself.
pub(crate) fn apply(cluster: &Cluster, assignment: &Assignment, report: &Report, changes: &mut Changes) {
    let name = assignment.parts[0].name();
    let Some(repository) = &assignment.parts[0].repository else { return };

    let is_copy_listed = report.other_backups.first().is_some_and(Option::is_some);
    if assignment.task == Task::HandOver && is_copy_listed {
        add_copy(cluster, repository, &assignment.parts[1], changes);
    }

    let listings = std::iter::once(&report.backups).chain(&report.other_backups);
    for (part, listing) in assignment.parts.iter().zip(listings) {
        if let Some(repository) = &part.repository
            && let Some(listing) = listing
        {
            record_listing(cluster, part.name(), repository, listing, changes);
        }
    }

    if let Task::Backup { pin, .. } = &assignment.task {
        for part in &assignment.parts {
            record_backup(cluster, part, pin.is_some(), report, changes);
        }
        return;
    }

    if assignment.grounds == Some(Grounds::Ordered(Order::ReclaimSpace)) && report.error.is_none() {
        space::record_yield(cluster, name, &repository.location, changes);
    }
    record_upkeep(cluster, name, repository, &assignment.task, report, changes);
}

/// Records the result of a verification, listing, removal or handover.
fn record_upkeep(
    cluster: &Cluster,
    name: &str,
    repository: &Repository,
    task: &Task,
    report: &Report,
    changes: &mut Changes,
) {
    let record = changes.edit(cluster, name);
    if report.is_copy_missing {
        record.targets.iter_mut().for_each(Target::request_listing);
    }

    let Some(target) = record.target_mut(repository) else { return };
    let location = &repository.location;
    match (task, &report.error) {
        (Task::Verify { requests, slices, is_full, .. }, error) => {
            target.checked_at = cluster.now;
            target.verify_requests = *requests;
            target.verify_failure.clone_from(error);
            match error {
                None => {
                    target.verified_at = Some(cluster.now);
                    target.next_slice = slices.end % verification::SLICES;
                    if *is_full {
                        verification::record_repair(target, &[]);
                    }
                }
                Some(error) => {
                    let message = format!("Verifying the backups on {location} failed: {error}");
                    changes.warn(name, "BackupVerificationFailed", message);
                }
            }
        }
        (Task::List, None) => {}
        (Task::List, Some(error)) => {
            target.listed_at = cluster.now;
            target.needs_listing = true;
            target.listing_failure = Some(error.clone());
        }
        (Task::Destroy(_), None) => record.targets.retain(|target| !target.is(repository)),
        (Task::Forget(ids), None) => {
            target.upkeep_failure = None;
            target.expired.retain(|id| !ids.contains(id));
        }
        (_, None) => target.upkeep_failure = None,
        (Task::HandOver, Some(error)) => {
            target.upkeep_failed_at = cluster.now;
            target.upkeep_failure = Some(format!("copying the backups from {location} failed: {error}"));
        }
        (_, Some(error)) => {
            target.upkeep_failed_at = cluster.now;
            target.upkeep_failure = Some(format!("removing backups from {location} failed: {error}"));
            if report.is_copy_missing {
                // The backups that had expired may now be the best ones left.
                target.expired.clear();
            }
            changes.warn(
                name,
                "BackupRemovalFailed",
                format!("Removing the expired backups on {location} failed: {error}"),
            );
        }
    }
}

/// Adds the target of a handover. It expires no earlier than the original would have.
fn add_copy(cluster: &Cluster, original: &Repository, copy: &Part, changes: &mut Changes) {
    let Some(repository) = &copy.repository else { return };
    let record = changes.edit(cluster, copy.name());
    let retired_uptime = record.target(original).and_then(|target| target.retired_uptime);

    let target = record.ensure_target(repository, cluster.now);
    target.expired.clear();
    if target.is_retired {
        target.retired_uptime = target.retired_uptime.max(retired_uptime);
    }
}

/// Replaces a target's recorded backups with a fresh listing. Warns if backups have vanished, or if the volume has
/// become nearly empty.
fn record_listing(cluster: &Cluster, name: &str, repository: &Repository, listing: &[Backup], changes: &mut Changes) {
    let is_listed = |id: &str| listing.iter().any(|backup| backup.id == id);
    let is_owned = cluster.ownership.owns(&repository.path);
    let record = changes.edit(cluster, name);
    let previous = record.newest().cloned();

    let Some(missing) = find_vanished(cluster, record, repository, listing) else { return };
    let Some(target) = record.target_mut(repository) else { return };
    if !missing.is_empty() || !is_owned {
        target.expired.clear();
    }
    target.expired.retain(|id| is_listed(id));
    target.incomplete.retain(|id| is_listed(id));
    target.backups = listing.iter().filter(|backup| !target.expired.contains(&backup.id)).cloned().collect();
    target.needs_listing = false;
    target.listing_failure = None;
    target.listed_at = cluster.now;

    // Another incarnation may still be running, and expires its own backups.
    let has_vanished = !missing.is_empty() && (is_owned || listing.is_empty());
    if has_vanished {
        // This makes a new backup due.
        target.attempted_at = 0;
    }

    // A location that is gone was only an earlier address of this repository if the same backups are here.
    record.targets.retain(|other| {
        let is_same = other.path == repository.path && other.backups.iter().any(|backup| is_listed(&backup.id));
        cluster.knows(&other.location) || !is_same
    });

    let full = previous.and_then(|previous| track_size(record, &previous));
    let nearly_empty = full.map(|full| health::nearly_empty(cluster, name, record, &full));

    if has_vanished {
        let count = missing.len();
        let earlier = record.vanished.take().and_then(|vanished| vanished.newest);
        let newest = missing.into_iter().chain(earlier).max_by_key(Backup::order);

        let vanished = Vanished { location: repository.location.clone(), count, uptime: cluster.uptime, newest };
        record.vanished = Some(vanished.clone());
        changes.warn(name, "BackupVanished", vanished.to_string());
    }
    if let Some(finding) = nearly_empty {
        changes.warn(name, "VolumeNearlyEmpty", finding.to_string());
    }
}

/// Returns the recorded backups that a listing lacks, or `None` if the record does not have the repository.
fn find_vanished(
    cluster: &Cluster,
    record: &Record,
    repository: &Repository,
    listing: &[Backup],
) -> Option<Vec<Backup>> {
    let is_listed = |id: &str| listing.iter().any(|backup| backup.id == id);
    // A backup that another location also has was handed over, even if the result of that was lost.
    let is_elsewhere = |id: &str| {
        record.targets.iter().any(|other| !other.is(repository) && cluster.knows(&other.location) && other.has(id))
    };

    // A VolumeSnapshot reports the loss of its backup itself.
    let scheduled = record.target(repository)?.backups.iter().filter(|backup| backup.pin.is_none());
    Some(scheduled.filter(|backup| !is_listed(&backup.id) && !is_elsewhere(&backup.id)).cloned().collect())
}

/// Compares the newest backup with `previous` and those after it. Returns the last full one if the volume has shrunk.
fn track_size(record: &mut Record, previous: &Backup) -> Option<Backup> {
    // The cluster's state shrinks whenever its Events expire.
    let is_cluster_state = record.handle.is_empty();
    if is_cluster_state {
        return None;
    }

    // The volume is no longer nearly empty once it has regained half of its size.
    let newest = record.newest()?.clone();
    record.last_full.take_if(|full| newest.bytes >= full.bytes.div_ceil(2));
    if record.last_full.is_some() {
        return None;
    }

    let is_full = |backup: &&Backup| {
        let is_comparable =
            backup.pin.is_none() && backup.is_dump.is_none_or(|is_dump| newest.is_dump == Some(is_dump));
        let is_significant = backup.bytes >= SHRINK_BYTES_MIN || newest.bytes == 0;
        is_comparable && is_significant && backup.bytes > newest.bytes.saturating_mul(SHRINK_FACTOR)
    };
    let recent = record.backups().map(|(_, backup)| backup).filter(|backup| backup.order() >= previous.order());

    record.last_full = recent.filter(is_full).max_by_key(|backup| backup.order()).cloned();
    record.last_full.clone()
}

/// Records the success or failure of a backup for one of its volumes, and marks the backups that have expired.
fn record_backup(cluster: &Cluster, part: &Part, is_snapshot: bool, report: &Report, changes: &mut Changes) {
    let name = part.name();
    let Some(repository) = &part.repository else { return };
    let location = &repository.location;

    // This also follows a failure, because it may free the space that the backup needs.
    expiry::mark(cluster, name, repository, changes);

    let record = changes.edit(cluster, name);
    let Some(target) = record.target_mut(repository) else { return };
    let is_notable = target.first_saved_at == 0 || target.failure.is_some();

    target.finished_at = cluster.now;
    target.failure.clone_from(&report.error);
    if !is_snapshot {
        target.attempted_at = part.subject.backup.time;
        target.backup_requests = part.backup_requests;
    }

    if let Some(error) = &report.error {
        target.failures += 1;
        changes.warn(name, "BackupFailed", format!("The backup to {location} failed: {error}"));
        return;
    }

    target.failures = 0;
    target.pause_millis = report.pause_millis;
    if let Some(incomplete) = report.repaired.get(name) {
        verification::record_repair(target, incomplete);
    }
    if target.first_saved_at == 0 {
        target.first_saved_at = cluster.now;
    }

    if !is_snapshot {
        record.is_replaced = false;
    }

    // The state has several locations, and replacing a machine routinely costs it one of them.
    if name == STATE {
        record.vanished = None;
    }
    if is_notable {
        changes.note(name, "BackupSucceeded", format!("Saved a backup on {location}"));
    }
}
