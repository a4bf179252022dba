//! Messages on the data plane's socket, and the types in its state file. **Stable wire format**: versions are only
//! added, and tests keep a sample of each.
//!
//! A frame is one bincode-encoded enum whose variants are the versions. API objects are embedded as JSON bytes.
//!
//! A connection starts with `Hello` and `Welcome`. The client then sends either a request (`Observe` or `Stop`) or a
//! feed. A feed is `Node`, `Peers`, `Begin`, every `Object` and `Synced`, followed by updates while both processes run.
//! `Synced` deletes the objects that were not sent since `Begin`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

pub use health_types::dataplane::Status;
use ipnet::IpNet;
use membership_core::fitness::Fitness;
use net_cluster::codec::{self, Malformed};
use net_cluster::router::{Path, Topology};
use net_cluster::wire::WireRange;
use net_cluster::{KeyFingerprint, NodeId};
use serde::{Deserialize, Serialize};

use crate::overlay::{OverlayPeer, TransportMode};
use crate::pod::{Fences, References};

/// The protocol versions that this binary supports.
pub const WIRE: WireRange = WireRange { oldest: 1, newest: 1 };

/// Maximum frame size in bytes. Fits the largest API object (3 MiB) or thousands of peers.
pub const FRAME_LIMIT: usize = 8 << 20;

/// The kinds of objects that the data plane receives. Variant order is part of the wire format, so append new kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ObjectKind {
    /// `v1` Service.
    Service,
    /// `discovery.k8s.io/v1` EndpointSlice.
    EndpointSlice,
    /// The host ports of a local pod: [`crate::services::HostPorts`].
    Pod,
    /// The load balancer address pools: [`crate::services::Pools`].
    Pools,
    /// A node that must not announce load balancer addresses. Only its name is used.
    Excluded,
    /// The ingress and egress rules of a local pod: [`crate::policies::PodRules`]. Rules without a pod indicate that
    /// policies exist.
    PodRules,
    /// The policy peer sets that a pod in the cluster belongs to: [`crate::policies::Member`].
    PolicyMember,
    /// An ingress route. [`DataplaneCommand::Object`] holds a route `Source` from the `ingress-core` crate.
    Route,
    /// The `tls.crt` and `tls.key` of a Secret that a route serves.
    Certificate,
    /// A cluster-wide network policy. Nodes receive it along with routes and compile it. It is never sent to the data
    /// plane.
    ClusterPolicy,
    /// How the members are connected: [`Network`]. It is absent while it has its default value, so that releases before
    /// 0.2.0 can still read the state file.
    Network,
}

/// How the members are connected. It is encoded as JSON so that fields can be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Network {
    /// The topology of the overlay endpoints.
    pub topology: Topology,
    /// The members at other sites.
    pub remote: BTreeSet<NodeId>,
    /// Whether the cluster's pod packets are QUIC datagrams by default.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub quic_overlay: bool,
}

impl Network {
    /// Returns the mode of a node that does not choose its own.
    pub fn default_mode(&self) -> TransportMode {
        if self.quic_overlay { TransportMode::Quic } else { TransportMode::Joined }
    }
}

impl ObjectKind {
    /// The kinds that [`DataplaneCommand::Begin`] lists.
    pub const SERVED: [Self; 6] =
        [Self::Service, Self::EndpointSlice, Self::Pod, Self::Pools, Self::Excluded, Self::Network];

    /// The kinds that make up network policies.
    pub const POLICIES: [Self; 2] = [Self::PodRules, Self::PolicyMember];

    /// The kinds that configure the ingress proxy.
    pub const ROUTES: [Self; 2] = [Self::Route, Self::Certificate];
}

/// Identifies an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectRef {
    /// The object's kind.
    pub kind: ObjectKind,
    /// The namespace, or empty for cluster-scoped kinds.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

/// The data plane's configuration for its own node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataplaneNode {
    /// The node ID.
    pub id: NodeId,
    /// The name of its Node object.
    pub name: String,
    /// The failure zone, or empty if it has none.
    pub zone: String,
    /// The node's pod CIDRs, one per IP family.
    pub pod_ranges: Vec<IpNet>,
    /// The cluster's pod CIDRs.
    pub all_pod_ranges: Vec<IpNet>,
    /// The Service CIDRs.
    pub service_ranges: Vec<IpNet>,
    /// The cluster DNS addresses, which every node serves locally.
    pub dns: Vec<IpAddr>,
    /// The cluster domain.
    pub domain: String,
    /// The overlay's UDP listen address.
    pub listen: SocketAddr,
    /// The pod MTU in bytes.
    pub mtu: u16,
}

/// Another cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataplanePeer {
    /// The node ID.
    pub id: NodeId,
    /// The name of its Node object.
    pub name: String,
    /// The fingerprint of the node's key.
    pub key: KeyFingerprint,
    /// The node's overlay UDP addresses, in order of preference.
    pub addresses: Vec<SocketAddr>,
    /// The node's pod CIDRs.
    pub pod_ranges: Vec<IpNet>,
}

impl DataplanePeer {
    /// Converts to the overlay's peer type.
    pub fn overlay(&self) -> OverlayPeer {
        OverlayPeer {
            id: self.id,
            key: self.key,
            addresses: self.addresses.clone(),
            pod_ranges: self.pod_ranges.clone(),
        }
    }
}

/// A pod on this node, as its kubelet sees it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LocalPod {
    /// The pod's namespace.
    pub namespace: String,
    /// The labels, by which Services select it.
    pub labels: BTreeMap<String, String>,
    /// Its IP addresses, spelled as in its status and therefore in EndpointSlices.
    pub addresses: Vec<String>,
    /// Whether its `Ready` condition is true.
    pub is_ready: bool,
}

/// A message to the data plane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataplaneCommand {
    /// The first message on every connection.
    Hello {
        /// The sender's supported protocol versions.
        wire: WireRange,
        /// The sender's build ID. The data plane is restarted if its own differs.
        build: String,
    },
    /// The local node's configuration.
    Node(DataplaneNode),
    /// All other members.
    Peers(Vec<DataplanePeer>),
    /// Starts a full list of the objects whose kinds are in [`ObjectKind::SERVED`].
    Begin,
    /// Creates, updates or deletes an object.
    Object {
        /// The object's identity.
        object: ObjectRef,
        /// The object as JSON, or `None` if it was deleted.
        #[serde(with = "serde_bytes")]
        json: Option<Vec<u8>>,
    },
    /// Ends a full list.
    Synced,
    /// Requests one status report.
    Observe,
    /// Stops the data plane. Kernel networking state is left in place unless `remove` is set.
    Stop {
        /// Remove all networking state, because the node no longer runs pods.
        remove: bool,
    },
    /// Starts a full list of the objects of these kinds.
    BeginOf(Vec<ObjectKind>),
    /// Adds or updates some members and leaves the rest unchanged.
    SomePeers(Vec<DataplanePeer>),
    /// Requests the paths of the overlay's router.
    ObserveRoutes,
    /// Requests [`Report::Done`] once the kernel enforces the network policies, or there are none.
    AwaitPolicies,
    /// All pods of this node.
    LocalPods(BTreeSet<LocalPod>),
    /// Requests the references to addresses in these CIDRs, both in memory and in the state file.
    ListReferences(Vec<IpNet>),
    /// Replaces the overlay's fences, and requests [`Report::Done`].
    Fences(Fences),
    /// Requests the failures in real traffic.
    ObserveTraffic,
    /// Requests the status of every actor.
    ObserveActors,
    /// Requests the data plane's part of the network map.
    ObserveNetwork,
    /// The faults that the control process has found. It repeats this, to show that it does not hang.
    Fitness(Fitness),
}

/// A message from the data plane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The response to `Hello`.
    Welcome {
        /// The data plane's supported protocol versions.
        wire: WireRange,
        /// The data plane's build ID.
        build: String,
        /// The data plane's process ID.
        pid: u32,
    },
    /// Each member's reachability, omitting those whose state is unknown. Sent to the feeding process initially and on
    /// each change.
    Paths(Vec<(NodeId, bool)>),
    /// The response to [`DataplaneCommand::Observe`].
    Status(Status),
    /// The response to [`DataplaneCommand::Stop`]. The data plane is exiting.
    Stopping,
    /// Ingress ports that are unavailable, with the reason. Sent to the feeding process initially and on each change.
    Ports(Vec<(u16, String)>),
    /// The response to [`DataplaneCommand::ObserveRoutes`].
    Routes(Vec<(NodeId, Path)>),
    /// A command has taken effect.
    Done,
    /// The response to [`DataplaneCommand::ListReferences`], or `None` if the kernel or the disk may have others.
    References(Option<References>),
    /// The response to [`DataplaneCommand::ObserveTraffic`].
    Traffic(TrafficFailures),
    /// The response to [`DataplaneCommand::ObserveActors`]: a JSON array, whose entries may gain fields.
    Actors(Vec<u8>),
    /// The response to [`DataplaneCommand::ObserveNetwork`].
    Network(NetworkView),
    /// The members that are not fit, including this node. Sent to the feeding process initially and on each change.
    Fitness(BTreeMap<NodeId, Fitness>),
}

/// The data plane's part of the network map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkView {
    /// The members whose data planes do not respond.
    pub unreachable: Vec<NodeId>,
    /// The load balancer addresses that this node announces.
    pub announced: Vec<IpAddr>,
}

/// The lasting failures that the data plane's clients see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficFailures {
    /// The upstream DNS servers that give no usable response.
    pub dns_upstreams: Vec<SocketAddr>,
    /// The objects whose HTTP requests fail, as in `Ingress shop/web`.
    pub routes: Vec<String>,
}

#[derive(Serialize, Deserialize)]
enum CommandFrame {
    V1(DataplaneCommand),
}

#[derive(Serialize, Deserialize)]
enum ReportFrame {
    V1(Report),
}

impl DataplaneCommand {
    /// Encodes the command as a frame.
    pub fn encode(self) -> Vec<u8> {
        codec::encode(&CommandFrame::V1(self))
    }

    pub(super) fn decode(frame: &[u8]) -> Result<Self, Malformed> {
        let CommandFrame::V1(command) = codec::decode::<_, FRAME_LIMIT>(frame)?;
        Ok(command)
    }
}

impl Report {
    /// Encodes the report as a frame.
    pub fn encode(self) -> Vec<u8> {
        codec::encode(&ReportFrame::V1(self))
    }

    pub(super) fn decode(frame: &[u8]) -> Result<Self, Malformed> {
        let ReportFrame::V1(report) = codec::decode::<_, FRAME_LIMIT>(frame)?;
        Ok(report)
    }
}

#[cfg(test)]
mod tests;
