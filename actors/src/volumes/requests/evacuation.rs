//! Moves a leaving node's volumes away, and finds the data that would be lost with it.

use std::time::Duration;

use api::kinds::read::text;
use api::meta;
use membership::Role;
use net_cluster::calls::EVACUATE;
use net_cluster::{Channel, Dial, NodeId, Protocol};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::timeout;
use volume_data::volume_dir::SET_ASIDE;
use volume_plan::Location;

use super::{describe, load, start_move};
use crate::context::{Context, WriteRejected};
use crate::volumes::inventory::{Inventory, is_ephemeral, node_of};
use crate::volumes::node::{peer_store, volumes_dir};
use crate::volumes::wire;

/// The timeout for one voter.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A leaving node's request. It is sent as JSON, which may gain fields.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Request {
    /// If set, starts moves. A move that failed after this revision is reported instead of repeated.
    pub move_since: Option<u64>,
    /// Whether to stop pods that no controller will recreate.
    pub force: bool,
}

/// What is left on a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Evacuation {
    /// The store's revision.
    pub revision: u64,
    /// A line for each volume that is still there.
    pub volumes: Vec<String>,
    /// The reasons why waiting will not help.
    pub errors: Vec<String>,
}

/// Runs one pass for this node. Repeat it until no volumes are left.
///
/// # Errors
/// Fails if the node stores any data and no voter responds.
pub async fn pass(context: &Context, request: Request) -> Result<Evacuation, Error> {
    let entries =
        |dir: std::path::PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let has_volumes = entries(volumes_dir(context))
        .any(|path| !path.ends_with(".work") || entries(path).flat_map(entries).any(|one| one.is_dir()));
    let has_backups =
        entries(peer_store::root(context)).any(|cluster| entries(cluster.join("volumes")).next().is_some());
    let mut evacuation = match call_voter(context, request).await {
        // Voters on an older release cannot respond, and need not if there is nothing to lose.
        Err(_) if !has_volumes && !has_backups => Evacuation::default(),
        result => result.map_err(|error| format!("cannot check this node's volumes: {error}"))?,
    };
    let set_aside = entries(volumes_dir(context).join(SET_ASIDE));
    evacuation
        .errors
        .extend(set_aside.map(|path| format!("{} is a copy that was set aside; save or delete it", path.display())));
    Ok(evacuation)
}

async fn call_voter(context: &Context, request: Request) -> Result<Evacuation, Error> {
    let mut voters: Vec<NodeId> =
        context.peers.load().iter().filter(|peer| peer.role == Role::Voter).map(|peer| peer.id).collect();
    if voters.contains(&context.id()) {
        return evacuate(context, &context.name, request).await;
    }
    voters.sort_by_key(|id| context.liveness.unreachable_for(*id));
    let mut last = Error::from("no voter is known");
    for voter in voters {
        let calling = async {
            let mut channel = context.endpoint.open(voter, Protocol::Rpc, EVACUATE).await?;
            wire::send(&mut channel, &request).await?;
            Ok(wire::receive::<Result<Evacuation, String>>(&mut channel).await??)
        };
        match timeout(TIMEOUT, calling).await.unwrap_or_else(|_| Err("no voter responded".into())) {
            Ok(evacuation) => return Ok(evacuation),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Handles a member's request about its own volumes.
pub(in crate::volumes) async fn serve(context: &Context, caller: NodeId, mut channel: Channel) -> Result<(), Error> {
    let request = wire::receive(&mut channel).await?;
    let node = context.peers.load().get(caller).map(|peer| peer.name.clone()).ok_or("the caller is not a member")?;
    wire::send(&mut channel, &evacuate(context, &node, request).await.map_err(|error| error.to_string())).await?;
    Ok(channel.finish().await?)
}

async fn evacuate(context: &Context, node: &str, request: Request) -> Result<Evacuation, Error> {
    let mut inventory = load(context).await?;
    let mut evacuation = Evacuation { revision: inventory.view.revision().0, ..Evacuation::default() };
    for name in inventory.records.keys().cloned().collect::<Vec<_>>() {
        let Some(record) = inventory.records.get(&name).map(|stored| stored.record.clone()) else { continue };
        let subject = describe(&name, &record);
        evacuation.errors.extend(only_backup(&inventory, &name, node).map(|why| format!("{subject}: {why}")));
        if let Some(operation) = record.operation.as_ref().filter(|one| one.from == node || one.to == node) {
            evacuation.volumes.push(format!("{subject}: {operation}"));
        } else if has_data_on(&inventory, &name, node) {
            evacuation.volumes.push(format!("{subject}: on this node"));
            let Some(since) = request.move_since else { continue };
            let started = match record.outcome.filter(|last| !last.is_success && last.number >= since) {
                Some(failure) => Err(failure.message.into()),
                None => start_move(&inventory, &name, None, request.force).await,
            };
            // The next pass repeats a write that was rejected.
            evacuation.errors.extend(
                started.err().filter(|error| !error.is::<WriteRejected>()).map(|why| format!("{subject}: {why}")),
            );
            inventory = load(context).await?;
        }
    }
    Ok(evacuation)
}

/// Returns whether a volume is on a node and is meant to outlive its pods.
fn has_data_on(inventory: &Inventory<'_>, name: &str, node: &str) -> bool {
    let Some(volume) = inventory.volumes.get(name).filter(|volume| node_of(volume) == node) else { return false };
    let is_lost = inventory.records[name].record.usage.is_some_and(|usage| usage.is_missing)
        && meta::annotation(volume, api::kinds::storage_class::LOCAL_INITIALIZED).is_some();
    let is_discarded = text(volume, "/spec/persistentVolumeReclaimPolicy") == "Delete"
        && matches!(text(volume, "/status/phase"), "Released" | "Failed");
    !is_lost && !is_discarded && !inventory.claim(volume).is_some_and(|claim| is_ephemeral(&claim))
}

/// Returns why the backups that a node stores for a volume cannot be taken again.
fn only_backup(inventory: &Inventory<'_>, name: &str, node: &str) -> Option<String> {
    let (record, facts, here) =
        (&inventory.records[name].record, inventory.facts(name), Location::Peer(node.to_owned()));
    let (stored, elsewhere): (Vec<_>, Vec<_>) = record.backups().partition(|(target, _)| target.location == here);
    if stored.iter().any(|(_, backup)| facts.pins.iter().any(|pin| backup.pin.as_ref() == Some(&pin.name))) {
        return Some("this node stores a VolumeSnapshot of it; delete the snapshot first".into());
    }
    let is_lost = facts.volume.is_some_and(|volume| {
        volume.lost_for.is_some() || volume.is_initialized && record.usage.is_some_and(|one| one.is_missing)
    });
    (is_lost && !stored.is_empty() && elsewhere.is_empty())
        .then(|| "its data is lost, and this node has the only backup; restore it first".into())
}
