//! Starts Raft from a data directory by bootstrapping a cluster, joining one or resuming. All checks run before
//! anything is changed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use kubelet::pull_records::{self, PullRecords};
use membership::features;
use membership::token::TokenRecord;
use net_cluster::router::Audience;
use net_cluster::seal::SealKey;
use net_cluster::token::CaHash;
use net_cluster::{Endpoint, EndpointConfig, Identity, PeerTable, Token};
use tokio::net::TcpListener;
use tokio::sync::watch;
use wal::{Disk, FileDisk, KeyRing};

use crate::boot::chaos::SlowDisk;
use crate::boot::rollback::OUTDATED;
use crate::config::Config;
use crate::context::Context;
use crate::context::feed::Feed;
use crate::context::network::JoinedNetwork;
use crate::context::pod_streams::LocalStreams;
use crate::data_dir::marker::NodeMarker;
use crate::data_dir::{DISK_KEY, DISK_KEY_ID, DataDir, DataDirError, FEED, MEMBERSHIP, Membership, learned};
use crate::membership::duplicate;
use crate::pki::cluster_key;

mod bootstrap;
pub(crate) mod chaos;
mod containers;
mod damaged_log;
pub(crate) mod empty_dir;
mod error;
pub(crate) mod former_node;
pub mod ip_family;
mod join;
pub(crate) mod raft_dir;
pub mod ranges;
pub mod rollback;

pub(crate) use bootstrap::first_member;
pub(crate) use containers::open as runtime;
pub use error::StartError;

/// How a node starts.
#[derive(Debug)]
pub enum StartMode {
    /// Resume as an existing member, or bootstrap a cluster in an empty data directory.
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

/// How a started node became a member of its cluster.
#[derive(Debug)]
pub enum Origin {
    /// The node bootstrapped a new cluster. The token lets the next node join.
    Bootstrapped(Token),
    /// The node just joined.
    Joined,
    /// The node was already a member and resumed.
    Resumed,
    /// The node was told to join a cluster that it already belongs to.
    AlreadyMember,
}

/// A node whose Raft instance is running, before its actors start.
pub(crate) struct Booted {
    pub(crate) context: Context,
    pub(crate) origin: Origin,
}

/// Binds the API port.
pub(crate) fn listen(address: SocketAddr) -> Result<TcpListener, StartError> {
    crate::secure_serving::bind(address).map_err(|source| StartError::Listen { address, source })
}

/// Runs all startup steps up to and including starting Raft.
pub(crate) async fn boot(config: Config, mode: StartMode) -> Result<Booted, StartError> {
    raft_dir::check(config.log_dir.as_deref())?;
    let socket = net_cluster::bind(config.listen, "--listen")?;
    if matches!(mode, StartMode::Join { replace: true, .. }) {
        former_node::archive(&config.data_dir)
            .map_err(|source| DataDirError::Io { path: config.data_dir.clone(), source })?;
    }
    if !config.data_dir.join(MEMBERSHIP).exists() {
        empty_dir::check(&config.data_dir, matches!(mode, StartMode::Up))?;
    }
    let data_dir = DataDir::open(&config.data_dir)?;
    let identity = Arc::new(Identity::load_or_create(&data_dir.path("identity"), &mut rand::rng())?);
    match (data_dir.membership()?, mode) {
        (Some(known), StartMode::Up) => resume(config, data_dir, identity, socket, known, Origin::Resumed).await,
        (Some(known), StartMode::Join { addresses, token, .. }) => {
            check_same_cluster(&config, &known, &token)?;
            let known = join::rejoin(&config, &data_dir, &identity, &addresses, &token, known).await?;
            data_dir.save_membership(&known)?;
            resume(config, data_dir, identity, socket, known, Origin::AlreadyMember).await
        }
        (None, StartMode::Up) => bootstrap::bootstrap(config, data_dir, identity, socket).await,
        (None, StartMode::Join { addresses, token, replace }) => {
            empty_dir::begin(&data_dir)?;
            let known = join::join(&config, &data_dir, &identity, &addresses, &token, replace).await?;
            data_dir.save_membership(&known)?;
            resume(config, data_dir, identity, socket, known, Origin::Joined).await
        }
    }
}

fn check_same_cluster(config: &Config, known: &Membership, token: &Token) -> Result<(), StartError> {
    let ours = net_cluster::key::of_certificate(&known.authority).map(|key| CaHash::of(&key));
    if ours == Some(token.ca) {
        return Ok(());
    }
    Err(StartError::OtherCluster { path: config.data_dir.display().to_string(), cluster: known.cluster.clone() })
}

pub(crate) fn node_name(config: &Config) -> Result<String, StartError> {
    if !config.name.is_empty() {
        return Ok(config.name.clone());
    }
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().to_lowercase();
    let usable = api::names::dns1123_subdomain(&host).is_empty();
    if usable { Ok(host) } else { Err(StartError::Name(host)) }
}

/// Rejects a cluster whose feature level is newer than this release supports.
fn check_feature_level(level: u32) -> Result<(), StartError> {
    let ours = features::NEWEST;
    if level > ours { Err(StartError::FeatureLevel { level, ours }) } else { Ok(()) }
}

async fn resume(
    config: Config,
    data_dir: DataDir,
    identity: Arc<Identity>,
    socket: std::net::UdpSocket,
    known: Membership,
    origin: Origin,
) -> Result<Booted, StartError> {
    if data_dir.path(OUTDATED).exists() {
        return Err(StartError::RolledBack(data_dir.path(OUTDATED)));
    }
    if let Some(rejection) = duplicate::earlier_rejection(&data_dir, &known.name)? {
        return Err(rejection.into());
    }

    empty_dir::end(&data_dir)?;
    NodeMarker::write(&config.data_dir, &known);
    let cluster_key = cluster_key::load(&data_dir)?;
    let peers = PeerTable::new();
    peers.replace(known.members.clone(), &known.removed);
    let context = assemble(config, data_dir, identity, socket, peers, &known, cluster_key).await?;
    Ok(Booted { context, origin })
}

async fn assemble(
    config: Config,
    data_dir: DataDir,
    identity: Arc<Identity>,
    socket: std::net::UdpSocket,
    peers: Arc<PeerTable>,
    known: &Membership,
    cluster_key: Option<SealKey>,
) -> Result<Context, StartError> {
    let runtime = containers::open(&config)?;
    let logs = config.data_dir.join("logs/pods");
    // The feed is fetched again soon, so a corrupted file is treated as missing.
    let feed: Option<Arc<Feed>> =
        data_dir.read(FEED)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()).map(Arc::new);
    check_feature_level(feed.as_ref().map_or(0, |feed| feed.feature_level))?;
    let (certificate, authority) = (known.certificate.clone(), known.authority.clone());
    let endpoint = EndpointConfig { identity: identity.clone(), certificate, authority, peers: peers.clone() };
    let endpoint = in_transport_runtime(&config, || Endpoint::start(endpoint, socket))?;
    let joined_network = JoinedNetwork::load(&data_dir);
    let topology = match &feed {
        Some(feed) => joined_network.control(feed, identity.id(), &config.relay),
        None if joined_network.barriers.is_empty() => Default::default(),
        None => joined_network.topology(&peers.load(), &config.relay),
    };

    // This precedes the topology and Raft, which both make the node contact other members. The disk key is created
    // below, so a node without one has only just become a member.
    if data_dir.path(DISK_KEY).exists()
        && let Some(found) = duplicate::find_at_start(&endpoint, config.listen, known, &topology).await
    {
        return Err(duplicate::reject(&data_dir, &known.name, &found).into());
    }

    endpoint.router().set_topology(topology);
    if config.relay.enabled {
        endpoint.router().listen(Audience::Joiners);
    }
    let disk_key = disk_key(&data_dir)?;
    let pulled = PullRecords::open(config.data_dir.join(pull_records::NAME), SealKey::from_bytes(disk_key));
    let keys = KeyRing::new(DISK_KEY_ID, wal::Key::new(disk_key));
    let start = async || -> Result<consensus::Node, StartError> {
        let notes: Option<Arc<dyn consensus::PositionStore>> = Some(Arc::new(data_dir.clone()));
        let media = consensus::Media {
            position_store: notes,
            ..consensus::Media::new(disk(&config, &data_dir)?, keys.clone())
        };
        Ok(consensus::Node::start(identity.id(), config.consensus.clone(), media, Arc::new(endpoint.clone())).await?)
    };
    let raft = match start().await {
        Err(StartError::Raft(consensus::StartError::Damaged(damage))) => {
            damaged_log::quarantine(&data_dir, known, identity.id(), damage)?;
            start().await?
        }
        started => started?,
    };
    if let Some(feed) = &feed {
        crate::membership::peers::report_role(&raft, feed);
    }

    let feed = watch::Sender::new(feed);
    crate::context::cluster_hosts::exempt_from_proxy(feed.subscribe());

    let saved_records: Vec<String> = learned::load(&data_dir, learned::GOSSIP);
    let gossip = net_cluster::Gossip::new(identity.clone(), peers.clone(), &saved_records);

    Ok(Context {
        config,
        data_dir,
        identity,
        name: known.name.clone(),
        peers,
        gossip,
        endpoint,
        joined_network,
        raft: Arc::new(raft),
        cluster_key: watch::Sender::new(cluster_key),
        liveness: Default::default(),
        problems: Default::default(),
        counts: Default::default(),
        started_at: std::time::Instant::now(),
        clock_correction: Default::default(),
        leaving: AtomicBool::new(false),
        duplicate: watch::Sender::new(None),
        api: watch::Sender::new(None),
        feed,
        paths: watch::Sender::new(None),
        dataplane: Default::default(),
        routes: watch::Sender::new(None),
        route_problems: Default::default(),
        gateway_evaluator: Default::default(),
        requested_certificates: Default::default(),
        pulled: Arc::new(pulled),
        metric_history: Default::default(),
        volumes: Default::default(),
        streams: Arc::new(LocalStreams::new(runtime.clone(), logs)),
        runtime,
    })
}

/// Calls `start` in the runtime that should drive the node's connections. Hundreds of simulated nodes share the main
/// one, and behind all their work, connections would time out.
fn in_transport_runtime<T>(config: &Config, start: impl FnOnce() -> T) -> T {
    let runtime = config.machine.as_ref().map(|_| crate::context::threads::urgent());
    let _guard = runtime.as_ref().map(tokio::runtime::Handle::enter);
    start()
}

/// Opens the disk that holds this node's Raft log.
fn disk(config: &Config, data_dir: &DataDir) -> Result<Arc<dyn Disk>, StartError> {
    raft_dir::ensure(data_dir, config.log_dir.as_deref())?;
    let disk = FileDisk::open(&data_dir.path("raft"))?;
    Ok(match &config.chaos_hooks {
        None => Arc::new(disk),
        Some(hooks) => Arc::new(SlowDisk::new(disk, hooks.clone())),
    })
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
