//! Decides which backups and repositories are no longer needed.

use std::collections::BTreeSet;

use super::snapshots::is_pinned;
use super::space;
use crate::changes::Changes;
use crate::cluster::{Cluster, STATE};
use crate::deletion::{Grounds, Order, Witness};
use crate::policy::Policy;
use crate::record::{Backup, Record, Repository, Target};
use crate::retention;
use crate::task::{Assignment, Task};

/// Returns the task that removes a repository, or the backups that have expired in it.
pub(crate) fn next(cluster: &Cluster, name: &str, target: &Target) -> Option<Assignment> {
    let removal = |task, grounds| Assignment {
        grounds: Some(grounds),
        ..cluster.assign(None, task, name, Some(target.repository()))
    };

    if let Some(grounds) = grounds(cluster, name, target) {
        return Some(removal(Task::Destroy(target.location.clone()), grounds));
    }
    if space::must_yield(cluster, name, target) {
        return Some(removal(Task::Destroy(target.location.clone()), Grounds::Ordered(Order::ReclaimSpace)));
    }
    if target.expired.is_empty() || target.backups.is_empty() || !cluster.ownership.owns(&target.path) {
        return None;
    }

    Some(removal(Task::Forget(target.expired.clone()), still_has(target, &target.backups)))
}

/// Returns the grounds that `holder` has these backups.
pub(crate) fn still_has(holder: &Target, backups: &[Backup]) -> Grounds {
    Grounds::Redundant(Witness::Backups(holder.repository(), backups.iter().map(|backup| backup.id.clone()).collect()))
}

/// Returns whether a repository has been retired for `keep-deleted`.
pub(crate) fn has_waited(cluster: &Cluster, target: &Target) -> bool {
    target.retired_uptime.is_some_and(|retired| cluster.uptime - retired >= cluster.settings.keep_deleted)
}

/// Returns why a whole repository can be deleted, or `None` if it must stay.
pub(crate) fn grounds(cluster: &Cluster, name: &str, target: &Target) -> Option<Grounds> {
    let record = &cluster.records[name];
    if !target.is_retired || !cluster.ownership.owns(&target.path) {
        return None;
    }
    if target.backups.iter().any(|backup| is_pinned(cluster, name, backup)) {
        return None;
    }

    let volume = cluster.volumes.get(name);
    let is_only_snapshots = !target.backups.is_empty() && target.backups.iter().all(|backup| backup.pin.is_some());

    // A repository that only looks empty may be damaged, or in the middle of being copied to a new bucket.
    let was_never_used = record.vanished.is_none() && record.backups().next().is_none();
    if is_only_snapshots || (volume.is_none() && was_never_used) {
        return Some(Grounds::Ordered(Order::DeleteSnapshots));
    }
    if !has_waited(cluster, target) {
        return None;
    }

    let Some(volume) = volume else { return Some(Grounds::Ordered(Order::KeepDeleted)) };
    if !is_policy_certain(cluster, name) || record.block.is_some() || last_full(record, target).is_some() {
        return None;
    }

    let policy = cluster.policy(name);
    if !policy.has_backups() {
        let has_data = cluster.is_up(&volume.node) && !record.is_unusable();
        return has_data.then(|| Grounds::Redundant(Witness::Volume(volume.node.clone())));
    }

    superseded(cluster, record, &policy, target)
}

/// Returns the grounds that an active repository has taken the place of a retired one.
fn superseded(cluster: &Cluster, record: &Record, policy: &Policy, target: &Target) -> Option<Grounds> {
    let is_sound = |other: &&Target| cluster.reaches(other) && other.verify_failure.is_none() && other.damage.is_none();
    let is_newer = |other: &&Target| other.backups.last().map(Backup::order) > target.backups.last().map(Backup::order);
    let successor = record.active_targets().filter(is_sound).find(is_newer)?;

    // If Mesh changed the location, and not the user, the history stays for as long as it would have in one place.
    let is_still_requested = if target.location.is_s3() { policy.s3 } else { policy.peers > 0 };
    let mut history: Vec<&Backup> = target.backups.iter().chain(&successor.backups).collect();
    history.sort_by_key(|backup| backup.order());
    if is_still_requested
        && !retention::kept(&policy.retention, history, cluster.uptime).iter().all(|id| successor.has(id))
    {
        return None;
    }

    Some(still_has(successor, &successor.backups))
}

/// Moves the backups that are no longer needed from a target's `backups` to its `expired`, for a later task to remove.
///
/// It is called after each backup. `changes` has the latest listings, so its records take precedence.
pub(crate) fn mark(cluster: &Cluster, name: &str, repository: &Repository, changes: &mut Changes) {
    if !is_policy_certain(cluster, name) || super::is_being_read(cluster, name) {
        return;
    }

    let latest = |name: &str| changes.records.get(name).or_else(|| cluster.records.get(name));
    let Some(record) = latest(name) else { return };
    let Some(target) = record.target(repository) else { return };
    let kept = kept(cluster, name, record, target);

    // A backup is useless without those that were captured with it, so an instant stays while any volume keeps it.
    let kept_instants = instants_kept_by_companions(cluster, target, latest);

    // Crashes can leave the newest instants incomplete.
    let is_complete = |backup: &&Backup| {
        let has_instant = |record: &Record| record.backups().any(|(_, other)| other.instant == backup.instant);
        backup.pin.is_none() && backup.companions.iter().all(|name| latest(name).is_none_or(has_instant))
    };
    let newest_complete = target.backups.iter().rfind(is_complete);

    let is_needed = |backup: &Backup| {
        kept.contains(backup.id.as_str())
            || Some(backup) == newest_complete
            || backup.instant.as_ref().is_some_and(|instant| kept_instants.contains(instant))
    };
    let expired: Vec<String> =
        target.backups.iter().filter(|backup| !is_needed(backup)).map(|backup| backup.id.clone()).collect();

    if let Some(target) = changes.edit(cluster, name).target_mut(repository) {
        target.backups.retain(|backup| !expired.contains(&backup.id));
        target.expired.extend(expired);
    }
}

/// Returns the instants that are kept by the other volumes that were captured together with a target's backups.
/// `record_of` looks up a volume's record.
fn instants_kept_by_companions<'a>(
    cluster: &Cluster,
    target: &Target,
    record_of: impl Fn(&str) -> Option<&'a Record>,
) -> BTreeSet<&'a String> {
    let companions: BTreeSet<&String> = target.backups.iter().flat_map(|backup| &backup.companions).collect();

    let mut instants = BTreeSet::new();
    for companion in companions {
        let Some(record) = record_of(companion.as_str()) else { continue };
        for other in &record.targets {
            let kept_ids = kept(cluster, companion, record, other);
            let backups = other.backups.iter().filter(|backup| kept_ids.contains(backup.id.as_str()));
            instants.extend(backups.filter_map(|backup| backup.instant.as_ref()));
        }
    }

    instants
}

/// Returns the IDs of the backups that a volume needs for its own sake.
fn kept<'a>(cluster: &Cluster, name: &str, record: &Record, target: &'a Target) -> BTreeSet<&'a str> {
    let pinned = target.backups.iter().filter(|backup| is_pinned(cluster, name, backup));
    let exempt = pinned.chain(target.backups.last()).chain(last_full(record, target));

    let mut kept = retention::kept(&cluster.policy(name).retention, &target.backups, cluster.uptime);
    kept.extend(exempt.map(|backup| backup.id.as_str()));
    kept
}

/// Returns a repository's last backup from before the volume became nearly empty.
fn last_full<'a>(record: &Record, target: &'a Target) -> Option<&'a Backup> {
    let full = record.last_full.as_ref()?;
    target.backups.iter().rfind(|backup| backup.pin.is_none() && backup.order() <= full.order())
}

/// Nothing expires while a default stands in for a retention that is invalid or unknown.
fn is_policy_certain(cluster: &Cluster, name: &str) -> bool {
    let is_known = name == STATE || cluster.records[name].last_seen.claim.is_some();
    is_known && cluster.policy(name).is_retention_valid
}
