//! Schedules backups. The volumes of a pod are backed up together whenever one of them is due.

use super::targets::may_store;
use super::verification;
use crate::cluster::{Cluster, Node, PinState, STATE, Volume};
use crate::operation::cleanup;
use crate::policy::Policy;
use crate::record::{Location, Record, Target};
use crate::rejection::Rejection;
use crate::task::{Assignment, Part, Task};
use crate::values::MINUTE;

/// Seconds before the first retry of a backup. It doubles with each failure, up to the backup interval.
const RETRY_DELAY: i64 = 30;

/// Keeps the doubled delay from overflowing.
const DOUBLINGS_MAX: u32 = 16;

/// The least seconds between backups of the state that changes to volumes cause.
const STATE_DELAY: i64 = 2;

/// Seconds from a volume's first backup to its second. The gaps then double until they reach the interval.
const YOUNG_INTERVAL: i64 = MINUTE;

/// The bytes that a small volume can occupy beyond the size of its files.
const OVERHEAD_BYTES: u64 = 1 << 20;

/// Returns the task that is due on the volume's node: a VolumeSnapshot, else a backup, else a verification.
pub(crate) fn next(cluster: &Cluster, name: &str) -> Option<Assignment> {
    let volume = cluster.volumes.get(name).filter(|volume| cluster.is_up(&volume.node))?;

    // The target that has waited longest goes first, so that a slow one does not starve the other.
    let mut targets: Vec<&Target> =
        cluster.records[name].active_targets().filter(|target| cluster.reaches(target)).collect();
    targets.sort_by_key(|target| target.attempted_at);

    snapshot(cluster, name, volume)
        .or_else(|| targets.iter().find_map(|target| backup(cluster, name, volume, target)))
        .or_else(|| targets.iter().find_map(|target| verification::next(cluster, name, Some(&volume.node), target)))
}

/// Returns the name of a VolumeSnapshotContent whose backup has not been taken yet.
pub(crate) fn pending_pin<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a String> {
    let is_taken = |pin: &String| cluster.records[name].backups().any(|(_, backup)| backup.pin.as_ref() == Some(pin));
    cluster.pins(name).iter().find(|pin| pin.state == PinState::Pending && !is_taken(&pin.name)).map(|pin| &pin.name)
}

/// Returns the backup for a pending VolumeSnapshot, if there is one and it can run now.
///
/// A VolumeSnapshot is of one volume. It goes to the last target, which is S3 if the volume is backed up there.
fn snapshot(cluster: &Cluster, name: &str, volume: &Volume) -> Option<Assignment> {
    if !has_content(volume) {
        return None;
    }

    let pin = pending_pin(cluster, name)?;
    let target = cluster.records[name].active_targets().next_back().filter(|target| cluster.reaches(target))?;
    if target.failures > 0 && !may_retry(cluster, name, target) {
        return None;
    }

    let task =
        Task::Backup { location: target.location.clone(), pin: Some(pin.clone()), requests: target.backup_requests };
    Some(cluster.assign(Some(&volume.node), task, name, Some(target.repository())))
}

/// Returns the backup of a volume and its companions. Returns `None` if it is not due at `target`, or if any of the
/// volumes is not ready for it.
fn backup(cluster: &Cluster, name: &str, volume: &Volume, target: &Target) -> Option<Assignment> {
    if !is_due(cluster, name, target) || check_capture(cluster, name, volume).is_err() {
        return None;
    }

    let requests = cluster.records[name].backup_requests;
    let task = Task::Backup { location: target.location.clone(), pin: None, requests };
    let mut assignment = cluster.assign(Some(&volume.node), task, name, Some(target.repository()));

    assignment.parts[0].subject.backup.is_interim = is_interim(cluster, name, target);

    for companion in companions(cluster, name, volume) {
        let record = &cluster.records[&companion];
        if record.operation.is_some() || cleanup::is_urgent(cluster, &companion) {
            return None;
        }

        // Prefer the same type of location as the first volume's.
        let reachable = record.active_targets().filter(|other| cluster.reaches(other));
        let alike = reachable.max_by_key(|other| other.location.is_s3() == target.location.is_s3())?;
        assignment.parts.push(cluster.part(&companion, Some(alike.repository())));
    }

    if cluster.policy(name).is_automatic {
        assignment.parts.iter_mut().for_each(|part| limit_automatic(cluster, part));
    }

    Some(assignment)
}

/// Keeps a backup that no user has requested from pausing the pods for long, and from filling its peer.
fn limit_automatic(cluster: &Cluster, part: &mut Part) {
    let record = &cluster.records[part.name()];
    let target = part.repository.as_ref().and_then(|repository| record.target(repository));
    let stored = target.and_then(|target| target.backups.last()).map_or(0, |backup| backup.bytes);
    let used = record.usage.map_or(0, |usage| usage.bytes);

    part.subject.backup.may_pause_longer = false;
    part.subject.backup.automatic_bytes = Some(used.saturating_sub(stored));
}

fn is_due(cluster: &Cluster, name: &str, target: &Target) -> bool {
    let policy = cluster.policy(name);
    if !policy.has_backups() {
        return false;
    }
    if target.backup_requests < cluster.records[name].backup_requests {
        return true;
    }
    if target.failures > 0 {
        return may_retry(cluster, name, target);
    }

    let interval = interval(&cluster.records[name], &policy, target);
    cluster.has_passed(target.attempted_at, interval) || (name == STATE && is_state_outdated(cluster, target))
}

/// Returns the seconds between backups. A first backup precedes the application's data, so the next ones follow sooner.
fn interval(record: &Record, policy: &Policy, target: &Target) -> i64 {
    let saved = target.backups.last().map_or(0, |backup| backup.bytes);
    let has_doubled = record.usage.is_some_and(|usage| usage.bytes / 2 > saved.saturating_add(OVERHEAD_BYTES));

    // A user's own schedule is left alone unless its last backup is nearly useless.
    let is_outgrown = policy.path.is_empty() && (saved == 0 || has_doubled);
    if !policy.is_automatic && !is_outgrown {
        return policy.interval;
    }

    let age = target.attempted_at - target.first_saved_at;
    age.abs().max(YOUNG_INTERVAL).min(policy.interval)
}

/// Returns whether the next backup is an extra one between two scheduled ones, which retention does not count.
///
/// A recovery causes many backups in a short time. They must not push out those from before the accident.
fn is_interim(cluster: &Cluster, name: &str, target: &Target) -> bool {
    let is_requested = target.backup_requests < cluster.records[name].backup_requests;
    let regular = target.backups.iter().rfind(|backup| backup.pin.is_none() && !backup.is_interim);

    // Half an interval, so that a scheduled backup is a regular one even if the clocks of two leaders differ.
    !is_requested && regular.is_some_and(|backup| !cluster.has_passed(backup.time, cluster.policy(name).interval / 2))
}

/// Returns whether a volume has moved or got its first backup in a location since the cluster's state was last backed
/// up to `target`. A restored cluster must know where each volume's data is.
fn is_state_outdated(cluster: &Cluster, target: &Target) -> bool {
    let has_changed = |(name, record): (&String, &Record)| {
        name != STATE
            && record.last_backup().is_some()
            && (target.attempted_at..=cluster.now).contains(&record.changed_at())
    };
    cluster.has_passed(target.attempted_at, STATE_DELAY) && cluster.records.iter().any(has_changed)
}

fn may_retry(cluster: &Cluster, name: &str, target: &Target) -> bool {
    let backoff = RETRY_DELAY << target.failures.saturating_sub(1).min(DOUBLINGS_MAX);
    cluster.has_passed(target.finished_at, backoff.min(cluster.policy(name).interval))
}

fn has_content(volume: &Volume) -> bool {
    volume.is_initialized && volume.source.is_none()
}

/// Returns the other volumes that a backup of this one must include.
pub(crate) fn companions(cluster: &Cluster, name: &str, volume: &Volume) -> Vec<String> {
    let is_included = |other: &String| {
        let companion = &cluster.volumes[other];
        // A pod that is still pending must not hold up the backups of the volumes that it shares.
        let is_in_use = companion.is_initialized || companion.pods.iter().any(|pod| pod.node.is_some());
        other != name && companion.node == volume.node && is_in_use && cluster.policy(other).has_backups()
    };
    cluster.group(name).into_iter().filter(is_included).collect()
}

/// Checks that a backup of the volume and its companions would hold the application's data.
fn check_capture(cluster: &Cluster, name: &str, volume: &Volume) -> Result<(), Rejection> {
    check_content(cluster, name)?;

    for companion in companions(cluster, name, volume) {
        check_content(cluster, &companion)
            .map_err(|why| Rejection::Companion(cluster.describe(&companion), why.into()))?;
    }
    Ok(())
}

/// Checks that one volume holds the application's data, and that a pod can write its dump if it needs one.
fn check_content(cluster: &Cluster, name: &str) -> Result<(), Rejection> {
    let record = &cluster.records[name];
    let volume = &cluster.volumes[name];

    if !has_content(volume) {
        return Err(Rejection::Unused);
    }
    if record.block.is_some() {
        return Err(Rejection::Blocked);
    }

    let needs_hook = record.last_seen.has_hook && !cluster.policy(name).path.is_empty();
    if needs_hook && !volume.pods.iter().any(|pod| pod.has_hook && pod.node.is_some()) {
        return Err(Rejection::NoHook);
    }
    Ok(())
}

impl Cluster {
    /// Checks that a backup that is requested now would run.
    ///
    /// # Errors
    /// Returns the first obstacle.
    pub fn check_backup(&self, name: &str) -> Result<(), Rejection> {
        self.check_locations(name)?;

        let volume = &self.volumes[name];
        for companion in companions(self, name, volume) {
            if !self.records[&companion].active_targets().any(|target| self.reaches(target)) {
                self.check_locations(&companion)
                    .map_err(|why| Rejection::Companion(self.describe(&companion), why.into()))?;
            }
        }

        check_capture(self, name, volume)
    }

    /// Checks that the volume's node can use all of its repositories.
    ///
    /// # Errors
    /// Returns the first obstacle.
    pub fn check_locations(&self, name: &str) -> Result<(), Rejection> {
        let volume = self.volumes.get(name).ok_or_else(|| Rejection::Deleted(name.to_owned()))?;
        let policy = self.policy(name);

        if self.ownership.is_drill {
            return Err(Rejection::Drill);
        }
        if !policy.has_backups() {
            return Err(if name == STATE { Rejection::TurnedOff } else { Rejection::NotSetUp });
        }
        if policy.s3 && self.s3().is_none() {
            return Err(Rejection::NoBucket);
        }

        let may_store = may_store(self, name, volume);
        let is_peer = |node: &Node| node.down_for.is_none() && may_store(node);
        if policy.peers > 0 && !self.nodes.iter().any(is_peer) {
            return Err(if policy.is_automatic { Rejection::NoPeerInSite } else { Rejection::NoPeer });
        }
        if !self.is_up(&volume.node) {
            return Err(Rejection::Unreachable(Location::Peer(volume.node.clone())));
        }

        // The leader is about to replace a location that is no longer known.
        match self.records[name].active_targets().find(|target| self.knows(&target.location) && !self.reaches(target)) {
            Some(target) => Err(Rejection::Unreachable(target.location.clone())),
            None => Ok(()),
        }
    }
}
