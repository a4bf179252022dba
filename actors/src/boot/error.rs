//! Startup errors, worded for the operator.

use std::net::SocketAddr;
use std::path::PathBuf;

use membership::duplicate::DuplicateError;
use node_base::config::ConfigError;
use node_base::config::member::NameError;
use node_base::data_dir::DataDirError;
use node_base::data_dir::state::{MachineState, WrongState};
use node_base::secrets::SecretsError;

use crate::store::lifecycle::OpenError;
use crate::store::lifecycle::raft_dir::RaftDirError;

/// The reason why a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The pod or Service ranges do not suit this machine.
    #[error(transparent)]
    Ranges(#[from] super::ranges::RangesError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The Raft log could not be placed in the configured directory.
    #[error(transparent)]
    RaftDir(#[from] RaftDirError),
    /// The node's identity cannot be used.
    #[error(transparent)]
    Identity(#[from] net_cluster::IdentityError),
    /// Another machine runs with this node's identity.
    #[error(transparent)]
    Duplicate(#[from] DuplicateError),
    /// The hostname is not a valid node name.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The data directory belongs to another cluster.
    #[error(
        "{path} holds a node of cluster {cluster}, but the token is for another cluster; leave the current \
         cluster with `mesh leave`, or choose another directory with --data-dir. If this node is its only member, \
         `mesh uninstall` deletes that cluster"
    )]
    OtherCluster {
        /// The data directory.
        path: String,
        /// The cluster it belongs to.
        cluster: String,
    },
    /// The machine's state does not allow the command.
    #[error(transparent)]
    State(#[from] WrongState),
    /// Nothing responded at the addresses to join through.
    #[error("{0}. Use the address that `mesh token create` prints, whose port (7443 by default) is not the API's")]
    Unreachable(net_cluster::JoinError),
    /// The cluster kept telling the node to try again later.
    #[error("the cluster is busy or has no quorum; check `mesh status` on a member, and run the same command again")]
    ClusterBusy,
    /// The cluster admitted an interrupted join, and has removed that node since.
    #[error("the node of an earlier, unfinished join was removed from the cluster; run the same command again")]
    RemovedWhileJoining,
    /// The disk was rolled back to before the other members joined.
    #[error(
        "this data directory was rolled back to a state from before other members joined, and they continued \
         without it: delete its member.json and run `mesh join --replace`, which keeps the volumes. If it was \
         not rolled back, delete {}", .0.display()
    )]
    RolledBack(PathBuf),
    /// `mesh recover` has replaced only some of the node's files.
    #[error("the recovery of {0} was interrupted: run `mesh recover` again")]
    UnfinishedRecovery(PathBuf),
    /// This release is too old for the cluster.
    #[error(
        "the cluster is at feature level {level} and this release supports up to {ours}: install the release \
         that the other members run"
    )]
    FeatureLevel {
        /// The cluster's feature level.
        level: u32,
        /// The highest level that this binary supports.
        ours: u32,
    },
    /// The control port could not be bound.
    #[error(transparent)]
    Bind(#[from] net_cluster::BindError),
    /// The API port could not be bound.
    #[error("cannot listen on {address} ({source}); {}choose another address with --api-listen", listen_hint(.source))]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The control endpoint failed to start.
    #[error(transparent)]
    Endpoint(#[from] net_cluster::EndpointError),
    /// Joining the cluster failed.
    #[error(transparent)]
    Join(#[from] net_cluster::JoinError),
    /// The cluster's secrets could not be created or read.
    #[error(transparent)]
    Secrets(#[from] SecretsError),
    /// A certificate could not be issued.
    #[error(transparent)]
    Certificate(#[from] net_cluster::ca::CaError),
    /// The store could not be opened.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The store's actor panicked.
    #[error(transparent)]
    StoreActor(#[from] supervisor::MailboxError),
    /// The new cluster's initial state was not committed.
    #[error("failed to create the new cluster: {0}")]
    Bootstrap(supervisor::Error),
    /// The container runtime could not be opened, usually for lack of privileges.
    #[error("this node cannot run pods ({0}); start it as root, or with --no-pods to serve the API only")]
    Runtime(String),
    /// containerd is unreachable.
    #[error(
        "cannot reach containerd at {}: {why}; start it, specify its socket with --containerd-socket, or \
         start this node with --no-pods to serve the API only", socket.display()
    )]
    Containerd {
        /// Path of the containerd socket.
        socket: PathBuf,
        /// The connection error.
        why: String,
    },
}

impl StartError {
    /// Returns whether every further start fails in the same way until an operator acts.
    pub fn is_permanent(&self) -> bool {
        match self {
            // The real data directory may yet be mounted.
            Self::State(error) => !matches!(error.state, MachineState::DataMissing(_) | MachineState::Foreign(_)),
            Self::Duplicate(_) | Self::RolledBack(_) | Self::UnfinishedRecovery(_) => true,
            _ => false,
        }
    }
}

fn listen_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => "is another mesh running? ",
        std::io::ErrorKind::AddrNotAvailable => "this machine does not have that address; ",
        _ => "",
    }
}
