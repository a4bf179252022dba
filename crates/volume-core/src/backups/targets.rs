//! Chooses where a volume's backups go, and keeps track of the repositories that no longer get any.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::{expiry, schedule, snapshots};
use crate::changes::Changes;
use crate::cluster::{Cluster, Node, STATE, Volume};
use crate::record::{Location, Record, Repository, Target};
use crate::step::Step;
use crate::values::MINUTE;

/// Seconds for which a member may be unreachable before another one takes over its backups.
const PEER_TIMEOUT: i64 = 30 * MINUTE;

/// Brings a record's targets in line with its policy and the members. Returns `None` if they need no change.
pub(crate) fn next(cluster: &Cluster, name: &str) -> Option<Step> {
    let mut changes = Changes::default();
    let record = changes.edit(cluster, name);

    let path = record.repository.clone();
    let wanted = wanted_locations(cluster, name);
    for location in &wanted {
        record.ensure_target(&Repository { location: location.clone(), path: path.clone() }, cluster.now);
    }

    search_new_bucket(cluster, record);

    // `keep-deleted` counts from the deletion, also for a repository that was retired earlier.
    let is_deleted = !cluster.volumes.contains_key(name);
    if record.is_deleted != is_deleted {
        record.is_deleted = is_deleted;
        record.targets.iter_mut().for_each(|target| target.retired_uptime = None);
    }

    for target in &mut record.targets {
        let is_wanted = target.path == path && wanted.contains(&target.location);
        update(cluster, target, is_wanted);
        snapshots::expire_deleted(cluster, name, target);
    }

    record.targets.retain(|target| !is_forgotten(cluster, name, target));
    record.targets.sort_by_key(|target| (target.path != path, target.location.is_s3()));

    (*record != cluster.records[name]).then_some(Step::Save(changes))
}

/// Retires or reactivates a target. A retired target keeps its backups, but gets no new ones.
fn update(cluster: &Cluster, target: &mut Target, is_wanted: bool) {
    // The newer backups may be on the node that the volume has just moved to, so the next one is due at once.
    if target.is_retired && is_wanted {
        target.attempted_at = 0;
    }

    let should_retire = !is_wanted;
    if target.is_retired != should_retire {
        target.is_retired = should_retire;
        target.since = cluster.now;
    }

    if is_wanted || !cluster.ownership.owns(&target.path) {
        target.retired_uptime = None;
    } else if target.retired_uptime.is_none() {
        target.retired_uptime = Some(cluster.uptime);
        // A backup may have completed without being recorded.
        target.request_listing();
    }

    // The next member of this name may have another disk.
    if !cluster.knows(&target.location) {
        target.request_listing();
    }

    // A handover that is no longer wanted has not failed.
    if is_wanted && target.expired.is_empty() {
        target.upkeep_failure = None;
    }
}

/// A new S3 URL may be another address of the same data, so each repository is looked up there.
pub(crate) fn search_new_bucket(cluster: &Cluster, record: &mut Record) {
    let Some(bucket) = cluster.s3() else { return };

    let mut paths = Vec::new();
    for target in record.targets.iter_mut().filter(|target| target.location.is_s3() && target.location != bucket) {
        if target.searched.as_ref() != Some(&bucket) {
            target.searched = Some(bucket.clone());
            paths.push(target.path.clone());
        }
    }

    for path in paths {
        record.ensure_target(&Repository { location: bucket.clone(), path }, cluster.now).request_listing();
    }
}

/// Returns whether to drop a target from the record. Its files, if any, stay where they are.
fn is_forgotten(cluster: &Cluster, name: &str, target: &Target) -> bool {
    if !target.is_retired {
        return false;
    }
    if cluster.knows(&target.location) {
        return !cluster.ownership.owns(&target.path) && target.backups.is_empty() && !target.needs_listing;
    }
    if target.backups.is_empty() && !target.location.is_s3() {
        return true;
    }

    expiry::has_waited(cluster, target) && expiry::grounds(cluster, name, target).is_some()
}

fn wanted_locations(cluster: &Cluster, name: &str) -> Vec<Location> {
    let Some(volume) = cluster.volumes.get(name) else { return Vec::new() };
    if cluster.ownership.is_drill {
        return Vec::new();
    }

    let policy = cluster.policy(name);
    let bucket = if policy.s3 { cluster.s3() } else { None };

    // A VolumeSnapshot needs a location even if the volume has no scheduled backups.
    let snapshot_needs_peer = bucket.is_none() && schedule::pending_pin(cluster, name).is_some();
    let peers = if snapshot_needs_peer { policy.peers.max(1) } else { policy.peers };

    let mut wanted = choose_peers(cluster, name, volume, peers);
    wanted.extend(bucket);
    wanted
}

/// Returns a test for whether a node may get a volume's new backups.
pub(crate) fn may_store(cluster: &Cluster, name: &str, volume: &Volume) -> impl Fn(&Node) -> bool {
    // The line to another site may be slow or metered, so only backups that a user has requested take it.
    let is_automatic = cluster.policy(name).is_automatic && schedule::pending_pin(cluster, name).is_none();
    let site = cluster.node(&volume.node).filter(|_| is_automatic).map(|home| home.site.clone());

    // The cluster's state is on every voter, so the leader is as good a place for a backup as any.
    let allows_own_node = name == STATE || (cluster.nodes.len() == 1 && !is_automatic);

    move |node: &Node| {
        let is_elsewhere = node.name != volume.node || allows_own_node;
        let is_in_reach = site.as_ref().is_none_or(|site| *site == node.site);
        node.stores_backups && !node.is_leaving && is_elsewhere && is_in_reach
    }
}

/// Keeps the current peers of a pod's volumes while they are suitable, and otherwise prefers other sites.
fn choose_peers(cluster: &Cluster, name: &str, volume: &Volume, count: usize) -> Vec<Location> {
    if count == 0 {
        return Vec::new();
    }

    let record = &cluster.records[name];
    let is_on = |target: &Target, node: &Node| target.location.peer() == Some(&node.name);
    let is_current = |node: &Node| record.active_targets().any(|target| is_on(target, node));
    let is_alive = |node: &Node| node.down_for.is_none_or(|down| down < PEER_TIMEOUT && is_current(node));

    // A pod's volumes are only useful together, so all of them rank the nodes alike. The peer that any of them has used
    // longest comes first, and a volume that follows the others does not change that order.
    let group = cluster.group(name);
    let targets: Vec<&Target> = group.iter().flat_map(|member| &cluster.records[member].targets).collect();
    let used_since = |node: &Node| {
        let active = targets.iter().filter(|target| !target.is_retired && is_on(target, node));
        active.map(|target| target.since).min().unwrap_or(i64::MAX)
    };

    let first_of_group = group.first();
    let spread = |node: &Node| {
        let mut hasher = DefaultHasher::new();
        (&first_of_group, &node.name).hash(&mut hasher);
        hasher.finish()
    };

    let home = if name == STATE { None } else { cluster.node(&volume.node) };
    let may_store = may_store(cluster, name, volume);
    let mut chosen: Vec<&Node> = Vec::new();
    for _ in 0..count {
        let candidates = cluster.nodes.iter().filter(|node| may_store(node) && is_alive(node));
        let best = candidates.filter(|node| !chosen.contains(node)).min_by_key(|node| {
            let shares_site = home.iter().chain(&chosen).any(|other| other.site == node.site);
            let is_new = targets.iter().all(|target| !is_on(target, node));
            (shares_site, used_since(node), is_new, spread(node))
        });
        chosen.extend(best);
    }

    chosen.into_iter().map(|node| Location::Peer(node.name.clone())).collect()
}
