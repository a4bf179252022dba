//! The state that a running node sends over the admin socket for `mesh check`.

use admin_protocol::ping::PingResult;
use admin_protocol::status::Status;
use health_types::problem::Problem;
use health_types::verdict::Verdict;
use serde::{Deserialize, Serialize};

use super::exposure::PublicAddress;
use super::firewall::Firewall;
use admin_protocol::status::ApiProbes;

/// One node's state and its view of the other members.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Diagnostics {
    /// The node's status.
    pub status: Status,
    /// The duration of a linearizable read in milliseconds, or the error. `None` on a non-voter.
    pub quorum_read: Option<Result<u64, String>>,
    /// Reads through the members' API addresses; absent if the node runs an older release.
    #[serde(default)]
    pub api: Option<ApiProbes>,
    /// `None` if the cluster has no stable address, or if the node cannot test it.
    #[serde(default)]
    pub api_address: Option<StableAddress>,
    /// The ping results of the other members.
    pub peers: Vec<PingResult>,
    /// Each certificate's name and expiry time, in Unix seconds.
    pub certificates: Vec<(String, i64)>,
    /// The node's current time, in Unix seconds.
    pub now: i64,
    /// The duration of a cluster DNS query in microseconds, or the error. `None` if the node runs no pods.
    pub dns: Option<Result<u64, String>>,
    /// containerd's name and version, or the error. `None` if the node runs no pods.
    pub containerd: Option<Result<String, String>>,
    /// The duration of each 4 KiB write and sync in microseconds, or the error.
    pub syncs: Result<Vec<u64>, String>,
    /// The size of the stored objects and its limit, in bytes. Older releases do not report it.
    #[serde(default)]
    pub stored: Option<(u64, u64)>,
    /// The host firewall, if one is active.
    #[serde(default)]
    pub firewall: Option<Firewall>,
    /// What the cluster serves on each public address.
    #[serde(default)]
    pub exposure: Vec<PublicAddress>,
    /// The machine's disk, memory and file usage.
    pub machine: Machine,
    /// The result of the latest consistency check, if one has run.
    #[serde(default)]
    pub audit: Option<ConsistencyCheck>,
    /// The cluster's problems; absent if the node runs an older release.
    #[serde(default)]
    pub problems: Option<Vec<Problem>>,
    /// The workloads that are down or degraded. The command requests them separately.
    #[serde(skip)]
    pub applications: Vec<Verdict>,
}

/// The result of comparing the voters' state hashes.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConsistencyCheck {
    /// The revision that was compared.
    pub revision: u64,
    /// How many voters have the same state.
    pub same: usize,
    /// The names of the voters whose state differs.
    pub others: Vec<String>,
}

/// The API's stable address as one node sees it.
#[derive(Debug, Serialize, Deserialize)]
pub struct StableAddress {
    /// The configured host and port.
    pub address: String,
    /// Whether it works.
    pub state: AddressState,
}

/// Whether the stable address works.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AddressState {
    /// The API responds there.
    Responding,
    /// The load balancer has not accepted it.
    Unassigned,
    /// It is in none of the nodes' subnets.
    OutsideSubnets,
    /// The probe failed with this error.
    Failing(String),
}

/// Resource usage of the machine and of this process. A value that cannot be read is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Machine {
    /// Available bytes on the data directory's file system.
    pub disk_free: u64,
    /// Total bytes of that file system.
    pub disk_total: u64,
    /// Available memory in bytes (`MemAvailable`).
    pub memory_free: u64,
    /// Total memory in bytes.
    pub memory_total: u64,
    /// This process's resident memory in bytes.
    pub held: u64,
    /// The number of files that this process has open.
    pub files: u64,
    /// This process's limit on open files.
    pub files_limit: u64,
}
