//! Access to the cluster's secrets for admin requests.

use std::time::Duration;

use actors::Node;
use anyhow::{Result, anyhow, bail};
use membership_core::{Role, member};
use net_cluster::seal::SealKey;
use node_base::secrets::Secrets;
use store::View;
use tokio::time::timeout;

/// How long to wait for a cluster key that was rotated while this voter was down.
const KEY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the cluster's secrets. Fails unless this node is a voter.
pub(super) async fn voter_secrets(node: &Node) -> Result<Secrets> {
    Ok(view_and_secrets(node).await?.1)
}

/// Like [`voter_secrets`], with the view that they were read from.
pub(super) async fn view_and_secrets(node: &Node) -> Result<(View, Secrets)> {
    let view = node.store.newest_view().await.map_err(|error| anyhow!(error))?;
    let is_voter = member::member(&view, node.local.id()).is_some_and(|member| member.role == Role::Voter);

    // A voter that was down may hold an outdated key. It receives the current one shortly after it starts.
    let mut keys = node.cluster_key.subscribe();
    let is_settled = |key: &Option<SealKey>| key.as_ref().is_none_or(|key| Secrets::key_of(&view, key).is_some());
    let _ = timeout(KEY_TIMEOUT, keys.wait_for(is_settled)).await;

    let key = node.cluster_key.borrow().clone();
    if is_voter && let Some(key) = key {
        let secrets = Secrets::open(&view, &key)?;
        return Ok((view, secrets));
    }

    bail!("the role of node {} is changing, and it lacks the cluster's secrets: try again", node.local.name)
}
