//! Replaces a damaged Raft log with an empty one, which the leader then refills.
//!
//! The node keeps its identity, its pods and its volumes. It does not vote until it has caught up: `consensus` treats
//! it like a node whose disk was rolled back.

use membership::Role;
use net_cluster::NodeId;
use tracing::error;

use super::{StartError, raft_dir};
use crate::data_dir::{DataDir, DataDirError, LOG, Membership};

/// Where the most recent damaged log is kept for inspection.
const DAMAGED_LOG: &str = "raft.damaged";

/// Moves the log and snapshots out of the way, if another voter can replace them.
pub(super) fn quarantine(data_dir: &DataDir, known: &Membership, id: NodeId, damage: String) -> Result<(), StartError> {
    if !known.members.iter().any(|member| member.id != id && member.role == Role::Voter) {
        return Err(StartError::OnlyLogDamaged(damage));
    }
    let (log, moved) = (data_dir.path(LOG), data_dir.path(DAMAGED_LOG));
    error!(%damage, moved_to = %moved.display(), "the Raft log is damaged; copying it again from the other voters. Check this disk");
    raft_dir::discard(&moved)?;
    let renamed = std::fs::rename(&log, &moved).and_then(|()| std::fs::File::open(data_dir.path(""))?.sync_all());
    Ok(renamed.map_err(|source| DataDirError::Io { path: log, source })?)
}
