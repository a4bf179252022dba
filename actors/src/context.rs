//! What the actors of one node share. Main type: [`Context`].

pub mod counts;
pub mod events;
pub mod feed;
pub mod local;
pub mod silence;
pub(crate) mod threads;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use membership::{Role, member};
use net_cluster::seal::SealKey;
use net_cluster::{Endpoint, Identity, NodeId, PeerTable};
use routing::gateway::Judge;
use runtime::ContainerRuntime;
use store::{Command, Freshness, Guard, Op, Outcome, RequestId, Storage, View};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::counts::Counts;
use self::feed::Feed;
use self::silence::Liveness;
use crate::config::Config;
use crate::home::Home;
use imbl::OrdMap;
use kubelet_agent::pulled::Pulled;
use net_pod::dataplane::wire::ObjectRef;

/// Wishes, each with the revision at which its Secret was last written, if it is there.
pub(crate) type Wanted = BTreeMap<routing::Name, (routing::acme::Wish, Option<store::Revision>)>;

/// What this node and its pods used.
pub(crate) type Figures = Arc<parking_lot::Mutex<history::Store>>;

/// Objects for the data plane, JSON each. Two states of it are compared where they differ only.
pub type Published = OrdMap<ObjectRef, Arc<[u8]>>;

/// What the actors of one node share: the node's faces to disk, network and agreement.
pub struct Context {
    /// Settings.
    pub config: Config,
    /// The data directory.
    pub home: Home,
    /// Who this node is.
    pub identity: Arc<Identity>,
    /// This node's name.
    pub name: String,
    /// Who the members are.
    pub peers: Arc<PeerTable>,
    /// The control endpoint.
    pub endpoint: Endpoint,
    /// The agreement.
    pub raft: Arc<consensus::Node>,
    /// The key that seals the cluster's secrets; voters have it.
    pub cluster_key: watch::Sender<Option<SealKey>>,
    /// Which members are silent.
    pub liveness: Liveness,
    /// What has happened since this process started.
    pub counts: Counts,
    /// This node was asked to leave: that it is removed is no news.
    pub leaving: AtomicBool,
    /// The API server, while this node runs one.
    pub api: watch::Sender<Option<Serving>>,
    /// Members and cluster as last heard, by this node's own state or a voter's answer; kept over restarts.
    pub feed: watch::Sender<Option<Arc<Feed>>>,
    /// Which members' pods this node reaches, as its data plane sees it; those it does not know of yet are left out.
    /// `None` while no data plane tells.
    pub paths: watch::Sender<Option<BTreeMap<NodeId, bool>>>,
    /// Told whenever a data plane runs.
    pub(crate) dataplane: tokio::sync::Notify,
    /// What proxies have to know; `None` until it was read or heard.
    pub routes: watch::Sender<Option<Arc<Published>>>,
    /// What a voter makes of Gateways and their routes.
    pub judge: watch::Sender<Judge>,
    /// Certificates that are to be had from an authority, as a voter reads it.
    pub(crate) wanted: watch::Sender<Arc<Wanted>>,
    /// Who runs this node's containers; none where it runs no pods. It need not answer yet.
    pub runtime: Option<Arc<dyn ContainerRuntime>>,
    /// How this node's images came.
    pub pulled: Arc<Pulled>,
    /// What this node and its pods used; none where it runs no pods.
    pub(crate) figures: OnceLock<Figures>,
    /// Logs, commands and ports of this node's pods.
    pub streams: Arc<local::Local>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("name", &self.name).field("id", &self.id()).finish_non_exhaustive()
    }
}

/// A running API server.
#[derive(Clone, Debug)]
pub struct Serving {
    /// Takes connections.
    pub server: apiserver::ApiServer,
    stop: CancellationToken,
    attending: Arc<tokio::sync::Mutex<tokio::task::JoinSet<()>>>,
}

impl Serving {
    /// Starts what a server does beside taking connections.
    pub fn start(server: apiserver::ApiServer) -> Self {
        let stop = CancellationToken::new();
        let mut attending = tokio::task::JoinSet::new();
        let (attended, stopped) = (server.clone(), stop.clone());
        attending.spawn(async move { attended.attend(stopped).await });
        Self { server, stop, attending: Arc::new(attending.into()) }
    }

    /// Whether it takes no new connections.
    pub fn is_ending(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Takes no new request and lets those under way finish.
    pub async fn drain(&self) {
        self.stop.cancel();
        while self.attending.lock().await.join_next().await.is_some() {}
    }
}

/// A proposal that changed nothing.
#[derive(Debug, thiserror::Error)]
#[error("not written: {0:?}")]
pub struct NotWritten(store::Refusal);

impl Context {
    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.identity.id()
    }

    /// This node's applied state, however old.
    ///
    /// # Errors
    /// Where the agreement has ended.
    pub async fn view(&self) -> Result<View, supervisor::Error> {
        Ok(self.raft.read(Freshness::Any).await?)
    }

    /// What a state says of members and cluster; `None` before the cluster is founded in it.
    pub fn feed_of(&self, view: &View) -> Option<Feed> {
        let known = self.feed.borrow().clone();
        known.map_or_else(|| Feed::of(view), |known| known.then(view))
    }

    /// The members in a state, by id.
    pub(crate) fn members(&self, view: &View) -> Vec<Arc<membership::Member>> {
        self.feed_of(view).map(|feed| feed.members).unwrap_or_default()
    }

    /// How long who looks at all members rests after it has: where hundreds join at once, that takes the same share of time whatever their number.
    pub(crate) fn look_pause(&self) -> Duration {
        const PER_MEMBER: Duration = Duration::from_micros(200);
        PER_MEMBER * u32::try_from(self.peers.load().count()).unwrap_or(u32::MAX)
    }

    /// The newest state; this node's own where no quorum answers it, which answers voters only.
    ///
    /// # Errors
    /// Where the agreement has ended.
    pub async fn newest_view(&self) -> Result<View, supervisor::Error> {
        let own = self.view().await?;
        if member::member(&own, self.id()).is_none_or(|member| member.role != Role::Voter) {
            return Ok(own);
        }
        Ok(self.raft.read(Freshness::Linearizable).await.unwrap_or(own))
    }

    /// The term in which this node leads and has seen all that earlier leaders acknowledged.
    pub fn leading(&self) -> Option<u64> {
        let leadership = *self.raft.leadership().borrow();
        let leads = leadership.leader == Some(self.id()) && leadership.own_first_entry_applied;
        leads.then_some(leadership.term)
    }

    /// Proposes a transaction and waits until it is applied here.
    ///
    /// # Errors
    /// [`NotWritten`] where a guard did not hold, [`store::WriteError`] where there is no quorum.
    pub async fn write(&self, guards: Vec<Guard>, ops: Vec<Op>) -> Result<(), supervisor::Error> {
        self.propose(Command { request: request_id(), guards, ops }).await
    }

    /// As [`Context::write`], for a command made elsewhere.
    ///
    /// # Errors
    /// As [`Context::write`].
    pub async fn propose(&self, command: Command) -> Result<(), supervisor::Error> {
        match self.raft.propose(command).await? {
            Outcome::Applied { .. } => Ok(()),
            Outcome::Refused(refusal) => Err(NotWritten(refusal).into()),
        }
    }
}

/// A fresh request id.
pub fn request_id() -> RequestId {
    RequestId(rand::random())
}

/// Unix seconds, for what people and other machines compare with their clocks. Agreement never uses it.
pub fn unix_now() -> i64 {
    clock::unix_seconds()
}
