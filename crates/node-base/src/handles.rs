//! The handles that actors are built from. Each is cheap to clone, and gives access to one part of the node.
//!
//! A value that changes has one owner, which holds its `watch::Sender`. Other actors get a [`Reader`].

pub mod api_address;
pub mod cluster_hosts;
pub mod counters;
pub mod events;
pub mod feed;
pub mod fitness;
pub mod liveness;
mod local_node;
pub mod local_volumes;
mod members;
mod nearest;
pub mod network;
pub mod pod_streams;
pub mod problems;
mod reader;
pub mod scheduler_metrics;
mod serving;
mod store;
pub mod threads;
pub mod timeline;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

pub use health_types::routes::{RouteProblem, RouteProblems, ServiceName};
use imbl::OrdMap;
use net_cluster::NodeId;
use net_cluster::seal::SealKey;
use net_pod::dataplane::wire::ObjectRef;

pub use self::local_node::{LocalNode, NodeInfo};
pub use self::members::Members;
pub use self::reader::Reader;
pub use self::serving::Serving;
pub use self::store::{Store, WriteRejected, request_id};

/// The common prefix of the store keys of host claims. It is not below `mesh/`, because tenants cause these records and
/// the state's size limit must count them.
pub const HOST_CLAIMS: &str = "mesh-ingress/hosts/";

/// Requested certificates by Secret, each with the Secret's last modified revision if it exists.
pub type RequestedCertificates =
    BTreeMap<ingress_core::Name, (ingress_core::acme::DesiredCertificate, Option<::store::Revision>)>;

/// The metric history of this node and its pods.
pub type MetricStore = Arc<parking_lot::Mutex<monitoring_tsdb::Store>>;

/// Objects for the data plane, each as JSON. Diffing two versions skips the structure that they share.
pub type Published = OrdMap<ObjectRef, Arc<[u8]>>;

/// The API server, while this node runs one.
pub type LocalApi = Reader<Option<Serving>>;

impl LocalApi {
    /// Returns a client of the local API server, if it is running.
    pub fn client(&self) -> Option<apiserver::Client> {
        self.borrow().as_ref().map(|serving| serving.server.client())
    }
}

/// The key that encrypts the cluster's secrets. Only voters have it.
pub type ClusterKey = Reader<Option<SealKey>>;

/// Whether the data plane reaches each member's pods. Members that it does not know yet are omitted. `None` while no
/// data plane reports.
pub type PodPaths = Reader<Option<BTreeMap<NodeId, bool>>>;

/// The routing configuration for ingress proxies, or `None` until it has been loaded or received.
pub type PublishedRoutes = Reader<Option<Arc<Published>>>;

/// The metric history of this node and its pods. Unset if it runs no pods.
pub type MetricHistory = Arc<OnceLock<MetricStore>>;

/// Returns the wall-clock time in Unix seconds. Consensus never depends on it.
pub fn unix_now() -> i64 {
    clock::unix_seconds()
}
