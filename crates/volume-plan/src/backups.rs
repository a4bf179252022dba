//! Chooses where backups go, and schedules backups, verifications and the removal of unused repositories.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::facts::{Facts, Node, Volume};
use crate::record::{Location, Record, Target};
use crate::step::{Event, Report, Step, Task};
use crate::values::{DAY, HOUR, MINUTE};

/// Seconds for which a member may be unreachable before another one takes over its backups.
const PEER_TIMEOUT: i64 = 30 * MINUTE;

/// Seconds before the first retry of a backup. It doubles with each failure, up to the backup interval.
const RETRY_DELAY: i64 = 30;

pub(crate) fn next(record: &Record, facts: &Facts<'_>) -> Option<Step> {
    let targets = choose_targets(record, facts);
    if targets != record.targets {
        return Some(Step::Save(Box::new(Record { targets, ..record.clone() }), None));
    }
    // Retention or a prune could remove the backup that is being restored.
    if facts.is_being_read {
        return None;
    }
    let reachable = || record.targets.iter().filter(|target| facts.reaches(&target.location));
    let unused =
        reachable().find(|target| is_unused(record, target, facts) && facts.has_passed(target.checked_at, MINUTE));
    if let Some(target) = unused {
        return Some(Step::Run(String::new(), Task::Destroy(target.location.clone())));
    }
    let volume = facts.volume.as_ref().filter(|volume| facts.is_up(&volume.node))?;
    // The target that has waited longest goes first, so that a slow one does not starve the other.
    let mut active: Vec<&Target> = reachable().filter(|target| !target.is_retired).collect();
    active.sort_by_key(|target| target.attempted_at);
    let backups = active
        .iter()
        .filter(|_| volume.is_initialized && volume.source.is_none())
        .filter_map(|target| backup(record, target, facts));
    let task = backups.chain(active.iter().filter_map(|target| verification(record, target, facts))).next()?;
    Some(Step::Run(volume.node.clone(), task))
}

fn pending_pin<'a>(record: &Record, facts: &'a Facts<'_>) -> Option<&'a String> {
    let is_taken = |name: &String| record.backups().any(|(_, backup)| backup.pin.as_ref() == Some(name));
    facts.pins.iter().find(|pin| pin.is_pending && !is_taken(&pin.name)).map(|pin| &pin.name)
}

fn backup(record: &Record, target: &Target, facts: &Facts<'_>) -> Option<Task> {
    let policy = &facts.policy;
    let may_retry = facts.has_passed(
        target.finished_at,
        (RETRY_DELAY << target.failures.saturating_sub(1).min(16)).min(policy.interval),
    );
    // A snapshot goes to the last target, which is S3 if the volume is backed up there.
    let takes_pins = record.targets.iter().rfind(|one| !one.is_retired) == Some(target);
    let pin = pending_pin(record, facts).filter(|_| takes_pins && (target.failures == 0 || may_retry)).cloned();
    let is_outdated = facts.changed_at >= target.attempted_at && facts.has_passed(target.attempted_at, 2);
    let is_due = match target.failures {
        0 => is_outdated || facts.has_passed(target.attempted_at, policy.interval),
        _ => may_retry,
    };
    let is_wanted = policy.has_backups() && (is_due || target.backup_requests < record.backup_requests);
    let requests = if pin.is_some() { target.backup_requests } else { record.backup_requests };
    (pin.is_some() || is_wanted).then(|| Task::Backup { location: target.location.clone(), pin, requests })
}

fn verification(record: &Record, target: &Target, facts: &Facts<'_>) -> Option<Task> {
    // A failing backup may need the space that a prune frees.
    let period = if target.failure.is_some() || target.verify_failure.is_some() { HOUR } else { DAY };
    let is_requested = target.verify_requests < record.verify_requests;
    let is_due = !target.backups.is_empty() && (is_requested || facts.has_passed(target.checked_at, period));
    // Another sample could miss the damage.
    let is_full = is_requested || target.verify_failure.is_some();
    is_due.then(|| Task::Verify { location: target.location.clone(), is_full, requests: record.verify_requests })
}

/// Returns whether a repository can be deleted.
fn is_unused(record: &Record, target: &Target, facts: &Facts<'_>) -> bool {
    let is_pinned = |pin: &String| facts.pins.iter().any(|one| one.name == *pin);
    let pins = || target.backups.iter().map(|backup| backup.pin.as_ref());
    let has_successor = record.targets.iter().any(|other| !other.is_retired && !other.backups.is_empty());
    let is_needed = facts.volume.is_some() && facts.policy.has_backups() && !has_successor;
    // A backup may have completed without being recorded, so an empty list alone proves nothing.
    let is_only_snapshots = pins().all(|pin| pin.is_some()) && (!target.backups.is_empty() || facts.volume.is_none());
    let has_expired = facts.now >= target.since + facts.settings.keep_deleted;
    target.is_retired && !is_needed && !pins().flatten().any(is_pinned) && (is_only_snapshots || has_expired)
}

fn choose_targets(record: &Record, facts: &Facts<'_>) -> Vec<Target> {
    let mut wanted = Vec::new();
    if let Some(volume) = &facts.volume {
        let s3 = facts.s3().filter(|_| facts.policy.s3);
        let for_snapshot = usize::from(s3.is_none() && pending_pin(record, facts).is_some());
        wanted = choose_peers(record, facts, volume, facts.policy.peers.max(for_snapshot));
        wanted.extend(s3);
    }
    let mut targets = record.targets.clone();
    for location in wanted.iter().filter(|location| record.targets.iter().all(|target| target.location != **location)) {
        targets.push(Target { location: location.clone(), since: facts.now, ..Target::default() });
    }
    for target in targets.iter_mut().filter(|target| target.is_retired == wanted.contains(&target.location)) {
        (target.is_retired, target.since) = (!target.is_retired, facts.now);
    }
    // A repository in a former member or bucket cannot be deleted, so it is only forgotten.
    let is_gone = |target: &Target| match &target.location {
        Location::Peer(name) => facts.node(name).is_none(),
        s3 => !facts.reaches(s3),
    };
    targets.retain(|target| !(is_gone(target) && is_unused(record, target, facts)));
    targets.sort_by_key(|target| matches!(target.location, Location::S3(_)));
    targets
}

/// Keeps the current peers while they are suitable, and otherwise prefers other sites. The volume's own node is used
/// only if it is the only member.
fn choose_peers(record: &Record, facts: &Facts<'_>, volume: &Volume, count: usize) -> Vec<Location> {
    // The cluster's state is on every voter, so the leader is as good a place for a backup as any.
    let home = facts.node(&volume.node).filter(|_| !record.handle.is_empty());
    let target = |node: &Node| {
        record.targets.iter().find(|one| matches!(&one.location, Location::Peer(name) if *name == node.name))
    };
    let is_current = |node: &Node| target(node).is_some_and(|target| !target.is_retired);
    let is_suitable = |node: &&Node| {
        let is_alive = node.down_for.is_none_or(|down| down < PEER_TIMEOUT && is_current(node));
        node.stores_backups && is_alive && (Some(*node) != home || facts.nodes.len() == 1)
    };
    let (mut candidates, mut chosen): (Vec<&Node>, Vec<&Node>) =
        (facts.nodes.iter().filter(is_suitable).collect(), Vec::new());
    let spread = |node: &Node| {
        let mut hasher = DefaultHasher::new();
        (&record.repository, &node.name).hash(&mut hasher);
        hasher.finish()
    };
    while chosen.len() < count {
        let shares_site = |node: &Node| home.iter().chain(&chosen).any(|other| other.site == node.site);
        let rank = |node: &Node| (shares_site(node), !is_current(node), target(node).is_none(), spread(node));
        let Some(best) = (0..candidates.len()).min_by_key(|index| rank(candidates[*index])) else { break };
        chosen.push(candidates.swap_remove(best));
    }
    chosen.into_iter().map(|node| Location::Peer(node.name.clone())).collect()
}

pub(crate) fn apply(record: &mut Record, task: &Task, report: &Report, (started, now): (i64, i64)) -> Option<Event> {
    let index = record.targets.iter().position(|target| Some(&target.location) == task.location())?;
    let target = &mut record.targets[index];
    let (location, error) = (target.location.clone(), report.error.as_ref());
    if let Some(backups) = &report.backups {
        target.backups.clone_from(backups);
    }
    match task {
        Task::Backup { requests, .. } => {
            let is_notable = target.first_saved_at == 0 || target.failure.is_some();
            (target.attempted_at, target.finished_at, target.backup_requests) = (started, now, *requests);
            (target.failure, target.failures) = (error.cloned(), if error.is_some() { target.failures + 1 } else { 0 });
            if let Some(error) = error {
                return Some(Event::warning("BackupFailed", format!("The backup to {location} failed: {error}")));
            }
            target.pause_millis = report.pause_millis;
            if target.first_saved_at == 0 {
                target.first_saved_at = now;
            }
            is_notable.then(|| Event::normal("BackupSucceeded", format!("Saved a backup on {location}")))
        }
        Task::Verify { requests, .. } => {
            (target.checked_at, target.verify_requests, target.verify_failure) = (now, *requests, error.cloned());
            target.verified_at = error.map_or(Some(now), |_| target.verified_at);
            Some(Event::warning(
                "BackupVerificationFailed",
                format!("Verifying the backups on {location} failed: {}", error?),
            ))
        }
        _ if error.is_none() => {
            record.targets.remove(index);
            None
        }
        _ => {
            target.checked_at = now;
            Some(Event::warning(
                "BackupRemovalFailed",
                format!("Removing the expired backups on {location} failed: {}", error?),
            ))
        }
    }
}
