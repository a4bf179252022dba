//! Verifies this node's disk with its peers at startup, then keeps reporting its log position and persisting theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use net_cluster::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, info, warn};

use super::{DiskState, save, verify, verify_lost_log};
use crate::disk::log::LogStore;
use crate::disk::snapshot::Snapshots;
use crate::network::calls;
use crate::network::peers::{self, CallError};
use crate::node::{Inner, elect_the_only_voter};
use crate::types::Membership;
use crate::wire::{DurablePosition, PositionReport};

/// Interval for reporting a changed position. Promises made within this time before a rollback point may go unnoticed.
const PERIOD: Duration = Duration::from_secs(1);

/// Periods between writes of the peers' positions. If all nodes restart at once, this much more may go unnoticed.
const PERIODS_PER_WRITE: u32 = 5;

/// How long one round waits for replies. It is short because an election waits for it when all nodes start at once. A
/// reply that takes longer counts in a later round.
const ROUND_LIMIT: Duration = Duration::from_millis(400);

/// Timeout of one call once its channel is open.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before querying unresponsive peers again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Reads the log position from disk, before the node starts.
pub(crate) async fn position_on_disk(log: &LogStore, snapshots: &Snapshots) -> io::Result<DurablePosition> {
    use openraft::RaftLogReader as _;
    use openraft::storage::RaftLogStorage as _;

    let mut log = log.clone();
    let term = log.read_vote().await?.map_or(0, |vote| vote.leader_id.term);
    let last = log.get_log_state().await?.last_log_id.map_or(0, |id| id.index);

    // The log advances to the end of a received snapshot only with its next sync, which a power cut may have prevented.
    Ok(DurablePosition { term, index: last.max(snapshots.last()) })
}

/// Runs until this node stops. `startup` is the position to verify, and `disk` is the current one.
pub(crate) async fn run(inner: Arc<Inner>, startup: DurablePosition, disk: DurablePosition) {
    let mut reporter = PositionReporter {
        inner,
        startup,
        disk,
        // Index 0 tells the peers that this node has just started; see `PositionTracker::on_report`.
        position: DurablePosition { index: 0, ..startup },
        reported_to: BTreeMap::new(),
        calls: JoinSet::new(),
        calling: BTreeMap::new(),
    };
    reporter.verify_disk().await;

    // Report no later position until it is on disk that this node may vote. Otherwise it would look rolled back at its
    // next start.
    while !reporter.write().await {
        sleep(PERIOD * PERIODS_PER_WRITE).await;
    }

    let mut rounds_as_learner = 0_u64;
    loop {
        for _ in 0..PERIODS_PER_WRITE {
            reporter.report().await;
            reporter.clear_rollback().await;
            clock::tick(PERIOD).await;
        }
        reporter.write().await;

        // Repeat a learner's report. A delayed report from while it was rolled back may have overtaken the latest one,
        // and would block its promotion until the next write. A voter in that situation is demoted, which is itself a
        // write. Such a delay becomes ever less likely, so the pauses double.
        let is_intact_learner = !reporter.is_voter() && reporter.inner.positions.may_vote();
        rounds_as_learner = if is_intact_learner { rounds_as_learner + 1 } else { 0 };
        if rounds_as_learner.is_power_of_two() {
            reporter.reported_to.clear();
        }
    }
}

struct PositionReporter {
    inner: Arc<Inner>,
    /// The position at startup, before this node could vote.
    startup: DurablePosition,
    /// The position on disk. A leader may still truncate the end of the log.
    disk: DurablePosition,
    /// The position that can never be truncated.
    position: DurablePosition,
    /// The position last reported to each peer.
    reported_to: BTreeMap<NodeId, DurablePosition>,
    /// At most one call per node.
    calls: JoinSet<(NodeId, Result<DurablePosition, CallError>)>,
    /// The report that each call in flight carries.
    calling: BTreeMap<NodeId, SentReport>,
}

struct SentReport {
    position: DurablePosition,
    /// Whether this node could vote when it sent the report.
    could_vote: bool,
}

impl PositionReporter {
    /// Returns once it is known whether this node's disk was rolled back.
    async fn verify_disk(&mut self) {
        let mut responses = BTreeMap::new();
        while self.inner.positions.disk_state() == DiskState::Unverified {
            let mut pending = witnesses(&self.inner);
            pending.retain(|id| !responses.contains_key(id));
            responses.extend(self.exchange_positions(pending).await);

            let verdict = self.verdict(&responses);
            debug!(
                here = ?self.startup, ?responses, memory = ?verdict,
                "comparing this node's log position with what its peers remember"
            );
            match verdict {
                Some(verdict) => self.apply_verdict(verdict).await,
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Returns the state of this node's disk, or `None` if too few peers have responded.
    fn verdict(&self, responses: &BTreeMap<NodeId, DurablePosition>) -> Option<DiskState> {
        let mut other_holders = self.inner.positions.holders();
        let should_hold_log = other_holders.remove(&self.inner.id);
        if should_hold_log && self.startup == DurablePosition::default() {
            return verify_lost_log(&other_holders, responses);
        }

        verify(self.inner.id, self.startup, membership(&self.inner).get_joint_config(), responses)
    }

    async fn apply_verdict(&self, verdict: DiskState) {
        if let DiskState::RolledBack(known) = verdict {
            warn!(
                here = ?self.startup, ?known,
                "this node's log was lost, or its disk was rolled back to an older state: it does not vote \
                 until the leader has brought it up to date. If no leader is elected because other voters \
                 lost data too, run `mesh recover` on the one with the newest state"
            );
        }

        self.inner.set_disk_state(verdict);
        elect_the_only_voter(&self.inner).await;
    }

    /// Reports this node's position to `peer_ids`, and returns the position that each of them knew before.
    async fn exchange_positions(&mut self, peer_ids: BTreeSet<NodeId>) -> BTreeMap<NodeId, DurablePosition> {
        self.start_calls(peer_ids);

        let mut remembered = BTreeMap::new();
        let deadline = Instant::now() + ROUND_LIMIT;
        while let Ok(Some(Ok((id, response)))) = timeout_at(deadline, self.calls.join_next()).await {
            let sent = self.calling.remove(&id);
            let Ok(position) = response else { continue };
            remembered.insert(id, position);

            // A report from a node that could not vote yet is repeated once it can.
            if let Some(sent) = sent
                && sent.could_vote
            {
                self.reported_to.insert(id, sent.position);
            }
        }
        remembered
    }

    /// Sends a report to each of these peers, unless a call to it is still in flight.
    fn start_calls(&mut self, peer_ids: BTreeSet<NodeId>) {
        let rewound = matches!(self.inner.positions.disk_state(), DiskState::RolledBack(_));
        let request = PositionReport { position: self.position, rewound };

        for id in peer_ids {
            if self.calling.contains_key(&id) {
                continue;
            }
            self.calling
                .insert(id, SentReport { position: self.position, could_vote: self.inner.positions.may_vote() });

            let inner = self.inner.clone();
            self.calls.spawn(async move { (id, call(&inner, id, &request).await) });
        }
    }

    /// Reports this node's position to the peers that do not have it yet.
    async fn report(&mut self) {
        if let Some(durable) = self.inner.raft.watch_log_progress().get() {
            self.disk.term = self.disk.term.max(durable.vote.leader_id.term);
            self.disk.index = durable.last_log_id.map_or(self.disk.index, |id| id.index);
        }

        // Report only committed entries. A leader may truncate the others, which would look like a rollback.
        let applied = self.inner.published.progress.borrow().index;
        let committed = DurablePosition { term: self.disk.term, index: self.disk.index.min(applied) };
        self.position = self.position.max(committed);

        let may_vote = self.inner.positions.may_vote();
        let mut recipients = others(&self.inner);
        if may_vote {
            recipients.retain(|id| self.reported_to.get(id) != Some(&self.position));
        }
        self.exchange_positions(recipients).await;
    }

    /// Marks a rolled-back disk as intact once it has caught up to its former position and its node is not a voter. The
    /// node is then promoted like any other.
    async fn clear_rollback(&self) {
        let DiskState::RolledBack(former_position) = self.inner.positions.disk_state() else { return };
        if self.position.is_behind(former_position) || self.is_voter() {
            return;
        }

        // Persist this before the node can be promoted.
        self.inner.positions.clear_startup();
        if self.write().await {
            info!("this node's disk is up to date again");
            self.inner.set_disk_state(DiskState::Intact);
        }
    }

    fn is_voter(&self) -> bool {
        membership(&self.inner).voter_ids().any(|id| id == self.inner.id)
    }

    /// Persists the known positions. Returns whether that succeeded.
    async fn write(&self) -> bool {
        self.inner.timers.retain(&others(&self.inner));

        let Some(store) = self.inner.positions.store.clone() else { return true };
        self.inner.positions.retain(&others(&self.inner));
        let bytes = self.inner.positions.record();

        let write = move || save(&*store, &bytes);
        let written = if self.inner.blocks {
            tokio::task::spawn_blocking(write).await.map_err(io::Error::other).flatten()
        } else {
            write()
        };
        written.inspect_err(|error| warn!(%error, "failed to save the nodes' log positions")).is_ok()
    }
}

fn membership(inner: &Inner) -> Membership {
    inner.raft.server_metrics().borrow_watched().membership_config.membership().clone()
}

/// Returns the other nodes in the Raft membership.
fn others(inner: &Inner) -> BTreeSet<NodeId> {
    membership(inner).nodes().map(|(id, ())| *id).filter(|id| *id != inner.id).collect()
}

/// Returns the nodes that may know this node's position. That includes those recorded outside the log, which may have
/// been rolled back.
pub(crate) fn witnesses(inner: &Inner) -> BTreeSet<NodeId> {
    let mut all = inner.positions.holders();
    all.remove(&inner.id);
    all.extend(others(inner));
    all
}

async fn call(inner: &Inner, to: NodeId, request: &PositionReport) -> Result<DurablePosition, CallError> {
    let channel = peers::open(&*inner.dial, to, calls::STANDING).await?;

    let sent = Instant::now();
    let reply = peers::within(RESPONSE_TIMEOUT, peers::exchange(channel, request)).await?;

    // The peer replies from memory, so this is the network's round trip, queueing included.
    inner.timers.record_round_trip(to, sent.elapsed());
    peers::unwrap_reply(reply)
}

impl Inner {
    /// Sets the state of this node's disk, which determines whether it takes part in elections.
    pub(crate) fn set_disk_state(&self, state: DiskState) {
        self.positions.set_disk_state(state);
    }
}
