//! The server side of `mesh leader move` and `mesh snapshot`.

use actors::MembershipError;
use actors::Node;
use admin_protocol::members::LeaderTransfer;
use admin_protocol::responses::SnapshotInfo;
use anyhow::{Context as _, Result, bail};
use membership_core::NodeId;

/// Transfers leadership to the voter with this name or ID, or to the most up-to-date voter.
pub(crate) async fn move_leader(node: &Node, member: Option<&str>) -> Result<LeaderTransfer> {
    let peers = node.members.peers.load();
    let name = |id: NodeId| peers.get(id).map_or(id.to_string(), |peer| peer.name.clone());

    let to = match member {
        None => None,
        Some(requested) => {
            let peer = peers.iter().find(|peer| peer.name == requested || peer.id.to_string() == requested);
            let missing = || format!("member {requested:?} not found: run `mesh status` to list the members");
            Some(peer.with_context(missing)?.id)
        }
    };

    let leader = node.store.raft.status().leader;
    let former = leader.context("there is no leader; check that a majority of the voters is running")?;

    let moved = node.store.raft.move_leader(to).await;
    let target = member.map_or("another node".into(), |member| format!("node {member}"));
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
pub(crate) async fn snapshot(node: &Node) -> Result<SnapshotInfo> {
    let status = node.store.raft.status();
    if !status.voters.contains(&node.local.id()) && !status.learners.contains(&node.local.id()) {
        bail!("node {} is a worker and stores no cluster state, so it has no log to compact", node.local.name);
    }

    Ok(SnapshotInfo { node: node.local.name.clone(), entry: node.store.raft.snapshot_now().await? })
}
