//! The state that a running node sends over the admin socket for `mesh check`.

use cli_common::admin::ping::PingResult;
use cli_common::admin::status::Status;
use diagnosis::applications::Verdict;
use node_base::handles::problems::Problem;
use serde::{Deserialize, Serialize};

use super::exposure::PublicAddress;
use super::firewall::Firewall;
use super::machine::Machine;
use crate::admin::api_probe::ApiProbes;

/// One node's state and its view of the other members.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Diagnostics {
    /// The node's status.
    pub(crate) status: Status,
    /// The duration of a linearizable read in milliseconds, or the error. `None` on a non-voter.
    pub(crate) quorum_read: Option<Result<u64, String>>,
    /// Reads through the members' API addresses; absent if the node runs an older release.
    #[serde(default)]
    pub(crate) api: Option<ApiProbes>,
    /// `None` if the cluster has no stable address, or if the node cannot test it.
    #[serde(default)]
    pub(crate) api_address: Option<StableAddress>,
    /// The ping results of the other members.
    pub(crate) peers: Vec<PingResult>,
    /// Each certificate's name and expiry time, in Unix seconds.
    pub(crate) certificates: Vec<(String, i64)>,
    /// The node's current time, in Unix seconds.
    pub(crate) now: i64,
    /// The duration of a cluster DNS query in microseconds, or the error. `None` if the node runs no pods.
    pub(crate) dns: Option<Result<u64, String>>,
    /// containerd's name and version, or the error. `None` if the node runs no pods.
    pub(crate) containerd: Option<Result<String, String>>,
    /// The duration of each 4 KiB write and sync in microseconds, or the error.
    pub(crate) syncs: Result<Vec<u64>, String>,
    /// The size of the stored objects and its limit, in bytes. Older releases do not report it.
    #[serde(default)]
    pub(crate) stored: Option<(u64, u64)>,
    /// The host firewall, if one is active.
    #[serde(default)]
    pub(crate) firewall: Option<Firewall>,
    /// What the cluster serves on each public address.
    #[serde(default)]
    pub(crate) exposure: Vec<PublicAddress>,
    /// The machine's disk, memory and file usage.
    pub(crate) machine: Machine,
    /// The result of the latest consistency check, if one has run.
    #[serde(default)]
    pub(crate) audit: Option<ConsistencyCheck>,
    /// The cluster's problems; absent if the node runs an older release.
    #[serde(default)]
    pub(crate) problems: Option<Vec<Problem>>,
    /// The workloads that are down or degraded. The command requests them separately.
    #[serde(skip)]
    pub(crate) applications: Vec<Verdict>,
}

/// The result of comparing the voters' state hashes.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ConsistencyCheck {
    /// The revision that was compared.
    pub(crate) revision: u64,
    /// How many voters have the same state.
    pub(crate) same: usize,
    /// The names of the voters whose state differs.
    pub(crate) others: Vec<String>,
}

/// The API's stable address as one node sees it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StableAddress {
    pub(crate) address: String,
    pub(crate) state: AddressState,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum AddressState {
    Responding,
    /// The load balancer has not accepted it.
    Unassigned,
    OutsideSubnets,
    /// The probe failed with this error.
    Failing(String),
}
