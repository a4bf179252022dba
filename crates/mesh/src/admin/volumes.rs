//! The server side of the commands about volumes and scheduled backups.

use actors::Node;
use admin_protocol::{ReportedAdoption, path_digest};
use anyhow::{Context, Result, anyhow, ensure};
use api_json::Value;
use membership::drain::Options;
use pki::recovery_key;
use volume::erase::Disposal;
use volume_core::Action;
use volume_manager::requests::adoption::{self, Adoption};
use volume_manager::requests::{self, Selector, evacuation};

pub(super) async fn list(node: &Node) -> Result<Value> {
    let listing = requests::list(&node.inventory, &node.surveys).await.map_err(|error| anyhow!(error))?;
    Ok(api_json::to_value(listing)?)
}

pub(super) async fn adopt_data(node: &Node, request: &Adoption) -> Result<Value> {
    let adopted = adoption::adopt(&node.inventory, &node.surveys, request).await.map_err(|error| anyhow!(error))?;
    Ok(api_json::to_value(adopted)?)
}

/// Adopts the data whose path has the request's digest, among the paths that its node reports.
pub(super) async fn adopt_reported_data(node: &Node, request: ReportedAdoption) -> Result<Value> {
    let ReportedAdoption { node: holder, path_digest: digest, into, force } = request;

    let paths = adoption::reported_paths(&node.surveys, &holder).await.map_err(|error| anyhow!(error))?;
    let path = paths.into_iter().find(|path| path_digest(path) == digest);
    let path =
        path.with_context(|| format!("node {holder} has no unclaimed data at that path; see `mesh volume list`"))?;

    adopt_data(node, &Adoption { node: holder, path, into, force }).await
}

pub(super) async fn adopt_backups(node: &Node) -> Result<Value> {
    Ok(api_json::to_value(adoption::adopt_inherited(&node.inventory).await.map_err(|error| anyhow!(error))?)?)
}

pub(super) async fn handle(node: &Node, selector: &Selector, action: &Action) -> Result<Value> {
    let volumes = requests::handle(&node.inventory, selector, action).await.map_err(|error| anyhow!(error))?;
    Ok(api_json::to_value(volumes)?)
}

pub(super) async fn unfence(node: &Node, namespace: String, name: String) -> Result<Value> {
    node.leases.unfence(namespace, name).await.map_err(|error| anyhow!(error))?;
    Ok(Value::Null)
}

pub(super) async fn recovery_key(node: &Node) -> Result<Value> {
    super::secrets::voter_secrets(node).await?;
    Ok(recovery_key::load(&node.recovery_keys, true).await.map_err(|error| anyhow!(error))?.expose().into())
}

/// Makes one attempt to move this node's data away. If the attempt may move volumes, the node is cordoned first.
pub(super) async fn evacuate(node: &Node, request: evacuation::Request, options: Options) -> Result<Value> {
    if request.move_since.is_some() {
        node.cordon(options).await?;
    }

    Ok(api_json::to_value(node.evacuator.pass(request).await.map_err(|error| anyhow!(error))?)?)
}

/// Fails if the node still has data, unless the operator gives it up.
pub(super) async fn prepare_leave(node: &Node, deletes_volumes: bool) -> Result<()> {
    if deletes_volumes {
        node.evacuator.set_disposal(Disposal::Everything);
        return Ok(());
    }

    let progress = node.evacuator.pass(evacuation::Request::default()).await.map_err(|error| anyhow!(error))?;
    ensure!(
        progress.remaining().is_empty(),
        "leaving would destroy the only copy of data ({}); leave without --no-drain to move it, or pass \
         --delete-volume-data to delete all volumes and backups on this node",
        if progress.volumes.is_empty() { progress.remaining().join("; ") } else { progress.volumes.join("; ") }
    );

    node.evacuator.set_disposal(Disposal::Discarded(progress.discarded));
    Ok(())
}
