//! Adopts data that no record explains, and the repositories of earlier incarnations.

pub use admin_protocol::volumes::Adoption;
use supervisor::Error;
use volume_core::ownership::Series;
use volume_core::{Changes, Rejection};

use super::{RequestError, VolumeStatus, change, load, select, status};
use crate::inventory::{Inventory, InventoryReader};
use crate::records;
use crate::survey::SurveyClient;

/// Adopts a directory or a repository, and returns the state of the volume that gets it.
///
/// # Errors
/// Fails unless the node has such data and no record explains it.
pub async fn adopt(
    reader: &InventoryReader,
    surveys: &SurveyClient,
    adoption: &Adoption,
) -> Result<Vec<VolumeStatus>, Error> {
    let Adoption { node, path, into, force } = adoption;

    // Only a voter may survey other nodes, and this says so.
    load(reader).await?;
    let survey = surveys.of_node(node).await?;

    let plan = |inventory: &Inventory<'_>| -> Result<Changes, Error> {
        let cluster = &inventory.cluster;
        let item = survey.items.iter().find(|item| item.path == *path && cluster.is_unexplained(node, item));
        let item = item.ok_or_else(|| RequestError::NoUnclaimedData { node: node.clone(), path: path.clone() })?;

        let into = into.as_ref().map(|selector| select(inventory, selector)).transpose()?.unwrap_or_default();
        Ok(cluster.adopt(node, item, into.first().map(String::as_str), *force)?)
    };

    let names: Vec<String> = change(reader, &plan).await?.records.into_keys().collect();
    Ok(status::of_all(&load(reader).await?, &names))
}

/// Returns the paths of the volume data and repositories that a node reports.
///
/// # Errors
/// Fails if the node is unknown or does not respond.
pub async fn reported_paths(surveys: &SurveyClient, node: &str) -> Result<Vec<String>, Error> {
    Ok(surveys.of_node(node).await?.items.into_iter().map(|item| item.path).collect())
}

/// Lets this cluster expire the repositories that it has inherited, and returns their number.
///
/// # Errors
/// Fails in a drill, or if this node is not a voter.
pub async fn adopt_inherited(reader: &InventoryReader) -> Result<usize, Error> {
    let inventory = load(reader).await?;
    let mut ownership = inventory.cluster.ownership.clone();
    if ownership.is_drill {
        return Err(Rejection::Drill.into());
    }

    let targets = inventory.cluster.records.values().flat_map(|record| &record.targets);
    let owners: Vec<u64> = targets
        .filter(|target| !ownership.owns(&target.path))
        .map(|target| Series::of(&target.path).incarnation)
        .collect();

    ownership.adopted.extend(&owners);
    inventory.writer().set(records::OWNERSHIP, &ownership).await?;
    Ok(owners.len())
}
