//! Takes the repositories off a node that is leaving.

use super::expiry::still_has;
use crate::cluster::{Cluster, Node};
use crate::record::{Location, Repository, Target};
use crate::task::{Assignment, Task};

/// Copies a repository to another member, and then deletes the original.
pub(crate) fn next(cluster: &Cluster, name: &str, target: &Target) -> Option<Assignment> {
    if !cluster.is_leaving(&target.location) || target.backups.is_empty() {
        return None;
    }

    let is_copy = |other: &&Target| {
        let is_available = cluster.reaches(other) && !cluster.is_leaving(&other.location);
        is_available && other.path == target.path && target.backups.iter().all(|backup| other.has(&backup.id))
    };
    if let Some(copy) = cluster.records[name].targets.iter().find(is_copy) {
        let removal = cluster.assign(None, Task::Destroy(target.location.clone()), name, Some(target.repository()));
        return Some(Assignment { grounds: Some(still_has(copy, &target.backups)), ..removal });
    }

    let location = Location::Peer(heir(cluster, name, target)?.name.clone());
    let mut assignment = cluster.assign(None, Task::HandOver, name, Some(target.repository()));
    assignment.parts.push(cluster.part(name, Some(Repository { location, path: target.path.clone() })));
    Some(assignment)
}

/// Returns the member that receives a repository. The volume's own node is the last resort.
pub(crate) fn heir<'a>(cluster: &'a Cluster, name: &str, target: &Target) -> Option<&'a Node> {
    let is_candidate = |node: &&Node| {
        node.stores_backups && !node.is_leaving && node.down_for.is_none() && target.location.peer() != Some(&node.name)
    };

    // Automatic backups stay in their site if they can.
    let holder = target.location.peer().and_then(|name| cluster.node(name));
    let site = holder.filter(|_| cluster.policy(name).is_automatic).map(|holder| &holder.site);

    // A node that already gets the volume's new backups comes first.
    cluster.nodes.iter().filter(is_candidate).min_by_key(|node| {
        let successor = cluster.records[name].active_targets().find(|other| other.location.peer() == Some(&node.name));
        let is_home = cluster.volumes.get(name).is_some_and(|volume| volume.node == node.name);
        let leaves_site = site.is_some_and(|site| *site != node.site);
        (leaves_site, successor.map_or(usize::MAX, |successor| successor.backups.len()), is_home)
    })
}
