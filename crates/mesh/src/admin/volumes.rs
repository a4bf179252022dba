//! The server side of the commands about volumes and scheduled backups.

use actors::Node;
use actors::context::Context;
use actors::membership::drain::Options;
use actors::pki::recovery_key;
use actors::volumes::requests::{self, Action, Selector, evacuation};
use anyhow::{Result, anyhow, ensure};
use api_json::Value;

pub(super) async fn handle(context: &Context, selector: &Selector, action: &Action) -> Result<Value> {
    Ok(api_json::to_value(requests::handle(context, selector, action).await.map_err(|error| anyhow!(error))?)?)
}

pub(super) async fn recovery_key(context: &Context) -> Result<Value> {
    super::secrets::voter_secrets(context).await?;
    Ok(recovery_key::load(context, true).await.map_err(|error| anyhow!(error))?.expose().into())
}

pub(super) async fn evacuate(node: &Node, request: evacuation::Request, options: Options) -> Result<Value> {
    if request.move_since.is_some() {
        node.cordon(options).await?;
    }
    Ok(api_json::to_value(evacuation::pass(node.context(), request).await.map_err(|error| anyhow!(error))?)?)
}

/// Fails if leaving would destroy the only copy of any data.
pub(super) async fn ensure_evacuated(context: &Context) -> Result<()> {
    let left = evacuation::pass(context, evacuation::Request::default())
        .await
        .map_err(|error| anyhow!("{error}; pass --delete-volume-data to leave anyway"))?;
    let lines = [left.volumes, left.errors].concat();
    ensure!(
        lines.is_empty(),
        "leaving would destroy the only copy of data ({}); move it with `mesh volume move`, or pass --delete-volume-data",
        lines.join("; ")
    );
    Ok(())
}
