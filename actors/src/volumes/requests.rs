//! Serves `mesh volume` and `mesh backup` on a voter. A request only changes records; the leader does the work.

pub mod evacuation;

use api::meta;
use membership::{Role, member};
use serde::{Deserialize, Serialize};
use store::{Freshness, Storage};
use supervisor::Error;
use volume_plan::{Location, Record};

use super::inventory::{Inventory, node_of};
use super::records::{self, CLUSTER};
use crate::context::{Context, WriteRejected};
use crate::pki::recovery_key;

/// How often a request is tried if the leader changes a record at the same time.
const ATTEMPTS: usize = 10;

/// Selects volumes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Selector {
    /// All volumes, including deleted ones that have backups.
    All,
    /// The cluster's state.
    Cluster,
    /// The volumes on this node.
    Node(String),
    /// A namespace, and the name of a claim in it or of a PersistentVolume.
    Claim(String, String),
    /// PersistentVolumes by name.
    Names(Vec<String>),
}

/// What to do with the selected volumes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Nothing.
    List,
    /// Take a backup now.
    BackUp,
    /// Read back all data of the backups.
    Verify,
    /// Move them to a node.
    Move {
        /// The node, or `None` to choose one.
        to: Option<String>,
        /// Whether to stop pods that no controller will recreate.
        force: bool,
    },
    /// Replace their content with a backup.
    Restore(RestoreOptions),
    /// Abandon a move or restore.
    Cancel,
}

/// The options of a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreOptions {
    /// The node, or `None` to keep or choose one.
    pub to: Option<String>,
    /// The start of a backup's ID, or empty for the newest.
    pub backup: String,
    /// The claim or volume whose backups are used, if it is another one.
    pub from: Option<String>,
    /// Whether to replace a volume that is in working order.
    pub force: bool,
}

/// The state of a volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeStatus {
    /// The PersistentVolume's name.
    pub name: String,
    /// Its node, or `None` if it was deleted.
    pub node: Option<String>,
    /// Its size in bytes.
    pub capacity: u64,
    /// What is wrong with it.
    pub problems: Vec<String>,
    /// Why a requested backup cannot run now.
    pub obstacle: Option<String>,
    /// Why the action was rejected for this volume.
    pub rejection: Option<String>,
    /// For each of the record's targets, the repository as restic's `--repo` takes it.
    pub repositories: Vec<String>,
    /// Its record.
    #[serde(flatten)]
    pub record: Record,
}

/// The part of `mesh status` about volumes and backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// When the cluster's state was last backed up, in Unix seconds.
    pub last_state_backup: Option<i64>,
    /// The number of local volumes.
    pub volumes: usize,
    /// The number of those that have a backup.
    pub volumes_with_backup: usize,
    /// What is wrong.
    pub problems: Vec<String>,
}

/// Returns the summary, or `None` on a node that is not a voter.
///
/// # Errors
/// Fails if the state cannot be read.
pub async fn summary(context: &Context) -> Result<Option<Summary>, Error> {
    let view = context.view().await?;
    if member::member(&view, context.id()).is_none_or(|member| member.role != Role::Voter) {
        return Ok(None);
    }
    let inventory = Inventory::load(context, view)?;
    let mut problems = Vec::new();
    for (name, stored) in &inventory.records {
        let subject = describe(name, &stored.record);
        problems.extend(
            volume_plan::problems(&stored.record, &inventory.facts(name))
                .iter()
                .map(|problem| format!("{subject}: {problem}")),
        );
    }
    if inventory.settings.s3.is_some() && !recovery_key::is_exported(&inventory.view) {
        problems.push(
            "the backups in S3 are useless without the recovery key; save the output of `mesh backup key`".into(),
        );
    }
    let volumes_with_backup =
        inventory.volumes.keys().filter(|name| inventory.records[*name].record.last_backup().is_some()).count();
    let last_state_backup = inventory.records[CLUSTER].record.last_backup();
    Ok(Some(Summary { last_state_backup, volumes: inventory.volumes.len(), volumes_with_backup, problems }))
}

/// Names a volume in a message.
#[must_use]
pub fn describe(name: &str, record: &Record) -> String {
    match (name, record.claim.as_str()) {
        (CLUSTER, _) => "cluster state".to_owned(),
        (_, "") => name.to_owned(),
        (_, claim) => format!("{}/{claim}", record.namespace),
    }
}

async fn load(context: &Context) -> Result<Inventory<'_>, Error> {
    if member::member(&context.view().await?, context.id()).is_none_or(|member| member.role != Role::Voter) {
        let voters: Vec<String> = context.peers.load().voters().map(|peer| peer.name.clone()).collect();
        return Err(format!("node {} is not a voter: run this on {}", context.name, voters.join(" or ")).into());
    }
    Inventory::load(context, context.raft.read(Freshness::Linearizable).await?)
}

/// Applies an action, and returns the state of the volumes that it selected or affected.
///
/// # Errors
/// Fails if this node is not a voter or the selector matches nothing. A rejection for one volume is in its status.
pub async fn handle(context: &Context, selector: &Selector, action: &Action) -> Result<Vec<VolumeStatus>, Error> {
    let mut inventory = load(context).await?;
    let mut names = select(&inventory, selector)?;
    let mut rejections = std::collections::BTreeMap::new();
    for name in names.clone().iter().filter(|_| !matches!(action, Action::List)) {
        for attempt in 1.. {
            let result = if inventory.records.contains_key(name) {
                apply(&inventory, name, action).await
            } else {
                Ok(Vec::new())
            };
            inventory = load(context).await?;
            match result {
                Err(error) if error.is::<WriteRejected>() && attempt < ATTEMPTS => continue,
                Err(error) => drop(rejections.insert(name.clone(), error.to_string())),
                Ok(more) => names.extend(more.into_iter().filter(|other| other != name)),
            }
            break;
        }
    }
    names.retain(|name| inventory.records.contains_key(name));
    Ok(names
        .iter()
        .map(|name| VolumeStatus { rejection: rejections.remove(name), ..status(&inventory, name) })
        .collect())
}

fn select(inventory: &Inventory<'_>, selector: &Selector) -> Result<Vec<String>, String> {
    Ok(match selector {
        Selector::All => inventory.records.keys().filter(|name| *name != CLUSTER).cloned().collect(),
        Selector::Cluster => vec![CLUSTER.to_owned()],
        Selector::Names(names) => names.clone(),
        Selector::Claim(namespace, claim) => vec![find(inventory, namespace, claim)?],
        Selector::Node(node) => {
            let names: Vec<String> = inventory
                .volumes
                .iter()
                .filter(|(_, volume)| node_of(volume) == node)
                .map(|(name, _)| name.clone())
                .collect();
            Some(names)
                .filter(|names| !names.is_empty())
                .ok_or_else(|| format!("there are no local volumes on node {node:?}"))?
        }
    })
}

fn find(inventory: &Inventory<'_>, namespace: &str, name: &str) -> Result<String, String> {
    let found = inventory
        .volume_of(namespace, name)
        .or((name != CLUSTER && inventory.records.contains_key(name)).then_some(name));
    found.map(str::to_owned).ok_or_else(|| {
        format!("namespace {namespace:?} has no claim {name:?} with a local volume; see `mesh volume list`")
    })
}

fn status(inventory: &Inventory<'_>, name: &str) -> VolumeStatus {
    let (record, facts) = (inventory.records[name].record.clone(), inventory.facts(name));
    let path = format!(
        "{}/{}",
        member::cluster(&inventory.view).map(|cluster| cluster.id).unwrap_or_default(),
        record.repository
    );
    let repository = |target: &volume_plan::Target| match &target.location {
        Location::S3(url) => format!("{url}/{path}"),
        // This assumes that the other member has the same data directory.
        Location::Peer(_) => super::node::peer_store::root(inventory.context).join(&path).display().to_string(),
    };
    VolumeStatus {
        name: name.to_owned(),
        node: facts.volume.as_ref().map(|volume| volume.node.clone()),
        capacity: facts.volume.as_ref().map_or(0, |volume| volume.capacity),
        problems: volume_plan::problems(&record, &facts),
        obstacle: volume_plan::obstacle(&record, &facts),
        rejection: None,
        repositories: record.targets.iter().map(repository).collect(),
        record,
    }
}

/// Returns the other volumes that the action affected.
async fn apply(inventory: &Inventory<'_>, name: &str, action: &Action) -> Result<Vec<String>, Error> {
    let (stored, facts) = (&inventory.records[name], inventory.facts(name));
    let mut record = stored.record.clone();
    match action {
        Action::List => {}
        Action::BackUp | Action::Verify => {
            volume_plan::obstacle(&record, &facts).map_or(Ok(()), Err)?;
            match action {
                Action::BackUp => record.backup_requests += 1,
                _ if record.last_backup().is_none() => return Err("it has no backup".into()),
                _ => record.verify_requests += 1,
            }
        }
        Action::Move { to, force } => return start_move(inventory, name, to.as_deref(), *force).await,
        Action::Restore(options) => start_restore(inventory, name, &mut record, options)?,
        Action::Cancel => record.cancel(&facts)?,
    }
    records::write(inventory.context, (name, stored.revision), Some(&record), None).await?;
    Ok(Vec::new())
}

/// Starts moving a volume and the others that its pods use, in one transaction. Returns their names.
pub(super) async fn start_move(
    inventory: &Inventory<'_>,
    name: &str,
    to: Option<&str>,
    force: bool,
) -> Result<Vec<String>, Error> {
    let (group, to) = (inventory.group(name), inventory.choose_node(name, to)?);
    if let Some(pod) =
        group.iter().flat_map(|name| inventory.pods(name)).find(|pod| !force && meta::controller_of(pod).is_none())
    {
        return Err(
            format!("pod {} has no controller to recreate it; pass --force to delete it", meta::name(&pod)).into()
        );
    }
    let mut changes = Vec::new();
    for other in group.iter().filter(|other| *other == name || inventory.destination(other) != to) {
        let mut stored = inventory.records[other].clone();
        stored.record.start(&inventory.facts(other), to.clone(), None, false)?;
        changes.push((other.clone(), stored));
    }
    records::write_all(inventory.context, &changes).await?;
    Ok(changes.into_iter().map(|(name, _)| name).collect())
}

fn start_restore(
    inventory: &Inventory<'_>,
    name: &str,
    record: &mut Record,
    options: &RestoreOptions,
) -> Result<(), String> {
    let facts = inventory.facts(name);
    let deleted = || format!("the volume was deleted; create a claim, and restore it with --from {name}");
    let volume = facts.volume.as_ref().ok_or_else(deleted)?;
    let source = options.from.as_ref().map_or(Ok(name.to_owned()), |from| find(inventory, &record.namespace, from))?;
    let backups = &inventory.records[&source].record;
    if backups.namespace != record.namespace {
        return Err(format!("the backups of {source} belong to another namespace"));
    }
    let origin = backups.origin(&facts, &options.backup)?;
    let has_data = volume.is_initialized && !record.usage.is_some_and(|usage| usage.is_missing);
    if volume.lost_for.is_none() && has_data && !options.force {
        return Err(format!(
            "node {} still has the volume; pass --force to stop its pods and set its content aside",
            volume.node
        ));
    }
    let to = match options.to.as_deref().filter(|to| *to != volume.node) {
        None if facts.is_up(&volume.node) => volume.node.clone(),
        to => inventory.choose_node(name, to)?,
    };
    // A move that lost its source would only time out.
    if record.operation.as_ref().is_some_and(|one| one.origin.is_none()) && !facts.is_up(&volume.node) {
        record.cancel(&facts)?;
    }
    record.start(&facts, to, Some(origin), false).map(drop)
}
