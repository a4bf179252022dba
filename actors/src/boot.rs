//! Starts Raft from a data directory by bootstrapping a cluster, joining one or resuming. All checks run before
//! anything is changed.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use container_runtime::ContainerRuntime;
use kubelet::pull_records::{self, PullRecords};
use membership::duplicate;
use membership_core::token::TokenRecord;
use membership_core::{Role, features};
use net_cluster::CaHash;
use net_cluster::router::{Audience, Topology};
use net_cluster::seal::SealKey;
use net_cluster::{Endpoint, EndpointConfig, Identity, PeerTable, Token};
use node_base::config::Config;
use node_base::config::join::JoinToken;
use node_base::data_dir::marker::NodeMarker;
use node_base::data_dir::state::{MachineState, StartCommand, Transition};
use node_base::data_dir::{DISK_KEY, DataDir, DataDirError, FEED, IDENTITY, Membership, former_node};
use node_base::handles::feed::Feed;
use node_base::handles::network::JoinedNetwork;
use node_base::handles::{LocalNode, NodeInfo, Store};
use pki::cluster_key;
use supervisor::{ActorSystem, Mailbox};
use tokio::net::TcpListener;
use tracing::warn;

use crate::boot::rollback::OUTDATED;
use crate::store::lifecycle::{self, Lifecycle, Open, SetRole, raft_dir};

mod bootstrap;
mod containers;
mod error;
pub mod ip_family;
mod join;
pub mod ranges;
pub mod rollback;
mod wait;

pub(crate) use containers::open as runtime;
pub use error::StartError;

/// How a node starts.
#[derive(Debug)]
pub enum StartMode {
    /// Resume as an existing member, or bootstrap a cluster on a new machine. With the setting `joinToken`, a new machine
    /// instead waits for the machines at `joinAddresses`.
    Up,
    /// Join a cluster through one of the given addresses.
    Join {
        /// Control addresses of existing members.
        addresses: Vec<SocketAddr>,
        /// The join token.
        token: Token,
        /// Take over the name of a member that no longer exists.
        replace: bool,
    },
}

impl StartMode {
    /// Decides what this mode does with a data directory. Changes nothing.
    ///
    /// # Errors
    /// Fails if the machine's state does not allow the mode, or if a member is told to join another cluster.
    pub fn plan(&self, config: &Config, data_dir: &Path) -> Result<Transition, StartError> {
        let command = match self {
            Self::Up if config.parse_join_token()?.is_some() => StartCommand::UpWithToken,
            Self::Up => StartCommand::Up,
            Self::Join { replace: false, .. } => StartCommand::Join,
            Self::Join { replace: true, .. } => StartCommand::Replace,
        };
        let transition = MachineState::read(data_dir)?.transition(command, data_dir)?;

        if let (Transition::Resume, Self::Join { token, .. }) = (transition, self)
            && let Some(membership) = DataDir::open(data_dir)?.membership()?
        {
            check_same_cluster(data_dir, &membership, token)?;
        }
        Ok(transition)
    }
}

/// How a started node became a member of its cluster.
#[derive(Debug)]
pub enum Origin {
    /// The node bootstrapped a new cluster. The token lets the next node join.
    Bootstrapped(Token),
    /// The node just joined, or created the cluster together with the other machines at `joinAddresses`.
    Joined,
    /// The node was already a member and resumed.
    Resumed,
    /// The node was told to join a cluster that it already belongs to.
    AlreadyMember,
}

/// A node whose transport and store are running, with the state that it has loaded from its disk.
pub(crate) struct Booted {
    pub(crate) node: LocalNode,
    pub(crate) store: Store,
    pub(crate) store_lifecycle: Mailbox<Lifecycle>,
    pub(crate) endpoint: Endpoint,
    pub(crate) peers: Arc<PeerTable>,
    pub(crate) feed: Option<Arc<Feed>>,
    pub(crate) cluster_key: Option<SealKey>,
    pub(crate) runtime: Option<Arc<dyn ContainerRuntime>>,
    pub(crate) pulled: Arc<PullRecords>,
}

/// The resources that a node has acquired before it is a member.
struct Resources<'a> {
    store_branch: &'a ActorSystem,
    config: Config,
    data_dir: DataDir,
    identity: Arc<Identity>,
    socket: UdpSocket,
}

/// Binds the API port.
pub(crate) fn listen(address: SocketAddr) -> Result<TcpListener, StartError> {
    pki::secure_serving::bind(address).map_err(|source| StartError::Listen { address, source })
}

/// Runs all startup steps up to and including opening the store, whose actors start in `store_branch`.
pub(crate) async fn boot(
    store_branch: &ActorSystem,
    config: Config,
    mode: StartMode,
) -> Result<(Booted, Origin), StartError> {
    // These two can fail for ordinary reasons, so they come before anything changes on disk or in the cluster.
    raft_dir::check(config.log_dir.as_deref())?;
    let socket = net_cluster::bind(config.listen, "--listen")?;

    if mode.plan(&config, &config.data_dir)? == Transition::ArchiveAndJoin {
        former_node::archive(&config.data_dir)
            .map_err(|source| DataDirError::Io { path: config.data_dir.clone(), source })?;
    }

    let data_dir = DataDir::open(&config.data_dir)?;
    let identity = Arc::new(Identity::load_or_create(&data_dir.path(IDENTITY), &mut rand::rng())?);
    let resources = Resources { store_branch, config, data_dir, identity, socket };
    let Resources { config, data_dir, identity, socket, .. } = &resources;

    let (membership, origin) = match (data_dir.membership()?, mode) {
        (None, StartMode::Up) => {
            let Some(token) = config.parse_join_token()? else { return bootstrap::bootstrap(resources, None).await };

            match wait::wait(config, data_dir, identity, socket, token).await? {
                wait::Outcome::Create(token) => return bootstrap::bootstrap(resources, Some(token)).await,
                wait::Outcome::Joined(membership) => {
                    data_dir.save_membership(&membership)?;
                    (membership, Origin::Joined)
                }
            }
        }
        (Some(saved), StartMode::Up) => (saved, Origin::Resumed),
        (None, StartMode::Join { addresses, token, replace }) => {
            data_dir.mark_joining()?;
            data_dir.begin_attempt()?;
            let membership = join::join(config, data_dir, identity, &addresses, &token, replace).await?;
            data_dir.save_membership(&membership)?;
            (membership, Origin::Joined)
        }
        (Some(saved), StartMode::Join { addresses, token, .. }) => {
            let membership = join::rejoin(config, data_dir, identity, &addresses, &token, saved).await?;
            data_dir.save_membership(&membership)?;
            (membership, Origin::AlreadyMember)
        }
    };

    let booted = resume(resources, &membership).await?;
    Ok((booted, origin))
}

fn check_same_cluster(data_dir: &Path, membership: &Membership, token: &Token) -> Result<(), StartError> {
    let saved_ca = net_cluster::key::of_certificate(&membership.authority).map(|key| CaHash::of(&key));
    if saved_ca == Some(token.ca) {
        return Ok(());
    }
    Err(StartError::OtherCluster { path: data_dir.display().to_string(), cluster: membership.cluster.clone() })
}

/// Rejects a cluster whose feature level is newer than this release supports.
fn check_feature_level(level: u32) -> Result<(), StartError> {
    let ours = features::NEWEST;
    if level > ours { Err(StartError::FeatureLevel { level, ours }) } else { Ok(()) }
}

/// Starts a node that is a member, unless its data directory is half recovered, or marked as rolled back or as a
/// duplicate.
async fn resume(resources: Resources<'_>, membership: &Membership) -> Result<Booted, StartError> {
    let Resources { config, data_dir, .. } = &resources;
    if data_dir.has_unfinished_recovery() {
        return Err(StartError::UnfinishedRecovery(config.data_dir.clone()));
    }
    if data_dir.path(OUTDATED).exists() {
        return Err(StartError::RolledBack(data_dir.path(OUTDATED)));
    }
    if let Some(rejection) = duplicate::earlier_rejection(data_dir, &membership.name)? {
        return Err(rejection.into());
    }

    if !config.name.is_empty() && config.name != membership.name {
        warn!(name = membership.name, ignored = config.name, "a member keeps the name under which it joined");
    }

    // An earlier start may have been interrupted between saving `member.json` and these two steps.
    data_dir.end_attempt()?;
    NodeMarker::write(&config.data_dir, membership);

    let cluster_key = cluster_key::load(data_dir)?;
    start_member(resources, membership, cluster_key).await
}

/// Starts the transport and opens the store.
async fn start_member(
    resources: Resources<'_>,
    membership: &Membership,
    cluster_key: Option<SealKey>,
) -> Result<Booted, StartError> {
    let Resources { store_branch, config, data_dir, identity, socket } = resources;
    let runtime = containers::open(&config)?;
    let feed = load_feed(&data_dir)?;
    let mut node = NodeInfo {
        joined_network: JoinedNetwork::load(&data_dir),
        name: membership.name.clone(),
        config,
        data_dir,
        identity,
        started_at: Instant::now(),
    };

    let peers = PeerTable::new();
    peers.replace(membership.members.clone(), &membership.removed);
    let topology = initial_topology(&node, feed.as_deref(), &peers);
    let endpoint = start_endpoint(&node, membership, peers.clone(), topology, socket).await?;

    let disk_key = disk_key(&node.data_dir)?;
    let pulled = PullRecords::open(node.config.data_dir.join(pull_records::NAME), SealKey::from_bytes(disk_key));

    let store_lifecycle = lifecycle::start(store_branch, &node, endpoint.clone());
    let has_other_voter = membership.members.iter().any(|member| member.id != node.id() && member.role == Role::Voter);
    let store = store_lifecycle.request(Open { disk_key, has_other_voter }).await??;

    // The log of a node that was removed from the Raft group still says that it votes. Correct that before anything
    // reads the store.
    if let Some(feed) = &feed {
        store_lifecycle.request(SetRole::of(feed, node.id())).await?;
    }

    // Grace periods count from here, because replaying a long log could use them up.
    node.started_at = Instant::now();

    Ok(Booted {
        node: Arc::new(node),
        store,
        store_lifecycle,
        endpoint,
        peers,
        feed,
        cluster_key,
        runtime,
        pulled: Arc::new(pulled),
    })
}

fn load_feed(data_dir: &DataDir) -> Result<Option<Arc<Feed>>, StartError> {
    let Some(bytes) = data_dir.read(FEED)? else { return Ok(None) };
    // The feed is fetched again soon, so a corrupted file is treated as missing.
    let Ok(feed) = serde_json::from_slice::<Feed>(&bytes) else { return Ok(None) };

    check_feature_level(feed.feature_level)?;
    Ok(Some(Arc::new(feed)))
}

fn initial_topology(node: &NodeInfo, feed: Option<&Feed>, peers: &PeerTable) -> Topology {
    match feed {
        Some(feed) => node.joined_network.control(feed, node.id(), &node.config.relay),
        None if node.joined_network.barriers.is_empty() => Topology::default(),
        None => node.joined_network.topology(&peers.load(), &node.config.relay),
    }
}

/// Starts the control endpoint, unless another machine already runs with this node's identity.
async fn start_endpoint(
    node: &NodeInfo,
    membership: &Membership,
    peers: Arc<PeerTable>,
    topology: Topology,
    socket: UdpSocket,
) -> Result<Endpoint, StartError> {
    let settings = EndpointConfig {
        identity: node.identity.clone(),
        certificate: membership.certificate.clone(),
        authority: membership.authority.clone(),
        peers,
    };
    let endpoint = in_transport_runtime(&node.config, || Endpoint::start(settings, socket))?;

    // This precedes the topology and Raft, which both make the node contact other members. The disk key is created
    // afterwards, so a node without one has only just become a member.
    if node.data_dir.path(DISK_KEY).exists()
        && let Some(other_machine) =
            duplicate::find_at_start(&endpoint, node.config.listen, membership, &topology).await
    {
        return Err(duplicate::reject(&node.data_dir, &node.name, &other_machine).into());
    }

    if let Some(JoinToken::Bootstrap(token)) = node.config.parse_join_token()? {
        endpoint.set_bootstrap_token(token);
    }

    endpoint.router().set_topology(topology);
    if node.config.relay.enabled {
        endpoint.router().listen(Audience::Joiners);
    }
    Ok(endpoint)
}

/// Calls `start` in the runtime that should drive the node's connections: the current one on a real node, and the
/// urgent one on a simulated node. Hundreds of those share the main runtime, where their connections would time out.
fn in_transport_runtime<T>(config: &Config, start: impl FnOnce() -> T) -> T {
    if config.machine.is_none() {
        return start();
    }

    let runtime = node_base::handles::threads::urgent();
    let _guard = runtime.enter();
    start()
}

/// Returns the key that encrypts this node's Raft log, creating it on first use.
fn disk_key(data_dir: &DataDir) -> Result<[u8; 32], StartError> {
    if let Some(key) = data_dir.key(DISK_KEY)? {
        return Ok(key);
    }

    let key = SealKey::random(&mut rand::rng()).to_bytes();
    data_dir.save_key(DISK_KEY, &key)?;
    Ok(key)
}

/// Builds the stored record of a join token.
pub fn token_record(token: &Token, now: i64, ttl_seconds: i64, once: bool) -> TokenRecord {
    TokenRecord {
        id: token.id.to_string(),
        secret_hash: token.secret.hash(token.id).to_string(),
        created: now,
        expires: now.saturating_add(ttl_seconds),
        once,
        worker: false,
        used_by: None,
    }
}
