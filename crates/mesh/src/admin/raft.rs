//! The server side of `mesh leader move` and `mesh snapshot`.

use actors::MembershipError;
use actors::context::Context;
use anyhow::{Context as _, Result, bail};
use membership::NodeId;

use crate::command::leader::LeaderTransfer;
use crate::command::snapshot::SnapshotInfo;

/// Transfers leadership to the voter with this name or ID, or to the most up-to-date voter.
pub(crate) async fn move_leader(context: &Context, node: Option<&str>) -> Result<LeaderTransfer> {
    let peers = context.peers.load();
    let name = |id: NodeId| peers.get(id).map_or(id.to_string(), |peer| peer.name.clone());
    let to = match node {
        None => None,
        Some(requested) => {
            let found = peers.iter().find(|peer| peer.name == requested || peer.id.to_string() == requested);
            Some(
                found
                    .with_context(|| format!("member {requested:?} not found: run `mesh status` to list the members"))?
                    .id,
            )
        }
    };
    let former =
        context.raft.status().leader.context("there is no leader; check that a majority of the voters is running")?;
    let moved = context.raft.move_leader(to).await;
    let target = node.map_or("another node".into(), |node| format!("node {node}"));
    match moved {
        Ok(leader) => Ok(LeaderTransfer { leader: name(leader), former: name(former) }),
        Err(MembershipError::Refused(why)) => {
            bail!(
                "{} is still the leader because {target} cannot take over: {why}; run `mesh status` to list the \
             voters",
                name(former)
            )
        }
        Err(error) => Err(error).with_context(|| {
            format!(
                "the transfer to {target} was not confirmed, and {} may still be the leader (check `mesh status`)",
                name(former)
            )
        }),
    }
}

/// Writes a snapshot to this node's disk.
pub(crate) async fn snapshot(context: &Context) -> Result<SnapshotInfo> {
    let status = context.raft.status();
    if !status.voters.contains(&context.id()) && !status.learners.contains(&context.id()) {
        bail!("node {} is a worker and stores no cluster state: run this command on a voter or standby", context.name);
    }
    Ok(SnapshotInfo { node: context.name.clone(), entry: context.raft.snapshot_now().await? })
}
