//! Reports the state of volumes, of their backups, and of data that no record explains.

pub(super) mod entries;
pub(super) mod unmanaged;

pub use admin_protocol::volumes::{Listing, Summary, VolumeStatus};
use pki::recovery_key;
use supervisor::Error;
use tracing::debug;
use volume_core::survey::Survey;
use volume_core::{Cluster, Location, STATE, Target, Topic, Vanished, describe};

use super::{Selector, is_voter, load, select};
use crate::inventory::{Inventory, InventoryReader};
use crate::node;
use crate::survey::SurveyClient;

/// Returns the summary, or `None` on a node that is not a voter.
///
/// # Errors
/// Fails if the state cannot be read.
pub async fn summary(reader: &InventoryReader) -> Result<Option<Summary>, Error> {
    let view = reader.store.view().await?;
    if !is_voter(&view, reader.node.id()) {
        return Ok(None);
    }

    let inventory = Inventory::load(reader, view)?;
    let cluster = &inventory.cluster;

    let mut problems = Vec::from_iter(general_problem(&inventory));
    let mut data_problems = Vec::new();
    for (name, record) in &cluster.records {
        for finding in cluster.findings(name) {
            let line = format!("{}: {finding}", describe(name, record));
            if finding.topic != Topic::Protection {
                data_problems.push(line.clone());
            }
            problems.push(line);
        }
    }

    let unmanaged = unmanaged::all(&inventory);
    for volume in &unmanaged {
        let subject = describe(&volume.name, &volume.record);
        problems.extend(volume.problems.iter().map(|problem| format!("{subject}: {problem}")));
    }

    let claimed = cluster.volumes.iter().filter(|(_, volume)| volume.claim.is_some());
    let unprotected = claimed.filter(|(name, _)| cluster.unprotected(name).is_some());

    Ok(Some(Summary {
        last_state_backup: cluster.records[STATE].last_backup(),
        volumes: inventory.volumes.len(),
        volumes_with_backup: inventory
            .volumes
            .keys()
            .filter(|name| cluster.records[*name].last_backup().is_some())
            .count(),
        unprotected_claims: unprotected.count() + unmanaged.len(),
        problems,
        data_problems,
    }))
}

/// Returns the problem that affects all backups, if there is one.
fn general_problem(inventory: &Inventory<'_>) -> Option<String> {
    if inventory.cluster.ownership.is_drill {
        return Some(volume_core::Rejection::Drill.to_string());
    }

    if inventory.cluster.settings.s3.is_some() && !recovery_key::is_exported(&inventory.view) {
        return Some(
            "the backups in S3 are useless without the recovery key; save the output of `mesh backup key`".into(),
        );
    }
    None
}

/// Lists the volumes, and checks the records against the disks of all reachable members.
///
/// # Errors
/// Fails if this node is not a voter.
pub async fn list(reader: &InventoryReader, surveys: &SurveyClient) -> Result<Listing, Error> {
    let before = load(reader).await?.cluster;
    let reachable = before.nodes.iter().filter(|node| node.down_for.is_none()).map(|node| node.name.clone()).collect();
    let surveys = surveys.of_nodes(reachable).await;
    let inventory = load(reader).await?;

    let mut listing =
        Listing { volumes: of_all(&inventory, &select(&inventory, &Selector::All)?), warnings: Vec::new() };
    for (node, survey) in surveys {
        let survey = match survey {
            Ok(survey) => survey,
            Err(error) => {
                listing.warnings.push(format!("the disk of node {node} was not checked: {error}"));
                continue;
            }
        };

        compare(&node, &survey, &before, &inventory.cluster, &mut listing.volumes);

        // The leader's own survey would find the same within a minute.
        if let Err(error) = inventory.writer().save(&inventory.cluster.observe(&node, &survey).records).await {
            debug!(node, %error, "failed to store the result of a survey");
        }
    }

    listing.volumes.extend(unmanaged::all(&inventory));
    Ok(listing)
}

/// Adds the backups that a node's disk lacks to the problems of `volumes`, and appends the data that no record
/// explains.
///
/// A survey overlaps with the leader's work, so a difference counts only against the records before and after it.
fn compare(node: &str, survey: &Survey, before: &Cluster, after: &Cluster, volumes: &mut Vec<VolumeStatus>) {
    for status in volumes.iter_mut() {
        let earlier = before.missing_backups(&status.name, node, survey);
        let count = after.missing_backups(&status.name, node, survey).iter().filter(|id| earlier.contains(id)).count();
        if count > 0 {
            let vanished = Vanished { location: Location::Peer(node.to_owned()), count, ..Vanished::default() };
            status.problems.push(vanished.to_string());
        }
    }

    for item in survey.items.iter().filter(|item| before.is_unexplained(node, item) && after.is_unexplained(node, item))
    {
        volumes.push(VolumeStatus {
            name: format!("{node}:{}", item.path),
            node: Some(node.to_owned()),
            unclaimed: Some(item.clone()),
            ..VolumeStatus::default()
        });
    }
}

/// Returns the state of those volumes that still have a record.
pub(super) fn of_all(inventory: &Inventory<'_>, names: &[String]) -> Vec<VolumeStatus> {
    names.iter().filter_map(|name| of(inventory, name)).collect()
}

fn of(inventory: &Inventory<'_>, name: &str) -> Option<VolumeStatus> {
    let cluster = &inventory.cluster;
    let record = cluster.records.get(name)?;
    let volume = cluster.volumes.get(name);
    let indexes = || 0..record.targets.len();

    Some(VolumeStatus {
        name: name.to_owned(),
        node: volume.map(|volume| volume.node.clone()),
        capacity: volume.map_or(0, |volume| volume.capacity),
        problems: cluster.problems(name),
        unprotected: cluster.unprotected(name),
        has_failover: cluster.has_failover(name),
        obstacle: cluster.check_backup(name).err().map(|why| why.to_string()),
        verify_obstacle: cluster.check_locations(name).err().map(|why| why.to_string()),
        rejection: None,
        accepted: Vec::new(),
        repositories: record.targets.iter().map(|target| restic_location(inventory, target)).collect(),
        unavailable: indexes().filter(|index| !cluster.reaches(&record.targets[*index])).collect(),
        inherited: indexes().filter(|index| !cluster.ownership.owns(&record.targets[*index].path)).collect(),
        retained_snapshots: cluster.retained_snapshots(name),
        unclaimed: None,
        record: record.clone(),
    })
}

fn restic_location(inventory: &Inventory<'_>, target: &Target) -> String {
    let path = format!("{}/{}", inventory.cluster.id, target.path);
    match &target.location {
        Location::S3(url) => {
            let configured = inventory.cluster.settings.s3.as_ref().filter(|s3| s3.url() == *url);
            format!("{}/{path}", configured.map_or_else(|| url.clone(), |s3| s3.restic_url()))
        }
        // This assumes that the other member has the same data directory.
        Location::Peer(_) => {
            node::disk(&inventory.reader.node).repository(&path).map_or(path, |dir| dir.0.display().to_string())
        }
    }
}
