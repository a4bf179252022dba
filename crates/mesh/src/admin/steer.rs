//! The server side of `mesh leader move` and `mesh snapshot`.

use actors::MembershipError;
use actors::context::Context;
use anyhow::{Context as _, Result, bail};
use membership::NodeId;

use crate::command::leader::Moved;
use crate::command::snapshot::Written;

/// Transfers leadership to the voter with this name or ID, or to the most up-to-date voter.
pub(crate) async fn move_leader(context: &Context, node: Option<&str>) -> Result<Moved> {
    let peers = context.peers.load();
    let name = |id: NodeId| peers.get(id).map_or(id.to_string(), |peer| peer.name.clone());
    let to = match node {
        None => None,
        Some(asked) => {
            let found = peers.iter().find(|peer| peer.name == asked || peer.id.to_string() == asked);
            Some(found.with_context(|| format!("member {asked:?} not found: run `mesh status` to list the members"))?.id)
        }
    };
    let former = context.raft.status().leader.context("there is no leader; check that a majority of the voters is running")?;
    let moved = context.raft.move_leader(to).await;
    let whom = node.map_or("another node".into(), |node| format!("node {node}"));
    match moved {
        Ok(leader) => Ok(Moved { leader: name(leader), former: name(former) }),
        Err(MembershipError::Refused(why)) => {
            bail!("{} is still the leader because {whom} cannot take over: {why}; run `mesh status` to list the \
             voters", name(former))
        }
        Err(error) => {
            Err(error).with_context(|| format!("the transfer to {whom} was not confirmed, and {} may still be the leader (check `mesh status`)", name(former)))
        }
    }
}

/// Writes a snapshot to this node's disk.
pub(crate) async fn snapshot(context: &Context) -> Result<Written> {
    let status = context.raft.status();
    if !status.voters.contains(&context.id()) && !status.learners.contains(&context.id()) {
        bail!("node {} is a worker and stores no cluster state: run this command on a voter or standby", context.name);
    }
    Ok(Written { node: context.name.clone(), entry: context.raft.snapshot_now().await? })
}
