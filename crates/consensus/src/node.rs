//! Starts and stops one Raft node, and exposes its services and status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use net_cluster::rpc::Handlers;
use net_cluster::{Dial, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use parking_lot::Mutex;
use store::State;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{info, warn};
use validit::Validate as _;

use crate::config::{Config, ConfigError};
use crate::disk::log::LogStore;
use crate::disk::machine::{Progress, Published, StateMachine};
use crate::disk::media::Media;
use crate::disk::snapshot::Snapshots;
use crate::disk::{commit_mark, compaction};
use crate::elections;
use crate::elections::contact::LeaderContact;
use crate::elections::leadership::{self, Leadership};
use crate::elections::timers::Timers;
use crate::elections::votes::Ballots;
use crate::heartbeat::activity::RequestActivity;
use crate::heartbeat::state::HeartbeatState;
use crate::membership::removal::Removal;
use crate::membership::{self, MembershipError, Status};
use crate::network::peers::Peers;
use crate::network::sending::SnapshotTransfers;
use crate::network::stalls::{self, Stalls};
use crate::network::transfer::Transfers;
use crate::network::{rpc, service};
use crate::rollback::{DiskState, PositionTracker, reporter};
use crate::storage::read::ReadIndex;
use crate::timings::Timings;
use crate::types::TypeConfig;
use crate::wire::DurablePosition;

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// How long a leadership transfer may delay a shutdown.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Minimum interval between leadership transfers caused by a full disk, so that leadership does not circle if all disks
/// are full.
const FULL_HANDOVER_PERIOD: Duration = Duration::from_secs(30);

/// The reason why a Raft node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings contradict each other.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The log or a snapshot could not be read.
    #[error("cannot read the Raft log or snapshot: {0}")]
    Storage(std::io::Error),
    /// Data that was durable has been lost or corrupted. The other voters may still have it.
    #[error("{0}")]
    Damaged(String),
    /// openraft rejected the stored state.
    #[error("the Raft log and snapshot are inconsistent: {0}")]
    Inconsistent(String),
}

impl From<std::io::Error> for StartError {
    fn from(error: std::io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<wal::OpenError>()) {
            Some(wal::OpenError::Damaged(damage)) => Self::Damaged(damage.to_string()),
            _ => Self::Storage(error),
        }
    }
}

/// Raft has permanently stopped on this node because of a violated invariant or a disk failure. The process should
/// exit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Raft stopped on this node: {0}")]
pub struct FatalError(pub String);

impl FatalError {
    fn caused_by(cause: impl std::fmt::Display) -> Self {
        Self(cause.to_string())
    }
}

/// One Raft node, which implements [`store::Storage`].
pub struct Node {
    pub(crate) inner: Arc<Inner>,
    pub(crate) snapshots: Snapshots,
    timings: Timings,
    tasks: Mutex<JoinSet<()>>,
    is_shutting_down: AtomicBool,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.inner.id).finish_non_exhaustive()
    }
}

/// State shared by a node's tasks and services.
pub(crate) struct Inner {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) published: Arc<Published>,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) removal: watch::Sender<Removal>,
    pub(crate) contact: Arc<LeaderContact>,
    pub(crate) heartbeats: Arc<HeartbeatState>,
    pub(crate) timers: Arc<Timers>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) ballots: Arc<Ballots>,
    pub(crate) started: Instant,
    pub(crate) activity: RequestActivity,
    pub(crate) reads: ReadIndex,
    pub(crate) sending: SnapshotTransfers,
    pub(crate) stalls: Stalls,
    pub(crate) in_flight: Semaphore,
    /// Notified when a proposal is rejected because this node's disk is full.
    pub(crate) refused_full: Notify,
    pub(crate) positions: Arc<PositionTracker>,
    /// Held during a voter change.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Whether disk calls block.
    pub(crate) blocks: bool,
}

impl Node {
    /// Starts from the disk's contents. With an empty disk, the node waits for [`Node::initialize`] or for a leader to
    /// contact it.
    ///
    /// # Errors
    /// Returns a [`StartError`], which is not retryable.
    pub fn start(
        id: NodeId,
        config: Config,
        media: Media,
        dial: Arc<dyn Dial>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, so that openraft is compiled in this crate (ADR 112).
        Box::pin(async move {
            let node = Self::open(id, config, media, dial).await?;
            node.tasks.lock().spawn(node.run_compaction());
            Ok(node)
        })
    }

    /// Like [`Node::start`], for a caller that supervises [`Node::run_compaction`] itself.
    ///
    /// # Errors
    /// Returns a [`StartError`], which is not retryable.
    pub fn start_without_compaction(
        id: NodeId,
        config: Config,
        media: Media,
        dial: Arc<dyn Dial>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::open(id, config, media, dial))
    }

    /// Takes snapshots and purges the log. It may be restarted, but only one may run at a time.
    ///
    /// [`Node::shutdown`] does not end the future, and the log stays open until it is dropped.
    pub fn run_compaction(&self) -> BoxFuture<'static, ()> {
        Box::pin(compaction::run(self.inner.clone(), self.inner.log.clone(), self.snapshots.clone()))
    }

    async fn open(id: NodeId, config: Config, media: Media, dial: Arc<dyn Dial>) -> Result<Self, StartError> {
        let timings = Timings::default();
        let timers = Arc::new(Timers::new(&config));
        let (log, snapshots) = media.open(&config, &timings, &timers)?;

        // Record the position before openraft starts. Entries that it accepts afterwards would hide a rollback.
        let disk_position = reporter::position_on_disk(&log, &snapshots).await?;
        let positions = Arc::new(PositionTracker::new(media.position_store.clone()));
        let startup_position = positions.record_startup(disk_position);

        let raft_config = Arc::new(config.raft()?);
        let published = Arc::new(Published::new(&State::default()));
        let machine = StateMachine::new(published.clone(), snapshots.clone(), timings.apply.clone());
        let peers = Peers::new(dial);
        let Peers { dial, sending, heartbeats, transfers, ballots } = peers.clone();
        let raft = Raft::new(id, raft_config, peers, log.clone(), machine).await.map_err(|fatal| {
            if snapshots.is_damaged() {
                StartError::Damaged(fatal.to_string())
            } else {
                StartError::Inconsistent(fatal.to_string())
            }
        })?;

        // openraft renews the stored vote as it starts. That is no contact with a leader, so it must precede `started`.
        raft.with_raft_state(|_| ()).await.map_err(|fatal| StartError::Inconsistent(fatal.to_string()))?;

        let inner = Arc::new(Inner {
            id,
            raft,
            log,
            dial,
            published,
            leadership: watch::Sender::default(),
            removal: watch::Sender::default(),
            contact: Arc::new(LeaderContact::new()),
            heartbeats,
            timers,
            transfers,
            ballots,
            started: Instant::now(),
            activity: RequestActivity::default(),
            reads: ReadIndex::default(),
            sending,
            stalls: Stalls::default(),
            in_flight: Semaphore::new(config.proposals_in_flight),
            refused_full: Notify::new(),
            positions,
            changing: Default::default(),
            blocks: media.blocks(),
            config,
        });

        // A new disk cannot have lost anything. For an existing disk, the witnesses are read from its log, which takes
        // a moment.
        if disk_position == DurablePosition::default() && reporter::witnesses(&inner).is_empty() {
            inner.set_disk_state(DiskState::Intact);
        }

        let mut tasks = JoinSet::new();
        tasks.spawn(leadership::follow(inner.clone()));
        tasks.spawn(elections::follow(inner.clone()));
        tasks.spawn(end_watches_without_leader(inner.clone()));
        tasks.spawn(hand_over_when_full(inner.clone()));
        tasks.spawn(membership::finish_changes(inner.clone()));
        tasks.spawn(reporter::run(inner.clone(), startup_position, disk_position));
        tasks.spawn(commit_mark::run(inner.clone()));
        tasks.spawn(stalls::run(inner.clone()));

        Ok(Self { inner, snapshots, timings, tasks: Mutex::new(tasks), is_shutting_down: AtomicBool::new(false) })
    }

    /// Returns the disk and state machine latency histograms.
    pub fn timings(&self) -> &Timings {
        &self.timings
    }

    /// See [`wal::Log::sync_step`].
    pub fn sync_step(&self) -> Option<u64> {
        self.inner.log.sync_step()
    }

    /// Returns the size of the stored objects and the storage quota, in bytes.
    pub fn usage(&self) -> (u64, u64) {
        (self.inner.published.view().bytes(), self.inner.config.state_limit_bytes)
    }

    /// Returns this node's ID.
    pub fn id(&self) -> NodeId {
        self.inner.id
    }

    /// Serves other nodes' Raft calls and heartbeats, and the requests that they forward to the leader.
    pub fn register(&self, handlers: &Handlers) {
        service::register(&self.inner, &self.snapshots, handlers);
        rpc::register(&self.inner, handlers);
    }

    /// Subscribes to leadership changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.subscribe()
    }

    /// Subscribes to the position of the applied state.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.inner.published.progress.subscribe()
    }

    /// Bootstraps a Raft group with this node as its only voter.
    ///
    /// # Errors
    /// Returns [`MembershipError::Refused`] if the node already belongs to a cluster.
    pub async fn initialize(&self) -> Result<(), MembershipError> {
        self.inner.initialize().await
    }

    /// Adds a learner. Leader only, and idempotent.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn add_learner(&self, id: NodeId) -> Result<(), MembershipError> {
        self.inner.add_learner(id).await
    }

    /// Replaces the voter set in one joint-consensus step. Former voters become learners. Leader only.
    ///
    /// The new voters must already be learners or voters, and should have caught up (see [`Node::status`]).
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn change_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError> {
        self.inner.change_voters(voters).await
    }

    /// Removes a voter or learner from the group. Leader only.
    ///
    /// # Errors
    /// See [`MembershipError`]. The last voter cannot be removed.
    pub async fn remove(&self, id: NodeId) -> Result<(), MembershipError> {
        self.inner.remove(id).await
    }

    /// Transfers leadership to another voter. Leader only.
    ///
    /// # Errors
    /// Returns [`MembershipError::Unknown`] if no other node becomes the leader in time.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        self.inner.transfer_leader(to).await
    }

    /// Returns whether this node has reached a leader, or led a quorum, since it started. Until then, the leader in its
    /// status is only the one that it followed before.
    pub fn has_reached_leader(&self) -> bool {
        self.inner.contact.last(&self.inner.raft).is_some()
    }

    /// Returns this node's view of the Raft group.
    pub fn status(&self) -> Status {
        if self.inner.is_obsolete() {
            return Status::default();
        }

        // A leader whose disk hangs does not learn who has succeeded it.
        let mut status = self.inner.status();
        if self.inner.heartbeats.has_resigned(status.term) && !self.inner.has_quorum() {
            status.leader.take_if(|leader| *leader == self.id());
        }
        status
    }

    /// Checks openraft's invariants: the purged, snapshot, applied, committed, written and accepted positions are in
    /// that order. For simulations.
    ///
    /// # Errors
    /// Returns the violated invariant, or the reason why Raft has stopped.
    pub async fn check_invariants(&self) -> Result<(), FatalError> {
        let checked = self.inner.raft.with_raft_state(|state| state.validate().map_err(FatalError::caused_by));
        checked.await.map_err(FatalError::caused_by)?
    }

    /// Waits until Raft stops unexpectedly on this node.
    pub async fn broken(&self) -> FatalError {
        let running_state = || self.inner.raft.metrics().borrow_watched().running_state.clone();
        let mut metrics = self.inner.raft.data_metrics();

        loop {
            match running_state() {
                // openraft also reports a panic of the state machine as a plain stop.
                Err(Fatal::Stopped) if self.is_shutting_down.load(Ordering::SeqCst) => std::future::pending().await,
                Err(fatal) => return FatalError::caused_by(fatal),
                Ok(()) => {}
            }

            if metrics.changed().await.is_err() {
                return match running_state() {
                    Err(fatal) => FatalError::caused_by(fatal),
                    Ok(()) => FatalError("no reason was reported".into()),
                };
            }
        }
    }

    /// Transfers leadership if this node is the leader and has a successor. Writes wait for the successor in the
    /// meantime.
    pub async fn hand_over(&self) {
        if self.inner.raft.is_leader()
            && let Some(successor) = self.inner.successor()
        {
            let handed_over = self.inner.hand_over_to(successor).await;
            info!(%successor, handed_over, "leader is shutting down");
        }
    }

    /// Transfers leadership if this node has it, and stops. Entries that are not yet durable have not been
    /// acknowledged.
    pub async fn shutdown(&self) {
        // The transfer needs the tasks: one of them publishes the new leader.
        self.hand_over().await;

        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;

        // Set this first, so that `broken` does not report the stop as a failure.
        self.is_shutting_down.store(true, Ordering::SeqCst);
        if let Err(error) = self.inner.raft.shutdown().await {
            warn!(%error, "Raft did not stop cleanly");
        }
        self.inner.published.hub.disconnect_all();
    }
}

impl Inner {
    /// Transfers leadership, and returns whether that succeeded within [`HANDOVER_TIMEOUT`].
    async fn hand_over_to(&self, successor: NodeId) -> bool {
        let limit = HANDOVER_TIMEOUT + self.timers.slack();
        matches!(timeout(limit, self.transfer_leader(successor)).await, Ok(Ok(())))
    }

    /// Returns whether there has been no contact with a leader (on the leader, with a quorum) for longer than an
    /// election takes.
    pub(crate) fn is_leaderless(&self) -> bool {
        self.contact.age(&self.raft) > self.timers.leaderless_limit()
    }
}

/// A sole voter need not wait for an election timeout.
pub(crate) async fn elect_the_only_voter(inner: &Inner) {
    if inner.raft.voter_ids().eq([inner.id])
        && inner.positions.may_vote()
        && let Err(fatal) = inner.raft.trigger().elect(false).await
    {
        warn!(error = %fatal, "failed to start an immediate election");
    }
}

/// Closes the watches while there is no leader, so that their clients move to another node.
async fn end_watches_without_leader(inner: Arc<Inner>) {
    loop {
        let age = inner.contact.age(&inner.raft);
        let limit = inner.timers.watch_limit();
        if age >= limit {
            inner.published.hub.disconnect_all();
        }

        // Past the limit, new watches are rejected, so there is no need to check often.
        let wait = limit.checked_sub(age).unwrap_or(limit);
        sleep_until(Instant::now() + wait.max(inner.config.heartbeat)).await;
    }
}

/// Transfers leadership when the disk is full, because another voter may have space.
async fn hand_over_when_full(inner: Arc<Inner>) {
    loop {
        inner.refused_full.notified().await;
        if !inner.log.is_full() || !inner.raft.is_leader() {
            continue;
        }

        let Some(successor) = inner.successor() else { continue };
        let handed_over = inner.hand_over_to(successor).await;
        warn!(%successor, handed_over, "the leader's disk is full");

        sleep_until(Instant::now() + FULL_HANDOVER_PERIOD).await;
    }
}
