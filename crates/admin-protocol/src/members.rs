//! The requests and responses that drain, upgrade and remove members.

use membership_types::id::{Role, VoterPreference};
use serde::{Deserialize, Serialize};

/// The losses that a drain may cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrainOptions {
    /// Evict pods that no controller will recreate.
    pub force: bool,
    /// Evict pods with emptyDir volumes, losing their data.
    pub delete_emptydir_data: bool,
}

/// The result of one pass. Pods are named `namespace/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrainPass {
    /// Pods evicted in this pass.
    pub evicted: Vec<String>,
    /// Pods that cannot be evicted yet, with the reason.
    pub refused: Vec<(String, String)>,
    /// Pods that must go and still exist, including those in `refused`.
    pub left: Vec<String>,
    /// Pods that stay until the node is gone, with the reason.
    pub skipped: Vec<(String, String)>,
}

/// The upgrade status of one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberState {
    /// The member's name.
    pub name: String,
    /// Its IP address.
    pub address: String,
    /// Its role.
    pub role: Role,
    /// Whether it is the leader.
    #[serde(rename = "leads")]
    pub is_leader: bool,
    /// Whether it is reachable.
    #[serde(rename = "heard")]
    pub is_reachable: bool,
    /// Its Mesh release, or `None` if it has no Node object and does not report one.
    pub release: Option<String>,
    /// Whether its Node is Ready, or `None` if it has no Node object.
    pub ready: Option<bool>,
    /// Why its Node is unschedulable, or `None` if it is schedulable. A voter of release 0.4.0 does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cordon: Option<Cordon>,
    /// Whether it has, or has just had, a fault that makes its vote unreliable. A voter of release 0.4.0 does not
    /// report it.
    #[serde(default, rename = "sick", skip_serializing_if = "std::ops::Not::not")]
    pub is_sick: bool,
}

/// Who cordoned a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Cordon {
    /// `mesh upgrade --drain`, which must undo it.
    Upgrade,
    /// Anyone else.
    Other,
}

/// The member that was removed.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemovedMember {
    /// The member's name.
    pub name: String,
    /// The member's ID.
    pub id: String,
    /// What its disk still holds.
    #[serde(default)]
    pub holds: DiskContents,
}

/// The secrets that stay on a removed machine.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DiskContents {
    /// A voter has the keys and the state.
    ClusterKeys,
    /// A standby has the state.
    ClusterState,
    /// Earlier roles are not recorded.
    #[default]
    PossiblyClusterKeys,
    /// A member that may never vote has only the Secrets of its pods.
    PodSecrets,
}

impl DiskContents {
    /// Returns what a member of this kind has stored.
    pub fn of(role: Role, preference: VoterPreference) -> Self {
        match (role, preference) {
            (Role::Voter, _) => Self::ClusterKeys,
            (Role::Standby, _) => Self::ClusterState,
            (Role::Worker, VoterPreference::Barred) => Self::PodSecrets,
            (Role::Worker, _) => Self::PossiblyClusterKeys,
        }
    }
}

/// The result of a leadership transfer.
#[derive(Debug, Serialize, Deserialize)]
pub struct LeaderTransfer {
    /// The name of the current leader.
    pub leader: String,
    /// The name of the previous leader.
    pub former: String,
}
