//! This node's identity, settings and data directory.

use std::sync::Arc;
use std::time::Instant;

use net_cluster::{Identity, NodeId};

use crate::config::Config;
use crate::data_dir::DataDir;
use crate::handles::network::JoinedNetwork;

/// The handle to this node's [`NodeInfo`].
pub type LocalNode = Arc<NodeInfo>;

/// The properties of this node that are fixed while the process runs.
pub struct NodeInfo {
    /// The node's settings.
    pub config: Config,
    /// The data directory.
    pub data_dir: DataDir,
    /// The node's ID and key.
    pub identity: Arc<Identity>,
    /// The node's name.
    pub name: String,
    /// What the node learned about NATs when it joined.
    pub joined_network: JoinedNetwork,
    /// When the node had opened its store. Grace periods count from here.
    pub started_at: Instant,
}

impl NodeInfo {
    /// Returns this node's ID.
    pub fn id(&self) -> NodeId {
        self.identity.id()
    }
}

impl std::fmt::Debug for NodeInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeInfo").field("name", &self.name).field("id", &self.id()).finish_non_exhaustive()
    }
}
