//! Schedules the reading back of repositories, and keeps track of damage until a backup has repaired it.

use std::ops::Range;

use crate::changes::Changes;
use crate::cluster::Cluster;
use crate::record::{Record, Target};
use crate::task::{Assignment, Report, Task};
use crate::values::{DAY, HOUR};

/// A repository on a peer is read in this many slices, one for each day.
pub const SLICES: u32 = 28;

/// Returns the verification of a target if one is due. `node` is the volume's node, or `None` for the leader.
pub(super) fn next(cluster: &Cluster, name: &str, node: Option<&str>, target: &Target) -> Option<Assignment> {
    let requests = cluster.records[name].verify_requests;
    let is_requested = target.verify_requests < requests && !target.is_retired;

    // A failing backup may need the space that a prune frees.
    let is_failing = !target.is_retired && (target.failure.is_some() || target.verify_failure.is_some());
    let period = if is_failing { HOUR } else { DAY };

    // It would only find the damage that is already reported.
    let has_known_damage = target.damage.is_some() || !target.incomplete.is_empty();
    let is_due = !has_known_damage && cluster.has_passed(target.checked_at, period);
    if target.backups.is_empty() || !(is_requested || is_due) {
        return None;
    }

    let task = Task::Verify {
        location: target.location.clone(),
        // Another sample could miss the damage.
        is_full: is_requested || target.verify_failure.is_some(),
        requests,
        slices: slices(cluster, target),
        is_read_only: target.is_retired,
    };
    Some(cluster.assign(node, task, name, Some(target.repository())))
}

/// Returns the verification of a repository that gets no more backups. Its volume may be gone, so the leader runs it.
pub(super) fn next_retired(cluster: &Cluster, name: &str) -> Option<Assignment> {
    let is_stored = |target: &&Target| target.is_retired && !target.location.is_s3() && cluster.reaches(target);
    cluster.records[name].targets.iter().filter(is_stored).find_map(|target| next(cluster, name, None, target))
}

/// Returns the slices to read, which make up for any missed days. Reading from S3 costs money, so it is only sampled.
fn slices(cluster: &Cluster, target: &Target) -> Range<u32> {
    if target.location.is_s3() {
        return Range::default();
    }

    let elapsed = target.verified_at.map_or(0, |verified| cluster.now - verified - HOUR);
    let days = u32::try_from(elapsed / DAY).unwrap_or(0).saturating_add(1);
    target.next_slice..target.next_slice + days.min(SLICES)
}

/// Marks the repositories in which a task has met damage, which makes their next backup due.
pub(crate) fn record_damage(cluster: &Cluster, assignment: &Assignment, report: &Report, changes: &mut Changes) {
    for repository in assignment.parts.iter().filter_map(|part| part.repository.as_ref()) {
        // A restore can read the repository of another volume.
        let owner = cluster.records.iter().find(|(_, record)| record.target(repository).is_some());
        let Some((name, _)) = owner else { continue };
        let Some(target) = changes.edit(cluster, name).target_mut(repository) else { continue };

        if target.damage.is_none() {
            target.attempted_at = 0;
        }
        target.damage.clone_from(&report.error);
    }
}

/// Records that a backup has repaired a repository, except for the backups with these IDs.
pub(super) fn record_repair(target: &mut Target, incomplete: &[String]) {
    target.damage = None;
    target.verify_failure = None;
    target.incomplete = incomplete.iter().filter(|id| target.has(id)).cloned().collect();
}

/// Lets the incomplete backups expire. Most of their files are still readable, so only an operator gives them up early.
pub(crate) fn give_up_incomplete(record: &mut Record) {
    for target in &mut record.targets {
        target.backups.retain(|backup| !target.incomplete.contains(&backup.id));
        target.expired.append(&mut target.incomplete);
    }
}
