//! Why a node does not start, in words for the person who started it.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::log_place::LogPlaceError;
use crate::config::ConfigError;
use crate::home::HomeError;
use crate::pki::secrets::SecretsError;

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting cannot work.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Home(#[from] HomeError),
    /// The log is not where the settings want it.
    #[error(transparent)]
    LogPlace(#[from] LogPlaceError),
    /// The node's identity cannot be used.
    #[error(transparent)]
    Identity(#[from] net_cluster::IdentityError),
    /// The host's name is no node name.
    #[error("the host's name {0:?} cannot name a node; choose a name with --name")]
    Name(String),
    /// The data directory belongs to another cluster.
    #[error(
        "{path} holds a node of cluster {cluster}, which is not the token's; leave that cluster with `mesh leave`, or name \
         another folder with --data-dir"
    )]
    OtherCluster {
        /// The data directory.
        path: String,
        /// The cluster it belongs to.
        cluster: String,
    },
    /// `mesh restore` did not come to its end.
    #[error("{} holds the remains of an interrupted restore: run `mesh restore` again", .0.display())]
    Unfinished(PathBuf),
    /// A part of a node, without what makes it one.
    #[error(
        "{} holds {found} but no member.json, so it is not a member of a cluster. If that file was lost, put it back. \
         To rejoin a cluster and keep the volumes here, run `mesh join --replace`. To create a new cluster, choose an empty \
         directory with --data-dir", path.display()
    )]
    NoMember {
        /// The data directory.
        path: PathBuf,
        /// Something in it.
        found: String,
    },
    /// There was a node, and nothing of it is left here.
    #[error(
        "{} is empty, but it was the data directory of node {node:?} in cluster {cluster:?}: is its disk mounted? Where its data \
         is gone for good, `mesh join --replace` brings the node back into its cluster; to found a new one, delete {} and \
         start again", path.display(), note.display()
    )]
    Gone {
        /// The data directory.
        path: PathBuf,
        /// The node that ran here.
        node: String,
        /// Its cluster.
        cluster: String,
        /// Where that is remembered.
        note: PathBuf,
    },
    /// The disk is of a time before the cluster's other members.
    #[error(
        "this data directory was put back to a state from before other members joined, and they continued without it: delete \
         its member.json and run `mesh join --replace`, which keeps the volumes. If it was not put back, delete {}", .0.display()
    )]
    Outdated(PathBuf),
    /// The Raft log is damaged, and no other voter has a copy.
    #[error(
        "{0}. No other voter has a copy of the Raft log, and nothing was changed. If the cluster has a standby, run `mesh \
         recover` there. Otherwise delete member.json in the data directory and run `mesh restore` with a backup, which keeps \
         the volumes"
    )]
    OnlyLogDamaged(String),
    /// An older release than the cluster's.
    #[error(
        "the cluster is at feature level {level} and this release knows up to {ours}: install the release that the other \
         members run"
    )]
    FeatureLevel {
        /// The cluster's.
        level: u32,
        /// The newest this binary knows.
        ours: u32,
    },
    /// The control port.
    #[error(transparent)]
    Bind(#[from] net_cluster::BindError),
    /// The API port.
    #[error("cannot listen on {address} ({source}); is another mesh running? choose another with --api-listen")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// Why.
        source: std::io::Error,
    },
    /// The control endpoint.
    #[error(transparent)]
    Endpoint(#[from] net_cluster::EndpointError),
    /// The cluster did not admit it.
    #[error(transparent)]
    Join(#[from] net_cluster::JoinError),
    /// The cluster's secrets.
    #[error(transparent)]
    Secrets(#[from] SecretsError),
    /// A certificate could not be made.
    #[error(transparent)]
    Certificate(#[from] net_cluster::ca::CaError),
    /// The log or the agreement.
    #[error(transparent)]
    Agreement(#[from] consensus::StartError),
    /// The disk beneath the log.
    #[error(transparent)]
    Disk(#[from] wal::DiskError),
    /// The founding was not agreed on.
    #[error("the new cluster could not be founded: {0}")]
    Founding(supervisor::Error),
    /// What containers need is not granted.
    #[error("this node cannot run pods ({0}); start it as root, or with --no-pods to serve the API only")]
    Runtime(String),
    /// Who runs containers does not answer.
    #[error(
        "containerd does not answer at {}: {why}; start it, name its socket with --containerd-socket, or start this node with \
         --no-pods to serve the API only", socket.display()
    )]
    Containerd {
        /// Where it should.
        socket: PathBuf,
        /// What happened instead.
        why: String,
    },
    /// No membership where there must be one.
    #[error("this node is not part of a cluster")]
    Unfounded,
}
