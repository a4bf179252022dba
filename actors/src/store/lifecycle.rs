//! The actor that opens, repairs and closes the store, and applies this node's changes of role.
//!
//! [`consensus::Node`] is the mechanism, and it outlives restarts of this actor. A restart therefore loses no data and
//! never opens the log a second time. A fatal error inside Raft is not repaired here: the process exits (ADR 141).

mod damaged_log;
pub(crate) mod raft_dir;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use membership_core::Role;
use net_cluster::{Endpoint, NodeId};
use node_base::chaos::SlowDisk;
use node_base::config::Config;
use node_base::data_dir::{DISK_KEY_ID, DataDir, DataDirError, KeyBytes, LOG};
use node_base::handles::feed::Feed;
use node_base::handles::{NodeInfo, Store};
use store::Revision;
use supervisor::{ActorSystem, Mailbox, Respond};
use wal::{Disk, FileDisk, KeyRing};

use self::raft_dir::RaftDirError;

/// Replaying or moving a log takes as long as the disk needs, and starting over would not be faster.
const NO_DEADLINE: Duration = Duration::MAX;

/// The reason why the store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The Raft log is damaged, and no other voter has a copy.
    #[error(
        "{0}. No other voter has a copy of the Raft log, and nothing was changed. If the cluster has a standby, run `mesh \
         recover` there. Otherwise delete member.json in the data directory and run `mesh restore` with a backup, which keeps \
         the volumes"
    )]
    OnlyLogDamaged(String),
    /// A damaged log could not be moved away.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The Raft log could not be placed in the configured directory.
    #[error(transparent)]
    RaftDir(#[from] RaftDirError),
    /// The Raft log's disk failed.
    #[error(transparent)]
    Disk(#[from] wal::DiskError),
    /// Raft failed to start.
    #[error(transparent)]
    Raft(#[from] consensus::StartError),
}

/// The actor that owns the store's life cycle.
#[derive(Clone)]
pub(crate) struct Lifecycle {
    config: Config,
    data_dir: DataDir,
    endpoint: Endpoint,
    /// Set by [`Open`], and shared with every later instance of the actor.
    opened: Arc<OnceLock<Store>>,
}

/// Starts the actor. The store stays closed until it receives [`Open`].
pub(crate) fn start(branch: &ActorSystem, node: &NodeInfo, endpoint: Endpoint) -> Mailbox<Lifecycle> {
    let lifecycle =
        Lifecycle { config: node.config.clone(), data_dir: node.data_dir.clone(), endpoint, opened: Arc::default() };
    branch.responder("store", NO_DEADLINE, move || lifecycle.clone())
}

/// Takes snapshots and purges the log. Raft itself does the writing, so a restart interrupts neither.
pub(crate) async fn compact(store: Store) {
    store.raft.run_compaction().await;
}

/// Opens the store, or returns it if it is already open.
pub(crate) struct Open {
    pub(crate) disk_key: KeyBytes,
    /// A damaged log is replaced only if another voter can refill it.
    pub(crate) has_other_voter: bool,
}

impl Respond<Open> for Lifecycle {
    type Response = Result<Store, OpenError>;

    async fn respond(&mut self, request: Open) -> Self::Response {
        if let Some(store) = self.opened.get() {
            return Ok(store.clone());
        }

        let raft = match self.start_raft(request.disk_key).await {
            Err(OpenError::Raft(consensus::StartError::Damaged(damage))) => self.repair(&request, damage).await?,
            started => started?,
        };
        Ok(self.opened.get_or_init(|| Store { raft: Arc::new(raft) }).clone())
    }
}

impl Lifecycle {
    async fn start_raft(&self, disk_key: KeyBytes) -> Result<consensus::Node, OpenError> {
        let keys = KeyRing::new(DISK_KEY_ID, wal::Key::new(disk_key));
        let mut media = consensus::Media::new(self.open_disk()?, keys);
        media.position_store = Some(Arc::new(self.data_dir.clone()));

        let config = self.config.consensus.clone();
        let dial = Arc::new(self.endpoint.clone());
        Ok(consensus::Node::start_without_compaction(self.endpoint.id(), config, media, dial).await?)
    }

    fn open_disk(&self) -> Result<Arc<dyn Disk>, OpenError> {
        raft_dir::ensure(&self.data_dir, self.config.log_dir.as_deref())?;
        let disk = FileDisk::open(&self.data_dir.path(LOG))?;

        Ok(match &self.config.chaos_hooks {
            None => Arc::new(disk),
            Some(hooks) => Arc::new(SlowDisk::new(disk, hooks.clone())),
        })
    }

    /// Starts Raft with an empty log in place of a damaged one.
    async fn repair(&self, request: &Open, damage: String) -> Result<consensus::Node, OpenError> {
        if !request.has_other_voter {
            return Err(OpenError::OnlyLogDamaged(damage));
        }

        damaged_log::quarantine(&self.data_dir, &damage)?;
        self.start_raft(request.disk_key).await
    }
}

/// Tells the store whether this node belongs to the Raft group, which its own log may not show.
pub(crate) struct SetRole {
    is_in_group: bool,
    revision: Revision,
}

impl SetRole {
    /// Returns the request for the role that a feed gives to the member `id`.
    pub(crate) fn of(feed: &Feed, id: NodeId) -> Self {
        let is_in_group = feed.member(id).is_some_and(|member| member.role != Role::Worker);
        Self { is_in_group, revision: feed.revision }
    }
}

impl Respond<SetRole> for Lifecycle {
    type Response = ();

    async fn respond(&mut self, role: SetRole) {
        if let Some(store) = self.opened.get() {
            store.raft.set_in_group(role.is_in_group, role.revision);
        }
    }
}

/// Stops Raft. The store cannot be opened again.
pub(crate) struct Close;

impl Respond<Close> for Lifecycle {
    type Response = ();

    async fn respond(&mut self, _: Close) {
        if let Some(store) = self.opened.get() {
            store.raft.shutdown().await;
        }
    }
}
