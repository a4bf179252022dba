//! The inputs of a verdict.

use std::collections::{BTreeMap, BTreeSet};

pub use health_types::verdict::{Cause, Layer, State, Verdict, WorkloadId};
use ingress_core::Name;

use super::sockets::ClosedPorts;

/// The facts that no API object has, or that are stale there without a quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observations {
    /// The nodes whose pods cannot be reached.
    pub lost_nodes: BTreeSet<String>,
    /// The faults of reachable nodes.
    pub host_faults: BTreeMap<String, BTreeSet<HostFault>>,
    /// The claims whose pods a node has stopped, as `NAMESPACE/NAME`, by node.
    pub fenced_claims: BTreeMap<String, BTreeSet<String>>,
    /// The target ports without a listener, by the node that reported them.
    pub closed_ports: BTreeMap<String, ClosedPorts>,
    /// The broken routes, by the Service that they lead to.
    pub route_faults: BTreeMap<Name, Vec<RouteFault>>,
}

/// A fault of a node that its pods' status does not show. The worst one sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostFault {
    /// A disk completes no writes.
    HungDisk,
    /// The host drops the packets of its pods.
    BlockedForwarding,
    /// No pod traffic passes between this node and some others.
    BrokenOverlay,
}

/// A problem of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteFault {
    /// The route, as in `Ingress shop/web`.
    pub object: String,
    /// The reason of its Event.
    pub reason: String,
    /// The cause and, after a semicolon, the suggested fix.
    pub message: String,
}

pub(super) fn pod_cause(pod: &api_views::Pod, message: String) -> Cause {
    Cause::new(Layer::Pod, "Pod", pod.metadata().namespace(), pod.metadata().name(), message)
}
