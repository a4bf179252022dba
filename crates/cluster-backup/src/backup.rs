//! Implements `mesh backup`: archives the replicated state of a running cluster at one revision.
//!
//! Only a voter can take a backup, because it contains every Secret in plain text and the cluster key, and non-voters
//! are less trusted. A backup omits what a restored cluster discards anyway: past watch events and cached request
//! results. `mesh restore` reads it back.

use std::io;

use membership_core::{Role, member};
use net_cluster::seal::SealKey;
use node_base::handles::{ClusterKey, LocalNode, Store, unix_now};
use node_base::secrets::Secrets;
use store::Snapshot;

use crate::archive;

pub use crate::archive::Header;

/// An error while taking a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The node does not hold the state or the cluster key.
    #[error("node {node} is no longer a voter: try again")]
    NotVoter {
        /// Name of this node.
        node: String,
    },
    /// The latest state could not be confirmed or read.
    #[error("cannot take a backup ({0}): run `mesh status` to check that a majority of the voters is up")]
    State(#[from] consensus::BackupSnapshotError),
    /// The cluster key was rotated, and this node does not have the new one yet.
    #[error("the cluster key was just rotated: try again in a moment")]
    KeyReplaced,
    /// The state contains no cluster record.
    #[error("this node is not part of a cluster")]
    NoCluster,
}

/// A snapshot of the cluster's state, ready to be written.
pub struct Backup {
    header: Header,
    state: Snapshot,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").field("header", &self.header).finish_non_exhaustive()
    }
}

impl Backup {
    /// Takes a snapshot that includes every write acknowledged before the call. It is cheap, because it shares memory
    /// with the live state.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn take(node: &LocalNode, store: &Store, cluster_key: &ClusterKey) -> Result<Self, BackupError> {
        // Check the role first: the leader would reject a non-voter's request anyway.
        let Some(held_key) = voter_key(store, cluster_key).await? else {
            return Err(BackupError::NotVoter { node: node.name.clone() });
        };

        let state = store.raft.backup_snapshot().await?;
        let cluster_key = Secrets::key_of(&state.view(), &held_key).ok_or(BackupError::KeyReplaced)?;
        let view = store.view().await.map_err(|_| BackupError::NoCluster)?;
        let cluster = member::cluster(&view).ok_or(BackupError::NoCluster)?;

        let header = Header {
            cluster: cluster.id,
            node: node.name.clone(),
            release: env!("CARGO_PKG_VERSION").into(),
            created: unix_now(),
            revision: state.revision().0,
            feature_level: membership_core::features::level(&view),
            cluster_key: cluster_key.to_bytes(),
        };
        Ok(Self { header, state })
    }

    /// Returns the backup's metadata.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the archive's bytes in order. Each chunk is produced lazily.
    pub fn chunks(&self) -> impl Iterator<Item = io::Result<Vec<u8>>> {
        archive::write(&self.header, self.state.chunks().map(|chunk| chunk.map_err(io::Error::other)))
    }
}

/// Returns the cluster key if this node is a voter.
async fn voter_key(store: &Store, cluster_key: &ClusterKey) -> Result<Option<SealKey>, BackupError> {
    let view = store.view().await.map_err(|_| BackupError::NoCluster)?;
    let is_voter = member::member(&view, store.id()).is_some_and(|member| member.role == Role::Voter);
    Ok(if is_voter { cluster_key.get() } else { None })
}
