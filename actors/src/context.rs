//! State shared by the actors of one node: the membership feed, member liveness, counters, Events, pod streams and
//! extra Tokio runtimes.

pub(crate) mod cluster_hosts;
pub mod counters;
pub mod events;
pub mod feed;
pub mod liveness;
pub(crate) mod local_volumes;
mod nearest;
pub(crate) mod network;
pub mod pod_streams;
pub mod problems;
mod route_problems;
pub(crate) mod scheduler_metrics;
pub(crate) mod threads;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use container_runtime::ContainerRuntime;
use imbl::OrdMap;
use ingress_routes::gateway::GatewayEvaluator;
use kubelet::pull_records::PullRecords;
use membership::{Role, member};
use net_cluster::seal::SealKey;
use net_cluster::{Endpoint, Identity, NodeId, PeerTable};
use net_pod::dataplane::wire::ObjectRef;
pub use route_problems::{RouteProblem, RouteProblems};
use store::{Command, Freshness, Guard, Op, Outcome, RequestId, Storage, View};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::counters::Counts;
use self::feed::Feed;
use self::liveness::Liveness;
use crate::config::Config;
use crate::data_dir::DataDir;

/// Requested certificates by Secret, each with the Secret's last modified revision if it exists.
pub(crate) type RequestedCertificates =
    BTreeMap<ingress_routes::Name, (ingress_routes::acme::DesiredCertificate, Option<store::Revision>)>;

/// The metric history of this node and its pods.
pub(crate) type MetricStore = Arc<parking_lot::Mutex<monitoring_tsdb::Store>>;

/// Objects for the data plane, each as JSON. Diffing two versions skips the structure that they share.
pub type Published = OrdMap<ObjectRef, Arc<[u8]>>;

/// State shared by the actors of one node, including its handles to disk, network and Raft.
pub struct Context {
    /// The node's settings.
    pub config: Config,
    /// The data directory.
    pub data_dir: DataDir,
    /// This node's ID and key.
    pub identity: Arc<Identity>,
    /// This node's name.
    pub name: String,
    /// The cluster's members.
    pub peers: Arc<PeerTable>,
    /// What the members have published about themselves.
    pub gossip: Arc<net_cluster::Gossip>,
    /// The control endpoint.
    pub endpoint: Endpoint,
    /// What this node learned about NATs when it joined.
    pub(crate) joined_network: network::JoinedNetwork,
    /// The Raft node.
    pub raft: Arc<consensus::Node>,
    /// The key that encrypts the cluster's secrets. Only voters have it.
    pub cluster_key: watch::Sender<Option<SealKey>>,
    /// Reachability of the other members.
    pub liveness: Liveness,
    /// The problems that this node has found.
    pub problems: problems::Problems,
    /// Counters for metrics.
    pub counts: Counts,
    /// When this node started.
    pub(crate) started_at: std::time::Instant,
    /// How far this node's clock is behind a majority of the voters. Zero unless they outvote it.
    pub(crate) clock_correction: parking_lot::Mutex<jiff::SignedDuration>,
    /// Set if this node was told to leave, so that its removal is expected.
    pub leaving: AtomicBool,
    /// Set if another machine runs with this node's identity, so that this one must stop.
    pub(crate) duplicate: watch::Sender<Option<net_cluster::duplicate::Duplicate>>,
    /// The API server, while this node runs one.
    pub api: watch::Sender<Option<Serving>>,
    /// The latest membership feed, from the local state or from a voter. Persisted across restarts.
    pub feed: watch::Sender<Option<Arc<Feed>>>,
    /// Whether the data plane reaches each member's pods. Members that it does not know yet are omitted. `None` while
    /// no data plane reports.
    pub paths: watch::Sender<Option<BTreeMap<NodeId, bool>>>,
    /// Notified whenever a data plane is running.
    pub(crate) dataplane: tokio::sync::Notify,
    /// The routing configuration for ingress proxies, or `None` until it has been loaded or received.
    pub routes: watch::Sender<Option<Arc<Published>>>,
    /// The routes that do not work. Only voters know them.
    pub route_problems: watch::Sender<RouteProblems>,
    /// A voter's evaluation of Gateways and their routes.
    pub gateway_evaluator: watch::Sender<GatewayEvaluator>,
    /// The requested ACME certificates, as computed by a voter.
    pub(crate) requested_certificates: watch::Sender<Arc<RequestedCertificates>>,
    /// The container runtime, or `None` if this node runs no pods. It may not be reachable yet.
    pub runtime: Option<Arc<dyn ContainerRuntime>>,
    /// Records of how this node's images were pulled.
    pub pulled: Arc<PullRecords>,
    /// Metric history of this node and its pods. Unset if it runs no pods.
    pub(crate) metric_history: OnceLock<MetricStore>,
    /// The state of the tasks that back up, move and restore volumes.
    pub(crate) volumes: local_volumes::LocalVolumes,
    /// Logs, exec and port forwarding for this node's pods.
    pub streams: Arc<pod_streams::LocalStreams>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("name", &self.name).field("id", &self.id()).finish_non_exhaustive()
    }
}

/// A running API server.
#[derive(Clone, Debug)]
pub struct Serving {
    /// The server that handles connections.
    pub server: apiserver::ApiServer,
    /// Cancelled once this server has created the cluster's default objects, which only the leader does.
    pub(crate) bootstrapped: CancellationToken,
    stop: CancellationToken,
    tasks: Arc<tokio::sync::Mutex<tokio::task::JoinSet<()>>>,
}

impl Serving {
    /// Starts the server's background tasks.
    pub fn start(server: apiserver::ApiServer) -> Self {
        let stop = CancellationToken::new();
        let mut tasks = tokio::task::JoinSet::new();
        let (background, stopped) = (server.clone(), stop.clone());
        tasks.spawn(async move { background.run_background(stopped).await });
        Self { server, bootstrapped: CancellationToken::new(), stop, tasks: Arc::new(tasks.into()) }
    }

    /// Returns whether the server is shutting down and accepts no new connections.
    pub fn is_draining(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Stops accepting requests and waits for those in flight.
    pub async fn drain(&self) {
        self.stop.cancel();
        while self.tasks.lock().await.join_next().await.is_some() {}
    }
}

/// A proposal that the store rejected.
#[derive(Debug, thiserror::Error)]
#[error("write rejected: {0:?}")]
pub struct WriteRejected(store::CommandRejection);

impl Context {
    /// Returns this node's ID.
    pub fn id(&self) -> NodeId {
        self.identity.id()
    }

    /// Returns this node's applied state, which may be stale.
    ///
    /// # Errors
    /// Fails if Raft has stopped.
    pub async fn view(&self) -> Result<View, supervisor::Error> {
        Ok(self.raft.read(Freshness::Any).await?)
    }

    /// Returns the membership feed of a view, or `None` if the view predates the cluster's bootstrap.
    pub fn feed_of(&self, view: &View) -> Option<Feed> {
        let known = self.feed.borrow().clone();
        known.map_or_else(|| Feed::of(view), |known| known.advance(view))
    }

    /// Returns the members in a view, sorted by ID.
    pub(crate) fn members(&self, view: &View) -> Vec<Arc<membership::Member>> {
        self.feed_of(view).map(|feed| feed.members).unwrap_or_default()
    }

    /// Returns how long to pause after scanning all members. It grows with the cluster, so scans take a constant share
    /// of time even if hundreds of nodes join at once.
    pub(crate) fn scan_pause(&self) -> Duration {
        const PER_MEMBER: Duration = Duration::from_micros(200);
        PER_MEMBER * u32::try_from(self.peers.load().count()).unwrap_or(u32::MAX)
    }

    /// Returns a linearizable view on a voter with quorum, and the local view otherwise.
    ///
    /// # Errors
    /// Fails if Raft has stopped.
    pub async fn newest_view(&self) -> Result<View, supervisor::Error> {
        let own = self.view().await?;
        if member::member(&own, self.id()).is_none_or(|member| member.role != Role::Voter) {
            return Ok(own);
        }
        Ok(self.raft.read(Freshness::Linearizable).await.unwrap_or(own))
    }

    /// Returns the current term if this node is the leader and has applied everything that earlier leaders committed.
    pub fn leading(&self) -> Option<u64> {
        let leadership = *self.raft.leadership().borrow();
        let leads = leadership.leader == Some(self.id()) && leadership.own_first_entry_applied;
        leads.then_some(leadership.term)
    }

    /// Proposes a transaction and waits until it is applied locally.
    ///
    /// # Errors
    /// Returns [`WriteRejected`] if a precondition failed, or [`store::WriteError`] if there is no quorum.
    pub async fn write(&self, guards: Vec<Guard>, ops: Vec<Op>) -> Result<(), supervisor::Error> {
        self.propose(Command { request: request_id(), guards, ops }).await
    }

    /// Like [`Context::write`], for an existing command.
    ///
    /// # Errors
    /// See [`Context::write`].
    pub async fn propose(&self, command: Command) -> Result<(), supervisor::Error> {
        match self.raft.propose(command).await? {
            Outcome::Applied { .. } => Ok(()),
            Outcome::Refused(rejection) => Err(WriteRejected(rejection).into()),
        }
    }
}

/// Returns a new random request ID.
pub fn request_id() -> RequestId {
    RequestId(rand::random())
}

/// Returns the wall-clock time in Unix seconds. Consensus never depends on it.
pub fn unix_now() -> i64 {
    clock::unix_seconds()
}
