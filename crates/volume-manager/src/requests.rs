//! Serves `mesh volume` and `mesh backup` on a voter. A request only changes records; the leader does the work.

pub mod adoption;
pub mod evacuation;
mod status;

use std::collections::{BTreeMap, BTreeSet};

pub use admin_protocol::volumes::Selector;
use membership_core::{NodeId, Role, member};
use node_base::handles::WriteRejected;
use store::{Freshness, Storage, View};
use supervisor::Error;
use volume_core::{Acceptance, Action, Changes, STATE};

pub use self::status::unmanaged::ignored_request;
pub use self::status::{Listing, Summary, VolumeStatus, list, summary};
use super::inventory::{Inventory, InventoryReader, node_of};

/// How often a request is tried if the leader changes a record at the same time.
const ATTEMPTS: usize = 10;

/// Why an operator's request cannot be served.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("node {node} is no longer a voter: try again")]
    NotAVoter { node: String },
    #[error("there are no local volumes on node {0:?}")]
    NoVolumes(String),
    #[error("namespace {namespace:?} has no claim {name:?} with a local volume; see `mesh volume list`")]
    NoClaim { namespace: String, name: String },
    #[error("node {node} has no unclaimed data at {path:?}; see `mesh volume list`")]
    NoUnclaimedData { node: String, path: String },
    #[error("the volume was deleted")]
    Deleted,
}

/// Applies an action, and returns the state of the volumes that it selected or affected.
///
/// # Errors
/// Fails if this node is not a voter or the selector matches nothing. A rejection for one volume is in its status.
pub async fn handle(
    reader: &InventoryReader,
    selector: &Selector,
    action: &Action,
) -> Result<Vec<VolumeStatus>, Error> {
    let inventory = load(reader).await?;
    let mut names = select(&inventory, selector)?;
    if matches!(action, Action::List) {
        return Ok(status::of_all(&inventory, &names));
    }

    let mut affected = BTreeSet::new();
    let mut rejections = BTreeMap::new();
    for name in &names {
        if affected.contains(name) {
            continue;
        }

        match change(reader, &|inventory| plan(inventory, name, action)).await {
            Ok(changes) => affected.extend(involved(name, &changes)),
            Err(error) => drop(rejections.insert(name.clone(), error.to_string())),
        }
    }

    let selected = names.clone();
    rejections.retain(|name, _| !affected.contains(name));
    affected.retain(|name| !names.contains(name));
    names.extend(affected);

    let mut statuses = status::of_all(&load(reader).await?, &names);
    for status in &mut statuses {
        status.rejection = rejections.remove(&status.name);

        if matches!(action, Action::Accept) && status.rejection.is_none() {
            let before = inventory.cluster.records.get(&status.name);
            status.accepted = before.map(volume_core::acceptance::applicable).unwrap_or_default();
            // The other volumes of the same pods share only the lost writes.
            status.accepted.retain(|step| selected.contains(&status.name) || *step == Acceptance::LostWrites);
        }
    }
    Ok(statuses)
}

/// Returns the volumes whose operation a request has started or ended. A restore also changes its source's record.
fn involved(name: &str, changes: &Changes) -> Vec<String> {
    let number = |name: &str| Some(changes.records.get(name)?.operation.as_ref()?.number);
    changes.records.keys().filter(|other| number(other) == number(name)).cloned().collect()
}

fn plan(inventory: &Inventory<'_>, name: &str, action: &Action) -> Result<Changes, Error> {
    let record = inventory.cluster.records.get(name).ok_or(RequestError::Deleted)?;

    let mut action = action.clone();
    if let Action::Restore(options) = &mut action
        && let Some(from) = &mut options.from
    {
        *from = find(inventory, &record.namespace, from)?;
    }

    Ok(inventory.cluster.request(name, &action, inventory)?)
}

type Planner<'a> = dyn Fn(&Inventory<'_>) -> Result<Changes, Error> + Sync + 'a;

/// Plans a change and stores it. Plans it again if a record has changed in between.
async fn change(reader: &InventoryReader, plan: &Planner<'_>) -> Result<Changes, Error> {
    let mut attempt = 1;
    loop {
        let inventory = load(reader).await?;
        let changes = plan(&inventory)?;

        match inventory.writer().save(&changes.records).await {
            Err(error) if error.is::<WriteRejected>() && attempt < ATTEMPTS => attempt += 1,
            result => return result.map(|()| changes),
        }
    }
}

fn is_voter(view: &View, id: NodeId) -> bool {
    member::member(view, id).is_some_and(|member| member.role == Role::Voter)
}

async fn load(reader: &InventoryReader) -> Result<Inventory<'_>, Error> {
    if !is_voter(&reader.store.view().await?, reader.node.id()) {
        return Err(RequestError::NotAVoter { node: reader.node.name.clone() }.into());
    }

    Inventory::load(reader, reader.store.raft.read(Freshness::Linearizable).await?)
}

fn select(inventory: &Inventory<'_>, selector: &Selector) -> Result<Vec<String>, RequestError> {
    match selector {
        Selector::All => Ok(inventory.cluster.records.keys().filter(|name| *name != STATE).cloned().collect()),
        Selector::Cluster => Ok(vec![STATE.to_owned()]),
        Selector::Names(names) => Ok(names.clone()),
        Selector::Claim(namespace, claim) => Ok(vec![find(inventory, namespace, claim)?]),
        Selector::Node(node) => {
            let on_node = inventory.volumes.iter().filter(|(_, volume)| node_of(volume) == node);
            let names: Vec<String> = on_node.map(|(name, _)| name.clone()).collect();
            if names.is_empty() {
                return Err(RequestError::NoVolumes(node.clone()));
            }
            Ok(names)
        }
    }
}

/// Returns the name of the record for `name`, which is a claim in `namespace` or a PersistentVolume.
fn find(inventory: &Inventory<'_>, namespace: &str, name: &str) -> Result<String, RequestError> {
    if let Some(volume) = inventory.volume_of(namespace, name) {
        return Ok(volume.to_owned());
    }
    if name != STATE && inventory.cluster.records.contains_key(name) {
        return Ok(name.to_owned());
    }

    Err(RequestError::NoClaim { namespace: namespace.to_owned(), name: name.to_owned() })
}
