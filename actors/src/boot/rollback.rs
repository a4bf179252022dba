//! Detects that this node's disk was rolled back to before the other members joined.
//!
//! Such a node believes that it is the only voter, while the cluster continues elsewhere, and it knows no member that
//! could correct it. It finds out when those members connect with certificates from the cluster's CA.

use membership_core::former;
use net_cluster::Endpoint;
use node_base::data_dir::{DataDir, DataDirError};
use node_base::handles::Store;

/// Marker file in the data directory that keeps the node from starting and leading again.
pub(crate) const OUTDATED: &str = "outdated";

/// Returns once this node is the sole voter and an unknown member has connected.
pub async fn wait_for_rollback(store: &Store, endpoint: &Endpoint) {
    let mut certified = endpoint.certified_non_members();
    loop {
        let unknown_key = *certified.borrow_and_update();
        let status = store.raft.status();

        // With other voters, the unknown member may just have been admitted by one of them.
        let is_sole_voter = status.leader == Some(store.id()) && status.voters.len() == 1;
        if is_sole_voter
            && let Some(key) = unknown_key
            && let Ok(view) = store.view().await
            && !former::knows_key(&view, key)
        {
            return;
        }

        if certified.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Prevents the node from starting again with this data directory, and returns the message for the operator.
///
/// # Errors
/// Fails if the marker cannot be written.
pub fn retire(data_dir: &DataDir) -> Result<String, DataDirError> {
    data_dir.write(OUTDATED, b"")?;
    Ok(super::StartError::RolledBack(data_dir.path(OUTDATED)).to_string())
}
