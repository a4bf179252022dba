//! The problems of a volume, for `mesh status`, the dashboard and metrics.

use crate::facts::{Facts, Node};
use crate::record::{Location, Record, Target, Usage};
use crate::settings::{NAME, NAMESPACE};
use crate::values::MINUTE;

/// A backup is stale after two intervals and this many seconds.
const STALE_SLACK: i64 = 10 * MINUTE;

/// Returns what is wrong with a volume. The text does not depend on the time, so storing it causes no periodic writes.
#[must_use]
pub fn problems(record: &Record, facts: &Facts<'_>) -> Vec<String> {
    let Some(volume) = &facts.volume else { return Vec::new() };
    let (policy, mut found) = (&facts.policy, Vec::new());
    let fix = match record.last_backup() {
        Some(_) => "`mesh volume restore` restores the latest backup",
        None => "there is no backup",
    };
    if record.operation.is_none() && volume.lost_for.is_some() {
        found.push(format!("node {} is unreachable; {fix}", volume.node));
    } else if record.operation.is_none() && volume.is_initialized && record.usage.is_some_and(|usage| usage.is_missing)
    {
        found.push(format!("its directory is missing on node {}; {fix}", volume.node));
    }
    found.extend(record.usage.filter(Usage::is_over).as_ref().map(over_size));
    found.extend(policy.errors.iter().cloned());
    let active = || record.targets.iter().filter(|target| !target.is_retired);
    if policy.s3 && facts.s3().is_none() {
        found.push(format!("S3 is not configured; create the Secret {NAMESPACE}/{NAME}"));
    }
    let is_elsewhere = |target: &Target| matches!(&target.location, Location::Peer(name) if *name != volume.node);
    if policy.peers > 0 && !record.handle.is_empty() && !active().any(is_elsewhere) {
        found.push("no other node can store its backups".to_owned());
    }
    for target in active() {
        let (location, newest) = (&target.location, target.backups.last().map(|backup| backup.time));
        let is_stale = facts.now > newest.unwrap_or(target.since) + 2 * policy.interval + STALE_SLACK;
        if let Some(failure) = &target.failure {
            found.push(format!("the last backup to {location} failed: {failure}"));
        } else if is_stale && volume.is_initialized && policy.has_backups() {
            let since =
                newest.and_then(|time| jiff::Timestamp::from_second(time).ok()).map(|time| format!(" since {time}"));
            found.push(format!("there has been no backup to {location}{}", since.unwrap_or_default()));
        }
        found.extend(
            target
                .verify_failure
                .iter()
                .map(|failure| format!("verifying the backups on {location} failed: {failure}")),
        );
    }
    found
}

/// Returns why a backup or verification that is requested now would not run.
#[must_use]
pub fn obstacle(record: &Record, facts: &Facts<'_>) -> Option<String> {
    let Some(volume) = &facts.volume else { return Some("the volume was deleted".into()) };
    let unreachable = record.targets.iter().find(|target| !target.is_retired && !facts.reaches(&target.location));
    let is_peer = |node: &&Node| node.stores_backups && node.down_for.is_none();
    let has_peer = facts
        .nodes
        .iter()
        .filter(is_peer)
        .any(|node| node.name != volume.node || record.handle.is_empty() || facts.nodes.len() == 1);
    let checks = [
        (
            !facts.policy.has_backups() && record.handle.is_empty(),
            format!("backups are turned off in Secret {NAMESPACE}/{NAME}"),
        ),
        (
            !facts.policy.has_backups(),
            "backups are not set up; annotate the claim with local.mesh.dev/backup=peer".into(),
        ),
        (
            facts.policy.s3 && facts.s3().is_none(),
            format!("S3 is not configured; create the Secret {NAMESPACE}/{NAME}"),
        ),
        (facts.policy.peers > 0 && !has_peer, "no other node can store its backups".into()),
        (!facts.is_up(&volume.node), format!("node {} is unreachable", volume.node)),
        (!volume.is_initialized || volume.source.is_some(), "no pod has used the volume yet".into()),
    ];
    let first = checks.into_iter().find(|(applies, _)| *applies).map(|(_, why)| why);
    first.or_else(|| unreachable.map(|target| format!("{} is unreachable", target.location)))
}

pub(crate) fn over_size(usage: &Usage) -> String {
    let [used, capacity] = [usage.bytes, usage.capacity].map(|bytes| bytes.div_ceil(1 << 20));
    format!(
        "the volume uses {used} MiB, but its size is {capacity} MiB, which is not enforced; delete files or expand the claim"
    )
}
