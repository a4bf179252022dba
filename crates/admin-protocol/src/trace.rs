//! The response to [`Request::Inspect`](super::Request::Inspect).

use std::net::SocketAddr;

use health_types::verdict::Verdict;
use membership_types::id::NodeId;
use serde::{Deserialize, Serialize};

/// The result of tracing a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConnectionTrace {
    /// The source pod.
    pub from: String,
    /// The destination and protocol.
    pub to: String,
    /// Whether every path reaches its destination.
    pub reached: bool,
    /// The possible paths, one per endpoint of a Service.
    #[serde(rename = "ways")]
    pub paths: Vec<TracePath>,
    /// The workloads behind the destination that are down or degraded.
    #[serde(default)]
    pub applications: Vec<Verdict>,
}

/// One path of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TracePath {
    /// The destination after Service address translation.
    #[serde(rename = "end")]
    pub destination: String,
    /// Whether the connection reaches the destination.
    pub reached: bool,
    /// The steps on the path. The last one may drop the packet.
    pub steps: Vec<Step>,
    /// The pod at the end, if there is one.
    #[serde(skip)]
    pub endpoint: Option<PodEndpoint>,
}

/// A port of a pod, and the node that can read its sockets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodEndpoint {
    /// The pod, as `NAMESPACE/NAME`.
    pub pod: String,
    /// The pod's node.
    pub node: NodeId,
    /// The address and port at which the connection arrives.
    pub address: SocketAddr,
}

/// One step on a packet's path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Step {
    /// Name of the step.
    pub at: String,
    /// Whether the packet passes.
    pub passes: bool,
    /// The reason.
    pub why: String,
}

impl Step {
    /// Returns a step at this place, with the reason for its outcome.
    pub fn new(at: &str, passes: bool, why: impl Into<String>) -> Self {
        Self { at: at.to_owned(), passes, why: why.into() }
    }
}
