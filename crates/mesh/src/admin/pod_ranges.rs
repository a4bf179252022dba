//! The server side of `mesh pod-range`.

use actors::Node;
use anyhow::{Result, anyhow, bail};
use api_json::{Value, json};
use ipnet::IpNet;
use membership_core::{member, ranges};
use node_base::handles::feed::Feed;

use super::secrets::voter_secrets;

/// Lists the pod ranges and how many nodes use each.
pub(super) async fn list(node: &Node) -> Result<Value> {
    voter_secrets(node).await?;
    let view = node.store.newest_view().await.map_err(|error| anyhow!(error))?;
    let node_ranges: Vec<IpNet> = member::members(&view).into_iter().flat_map(|member| member.pod_ranges).collect();

    let rows = ranges::pools(&view).into_iter().map(|pool| {
        let nodes = node_ranges.iter().filter(|node_range| pool.range.contains(*node_range)).count();
        json!({ "range": pool.range, "nodePrefix": pool.node_prefix, "nodes": nodes, "nodesMax": pool.nodes_max() })
    });
    Ok(rows.collect())
}

/// Adds a pod range.
pub(super) async fn add(node: &Node, range: IpNet, node_prefix: Option<u8>) -> Result<Value> {
    voter_secrets(node).await?;
    let view = node.store.newest_view().await.map_err(|error| anyhow!(error))?;

    let services = Feed::of(&view).map(|feed| feed.more_service_ranges).unwrap_or_default();
    let (preconditions, ops) = ranges::add(&view, range, node_prefix, &services)?;
    if let Some(conflict) = ranges::host::conflict_of_new(range, &net_pod::host_networks::all()?) {
        bail!("{conflict}, which {} uses: choose another range", node.local.name);
    }

    node.store.write(preconditions, ops).await.map_err(|error| anyhow!(error))?;
    Ok(Value::Null)
}
