//! Gives the space of deleted volumes' automatic backups to the live volumes that no longer fit on a peer.

use std::fmt;

use super::snapshots::is_pinned;
use crate::changes::Changes;
use crate::cluster::Cluster;
use crate::record::{Location, Record, Target};
use crate::values::MINUTE;

/// Seconds for which a failure shows that a peer is full. After that, the next attempt must show it again.
const EVIDENCE_PERIOD: i64 = MINUTE;

/// **Stable format**: the error reaches the leader as text, also from members of earlier releases.
const SHARE_PREFIX: &str = "automatic backups may use a quarter of that node's free space, of which ";
const SHARE_SUFFIX: &str = " MiB are left";

/// The error of an automatic backup that does not fit into its peer's share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareExceeded {
    /// What remains of the share.
    pub left_mebibytes: u64,
}

impl ShareExceeded {
    /// Finds this error in the failure of a backup.
    fn find(failure: &str) -> Option<Self> {
        let (_, rest) = failure.split_once(SHARE_PREFIX)?;
        let (number, _) = rest.split_once(SHARE_SUFFIX)?;
        Some(Self { left_mebibytes: number.parse().ok()? })
    }
}

impl fmt::Display for ShareExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SHARE_PREFIX}{}{SHARE_SUFFIX}", self.left_mebibytes)
    }
}

/// Returns whether a repository is the next to make room for a live volume. The earliest deleted volume goes first.
pub(crate) fn must_yield(cluster: &Cluster, name: &str, target: &Target) -> bool {
    if !is_expendable(cluster, name, target) {
        return false;
    }
    let location = &target.location;
    let Some(shortfall) = cluster.volumes.keys().filter_map(|live| shortfall(cluster, live, location)).min() else {
        return false;
    };

    let mut expendable: Vec<(&String, &Target)> = Vec::new();
    for (deleted, record) in &cluster.records {
        let here = record.targets.iter().filter(|other| other.location == *location);
        expendable.extend(here.filter(|other| is_expendable(cluster, deleted, other)).map(|other| (deleted, other)));
    }

    // Nothing is given up for a volume that would still not fit.
    let reclaimable = expendable.iter().map(|(_, other)| largest_backup(other)).fold(0, u64::saturating_add);
    let first = expendable.iter().min_by_key(|(_, other)| (other.upkeep_failure.is_some(), other.retired_uptime));

    reclaimable >= shortfall && first.is_some_and(|(deleted, other)| *deleted == name && other.path == target.path)
}

/// Returns whether a repository holds only backups that no user has requested, of a volume that a user has deleted.
fn is_expendable(cluster: &Cluster, name: &str, target: &Target) -> bool {
    let record = &cluster.records[name];
    if !record.is_deleted || cluster.volumes.contains_key(name) {
        return false;
    }

    // Without the claim's settings, or a current listing, it is unknown what the backups were for.
    let is_known = record.last_seen.claim.is_some() && !target.needs_listing;
    let is_requested = record.backup_requests > 0 || !cluster.policy(name).is_automatic;
    let is_in_use =
        target.backups.iter().any(|backup| is_pinned(cluster, name, backup)) || super::is_being_read(cluster, name);

    is_known && !is_requested && !is_in_use && cluster.ownership.owns(&target.path)
}

/// Returns the bytes that a live volume's backup has just lacked in a location, or `None` if it has not failed for that.
fn shortfall(cluster: &Cluster, name: &str, location: &Location) -> Option<u64> {
    let target = cluster.records[name].active_targets().find(|target| target.location == *location)?;
    let exceeded = ShareExceeded::find(target.failure.as_deref()?)?;
    if cluster.has_passed(target.finished_at, EVIDENCE_PERIOD) {
        return None;
    }

    // A pod's volumes are saved together or not at all.
    let group = cluster.group(name);
    let needed = group.iter().map(|member| growth(&cluster.records[member], location)).fold(0, u64::saturating_add);

    // Files that change in place need space without any growth.
    Some(needed.saturating_sub(exceeded.left_mebibytes.saturating_mul(1 << 20)).max(1))
}

/// Returns the bytes by which a volume has outgrown its last backup in a location, if it is backed up there.
fn growth(record: &Record, location: &Location) -> u64 {
    let Some(target) = record.active_targets().find(|target| target.location == *location) else { return 0 };
    let stored = target.backups.last().map_or(0, |backup| backup.bytes);

    record.usage.map_or(0, |usage| usage.bytes).saturating_sub(stored)
}

fn largest_backup(target: &Target) -> u64 {
    target.backups.iter().map(|backup| backup.bytes).max().unwrap_or(0)
}

/// Records that a deleted volume's repository has made room. No other follows until a backup has failed again.
pub(crate) fn record_yield(cluster: &Cluster, name: &str, location: &Location, changes: &mut Changes) {
    let message = format!(
        "Removed the automatic backups of the deleted claim {} from {location}, because a live volume needs the space",
        cluster.describe(name)
    );
    changes.warn(name, "BackupSpaceReclaimed", message);

    let is_waiting = |target: &Target| {
        target.location == *location && target.failure.as_deref().and_then(ShareExceeded::find).is_some()
    };
    for live in cluster.volumes.keys().filter(|live| cluster.records[*live].active_targets().any(is_waiting)) {
        for target in changes.edit(cluster, live).targets.iter_mut().filter(|target| is_waiting(target)) {
            target.failure = Some("it did not fit, and is repeated now that a deleted volume has made room".into());
            // This shortens the wait for the next attempt.
            target.failures = 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_error_of_earlier_releases_and_survives_any_cut() {
        let failure = "the node failed: automatic backups may use a quarter of that node's free space, of which 12 \
                       MiB are left";
        assert_eq!(ShareExceeded::find(failure), Some(ShareExceeded { left_mebibytes: 12 }));

        for start in 0..failure.len() {
            for end in start..failure.len() {
                let cut = format!("{}é{}", &failure[..start], &failure[end..]);
                assert!(ShareExceeded::find(&cut).is_none_or(|found| found.left_mebibytes == 12), "{cut}");
            }
        }
    }
}
