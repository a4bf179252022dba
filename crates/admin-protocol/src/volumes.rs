//! The requests and responses of `mesh volume`.

use serde::{Deserialize, Serialize};
use volume_types::action::Acceptance;
use volume_types::record::Record;
use volume_types::survey::Item;

/// Selects volumes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Selector {
    /// All volumes, including deleted ones that have backups.
    All,
    /// The cluster's state.
    Cluster,
    /// The volumes on this node.
    Node(String),
    /// A namespace, and the name of a claim in it or of a PersistentVolume.
    Claim(String, String),
    /// PersistentVolumes by name.
    Names(Vec<String>),
}

/// The request of `mesh volume adopt`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Adoption {
    /// The node that has the data.
    pub node: String,
    /// Its path, relative to that node's data directory.
    pub path: String,
    /// The claim that gets a directory.
    pub into: Option<Selector>,
    /// Whether to replace a volume that is in working order.
    pub force: bool,
}

/// What a leaving node requests. It is sent as JSON, which may gain fields.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EvacuationRequest {
    /// If set, starts moves and handovers. A move that failed after this revision is reported instead of repeated.
    pub move_since: Option<u64>,
    /// Whether to start handovers of backups even without moves.
    pub hands_over: bool,
    /// Whether to stop pods that no controller will recreate.
    pub force: bool,
}

/// The state of a volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeStatus {
    /// The PersistentVolume's name, or `NODE:PATH` for unclaimed data.
    pub name: String,
    /// Its node, or `None` if it was deleted. It is empty if the PersistentVolume names no node.
    pub node: Option<String>,
    /// Its size in bytes.
    pub capacity: u64,
    /// What is wrong with it.
    pub problems: Vec<String>,
    /// Why Mesh could not recover it after the loss of its node.
    pub unprotected: Option<String>,
    /// Whether it would fail over if its node died now.
    pub has_failover: bool,
    /// Why a requested backup cannot run now.
    pub obstacle: Option<String>,
    /// Why a requested verification cannot run now.
    pub verify_obstacle: Option<String>,
    /// Why the action was rejected for this volume.
    pub rejection: Option<String>,
    /// The steps that `mesh volume accept` has run for this volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accepted: Vec<Acceptance>,
    /// For each of the record's targets, the repository as restic's `--repo` takes it.
    pub repositories: Vec<String>,
    /// The indexes of the targets that cannot be read now.
    pub unavailable: Vec<usize>,
    /// The indexes of the targets that belong to an earlier incarnation of the cluster.
    pub inherited: Vec<usize>,
    /// The handles of the snapshots that no VolumeSnapshotContent refers to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retained_snapshots: Vec<String>,
    /// Set if this is not a volume, but data that no record explains.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unclaimed: Option<Item>,
    /// Its record.
    #[serde(flatten)]
    pub record: Record,
}

/// The result of `mesh volume list`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    /// The local volumes, followed by the unclaimed data and the other bound volumes.
    pub volumes: Vec<VolumeStatus>,
    /// A line for each reachable node whose disk could not be checked.
    pub warnings: Vec<String>,
}

/// The part of `mesh status` about volumes and backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// When the cluster's state was last backed up, in Unix seconds.
    pub last_state_backup: Option<i64>,
    /// The number of local volumes.
    pub volumes: usize,
    /// The number of those that have a backup.
    pub volumes_with_backup: usize,
    /// The number of claims, on any kind of volume, that Mesh could not recover.
    #[serde(default)]
    pub unprotected_claims: usize,
    /// What is wrong.
    pub problems: Vec<String>,
    /// Those of the problems that are about the volumes' data, and not about their backups.
    #[serde(default)]
    pub data_problems: Vec<String>,
}
