//! The responses that `mesh status` prints.

use std::net::SocketAddr;

use container_types::HostReport;
use health_types::actor::Observation;
use health_types::routes::RouteProblems;
use membership_types::id::{NodeId, Role};
use membership_types::reachability::Reachability;
use serde::{Deserialize, Serialize};

use crate::ping::PathSummary;
use crate::volumes::Summary;

/// The status of one node and its view of the cluster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// This node's name.
    pub name: String,
    /// This node's ID.
    pub id: NodeId,
    /// Why the node is not ready, or `None` if it is.
    pub why_not_ready: Option<String>,
    /// The cluster ID.
    pub cluster: String,
    /// The cluster's name. Workers and older releases do not report it.
    #[serde(default)]
    pub cluster_name: Option<String>,
    /// The leader's name.
    pub leader: Option<String>,
    /// The highest Raft term seen.
    pub term: u64,
    /// The active feature level. Older releases do not report it.
    #[serde(default)]
    pub feature_level: Option<u32>,
    /// The feature level that the cluster has once every member runs this node's release, unless a new feature is used.
    #[serde(default)]
    pub newest_feature_level: Option<u32>,
    /// The index of the last log entry applied on this node.
    pub applied: u64,
    /// All members.
    pub members: Vec<MemberStatus>,
    /// The status of this node's data plane, or `None` if the node runs no pods.
    #[serde(default)]
    pub dataplane: Option<DataplaneStatus>,
    /// Whether the pods of a running member are unreachable from this node.
    #[serde(default)]
    pub has_dead_path: bool,
    /// The error from contacting containerd. `None` if it responds or the node runs no pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub containerd_down: Option<String>,
    /// Why this node's Node object is not Ready. `None` if it is, or if the node runs no pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_not_ready: Option<String>,
    /// The latest result of the host checks. `None` before the first, or if the node runs no pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostReport>,
    /// The state of local volumes and scheduled backups. Only voters know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<Summary>,
    /// The Ingresses, Gateways and routes that do not work. Only voters know them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routes: Option<RouteProblems>,
    /// The state of this node's actors. Only printed in JSON output.
    pub actors: Vec<api_json::Value>,
}

/// The status of one member.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// The member's name.
    pub name: String,
    /// The member's ID.
    pub id: NodeId,
    /// Voter, standby or worker.
    pub role: Role,
    /// Whether the member is reachable, according to the failure detector.
    #[serde(rename = "heard")]
    pub reachable: bool,
    /// Whether the member will be removed as soon as the voter set can change.
    #[serde(default)]
    pub leaving: bool,
    /// Replication lag in log entries. Only the leader knows it.
    pub lag: Option<u64>,
    /// The member's control endpoints.
    pub addresses: Vec<SocketAddr>,
    /// The member's pod CIDRs.
    pub pod_ranges: Vec<String>,
    /// The member's site. Empty if the node runs an older release.
    #[serde(default)]
    pub site: String,
    /// Whether and where other members can dial the member.
    #[serde(default)]
    pub reachability: Reachability,
    /// Whether the member relays for members that cannot be dialed.
    #[serde(default)]
    pub relay: bool,
    /// This node's control path to the member. `None` for this node, and if there is no path at the moment.
    #[serde(default)]
    pub path: Option<PathSummary>,
}

impl MemberStatus {
    /// Returns whether other members cannot dial this one.
    pub fn is_closed(&self) -> bool {
        self.reachability.barrier.is_some()
    }
}

/// The status of this node's data plane process.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DataplaneStatus {
    /// The data plane is running.
    Up(health_types::dataplane::Status),
    /// The data plane did not respond. Holds the error message.
    Down(String),
}

impl Status {
    /// Returns whether the cluster is more than one plain network, so that sites and paths are worth showing.
    pub fn spans_sites(&self) -> bool {
        self.members.iter().any(|member| member.is_closed() || member.site != self.members[0].site)
    }

    /// Returns the number of reachable members.
    pub fn reachable_count(&self) -> usize {
        self.members.iter().filter(|member| member.reachable).count()
    }
}

/// The results of one round.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ApiProbes {
    /// How many members served the read.
    pub serving: usize,
    /// How many members responded with 401, because anonymous access to `/readyz` is off. Their address and certificate
    /// are right, but the probe says nothing about their quorum.
    #[serde(default)]
    pub unauthorized: usize,
    /// The members that did not serve the read, by name.
    pub failing: Vec<ApiFailure>,
    /// How many probes did not finish before the round's deadline.
    pub unfinished: usize,
}

/// A member that does not serve the API.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ApiFailure {
    /// The member's name.
    pub name: String,
    /// The address and the error.
    pub error: String,
}

/// The actors of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ActorTree {
    /// The actors of the control process.
    pub control: Vec<Observation>,
    /// Empty if the node runs no pods, or with `dataplane_error`.
    pub dataplane: Vec<Observation>,
    /// Why the data plane's actors are missing.
    pub dataplane_error: Option<String>,
}
