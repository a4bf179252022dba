//! The data that a node finds on its disk, and what keeps the node from leaving.

use serde::{Deserialize, Serialize};

/// A directory with volume data or backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Item {
    /// Its path, relative to the node's data directory.
    pub path: String,
    /// What it is.
    pub kind: Kind,
    /// The handle of its volume, or a repository's path below the backups directory.
    pub name: String,
    /// The claim that last used it on this node, as `NAMESPACE/NAME`.
    pub claim: Option<String>,
    /// When it was set aside, in Unix seconds.
    pub set_aside_at: Option<i64>,
    /// Whether it has no files, or for a repository, no backups.
    pub is_empty: bool,
    /// The IDs of a repository's backups.
    pub backups: Vec<String>,
    /// Whether it is a deleted volume that its node will erase. Its kind is [`Kind::SetAside`].
    #[serde(default)]
    pub is_deleted: bool,
    /// Whether it is a replica for failover. Its kind is [`Kind::Detached`].
    #[serde(default)]
    pub is_replica: bool,
    /// The generation of a [`Kind::Live`] directory, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
}

/// The kinds of [`Item`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// A directory that pods can mount.
    Live,
    /// A volume that was renamed for the last pass of a move.
    Detached,
    /// A copy that another one has replaced.
    SetAside,
    /// A restic repository.
    Repository,
}

/// What is left on a node. It is sent as JSON, which may gain fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Evacuation {
    /// The store's revision.
    pub revision: u64,
    /// A line for each volume that is still there.
    pub volumes: Vec<String>,
    /// A line for each repository or replica that is still there.
    pub backups: Vec<String>,
    /// The reasons why waiting will not help.
    pub errors: Vec<String>,
    /// The handles of the volumes whose claims are deleted, or are deleted with their pods.
    pub discarded: Vec<String>,
    /// The fingerprints of the recovery keys that the voter has just decrypted from the store.
    pub stored_keys: Vec<String>,
    /// The volumes that need a move to be started.
    #[serde(skip)]
    pub to_move: Vec<String>,
}

impl Evacuation {
    /// Returns everything that keeps the node from leaving.
    #[must_use]
    pub fn remaining(&self) -> Vec<&str> {
        self.volumes.iter().chain(&self.backups).chain(&self.errors).map(String::as_str).collect()
    }
}
