//! Replaces a damaged Raft log with an empty one, which the leader then refills.
//!
//! The node keeps its identity, its pods and its volumes. It does not vote until it has caught up: `consensus` treats
//! it like a node whose disk was rolled back.

use node_base::data_dir::{DataDir, DataDirError, LOG};
use tracing::error;

use super::{OpenError, raft_dir};

/// Where the most recent damaged log is kept for inspection.
const DAMAGED_LOG: &str = "raft.damaged";

/// Moves the log and snapshots out of the way.
pub(super) fn quarantine(data_dir: &DataDir, damage: &str) -> Result<(), OpenError> {
    let log = data_dir.path(LOG);
    let moved = data_dir.path(DAMAGED_LOG);
    error!(%damage, moved_to = %moved.display(), "the Raft log is damaged; copying it again from the other voters. Check this disk");

    raft_dir::discard(&moved)?;
    let renamed = std::fs::rename(&log, &moved).and_then(|()| std::fs::File::open(data_dir.path(""))?.sync_all());
    Ok(renamed.map_err(|source| DataDirError::Io { path: log, source })?)
}
