//! Verifies this node's disk with its peers at startup, then keeps reporting its log position and persisting theirs.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    io,
    sync::Arc,
    time::Duration,
};

use net_cluster::{NodeId, Protocol, calls};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::{debug, info, warn};

use super::{Memory, judge, judge_lost_log};
use crate::{
    codec,
    log::LogStore,
    node::{Inner, elect_the_only_voter},
    peers::{self, CallError},
    snapshot::Snapshots,
    types::Membership,
    wire::{Standing, StandingRequest},
};

/// Interval for reporting a changed position. Promises made within this time before a rollback point may go unnoticed.
const PERIOD: Duration = Duration::from_secs(1);

/// Periods between writes of the peers' positions. If all nodes restart at once, this much more may go unnoticed.
const PERIODS_A_NOTE: u32 = 5;

/// How long one round waits for replies. It is short because an election waits for it when all nodes start at once. A
/// reply that takes longer counts in a later round.
const ROUND_LIMIT: Duration = Duration::from_millis(400);

/// Timeout of one call once its channel is open.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Delay before querying unresponsive peers again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A peer that accepts this many calls without responding runs a release without this method.
const UNANSWERED: u32 = 3;

/// Reads the log position from disk, before the node starts.
pub(crate) async fn found(log: &LogStore, snapshots: &Snapshots) -> io::Result<Standing> {
    use openraft::{RaftLogReader as _, storage::RaftLogStorage as _};
    let mut log = log.clone();
    let term = log.read_vote().await?.map_or(0, |vote| vote.leader_id.term);
    let last = log.get_log_state().await?.last_log_id.map_or(0, |id| id.index);
    // The log advances to the end of a received snapshot only with its next sync, which a power cut may have prevented.
    Ok(Standing { term, index: last.max(snapshots.last()) })
}

/// Runs until this node stops. `found` is the position to verify, and `disk` is the current one.
pub(crate) async fn keep(inner: Arc<Inner>, found: Standing, disk: Standing) {
    let mut keeper = Keeper {
        inner,
        found,
        disk,
        standing: Standing { index: 0, ..found },
        told: BTreeMap::new(),
        unanswered: BTreeMap::new(),
        calls: JoinSet::new(),
        calling: BTreeMap::new(),
    };
    keeper.prove().await;
    // Report no later position until it is on disk that this node may vote. Otherwise it would look rolled back at its
    // next start.
    while !keeper.write().await {
        sleep(PERIOD * PERIODS_A_NOTE).await;
    }
    loop {
        for _ in 0..PERIODS_A_NOTE {
            keeper.tell().await;
            keeper.forgive().await;
            clock::tick(PERIOD).await;
        }
        keeper.write().await;
        // Repeat a learner's report. A delayed report from while it was rolled back may have overtaken the latest one,
        // and would block its promotion until the next write. A voter in that situation is demoted, which is itself a
        // write.
        if !keeper.votes() {
            keeper.told.clear();
        }
    }
}

struct Keeper {
    inner: Arc<Inner>,
    /// The position at startup, before this node could vote.
    found: Standing,
    /// The position on disk. A leader may still truncate the end of the log.
    disk: Standing,
    /// The position that can never be truncated.
    standing: Standing,
    /// The position last reported to each peer.
    told: BTreeMap<NodeId, Standing>,
    /// Consecutive calls that each peer accepted without responding.
    unanswered: BTreeMap<NodeId, u32>,
    /// At most one call per node.
    calls: JoinSet<(NodeId, Result<Standing, CallError>)>,
    /// What each call in flight reports: this node's position, and whether it may vote.
    calling: BTreeMap<NodeId, (Standing, bool)>,
}

impl Keeper {
    /// Returns once it is known whether this node's disk was rolled back.
    async fn prove(&mut self) {
        let mut answers = BTreeMap::new();
        while self.inner.standings.own() == Memory::Unproven {
            let open: Vec<NodeId> = witnesses(&self.inner).into_iter().filter(|id| !answers.contains_key(id)).collect();
            answers.extend(self.ask(&open).await);
            let mut holders = self.inner.standings.holders();
            let memory = match holders.remove(&self.inner.id) && self.found == Standing::default() {
                true => judge_lost_log(&holders, &answers),
                false => judge(self.inner.id, self.found, membership(&self.inner).get_joint_config(), &answers),
            };
            debug!(here = ?self.found, ?answers, ?memory, "comparing this node's log position with what its peers remember");
            match memory {
                Some(memory) => self.settle(memory).await,
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn settle(&self, memory: Memory) {
        if let Memory::Rewound(known) = memory {
            warn!(
                here = ?self.found, ?known,
                "this node's log was lost, or its disk was rolled back to an older state: it does not vote \
                 until the leader has brought it up to date. If no leader is elected because other voters \
                 lost data too, run `mesh recover` on the one with the newest state"
            );
        }
        self.inner.remember(memory);
        elect_the_only_voter(&self.inner).await;
    }

    /// Reports this node's position to `peer_ids`, and returns the position that each of them knew before.
    async fn ask(&mut self, whom: &[NodeId]) -> BTreeMap<NodeId, Standing> {
        let rewound = matches!(self.inner.standings.own(), Memory::Rewound(_));
        let request = codec::encode(&StandingRequest { standing: self.standing, rewound });
        for id in whom.iter().copied() {
            if let Entry::Vacant(vacant) = self.calling.entry(id) {
                vacant.insert((self.standing, self.inner.standings.may_vote()));
                let (inner, request) = (self.inner.clone(), request.clone());
                self.calls.spawn(async move { (id, call(&inner, id, &request).await) });
            }
        }
        let (mut known, deadline) = (BTreeMap::new(), Instant::now() + ROUND_LIMIT);
        while let Ok(Some(Ok((id, answer)))) = timeout_at(deadline, self.calls.join_next()).await {
            let reported = self.calling.remove(&id);
            let standing = match answer {
                Ok(standing) => {
                    self.unanswered.remove(&id);
                    standing
                }
                // A peer that accepts the call and closes it cleanly does not know the method. One that is starting or
                // stopping aborts it instead.
                Err(CallError::NoAnswer) => {
                    *self.unanswered.entry(id).or_default() += 1;
                    if !self.is_older(id) {
                        continue;
                    }
                    Standing::default()
                }
                Err(_) => continue,
            };
            known.insert(id, standing);
            // A report from a node that could not vote yet is repeated once it can.
            if let Some((reported, true)) = reported {
                self.told.insert(id, reported);
            }
        }
        known
    }

    /// Returns whether a peer runs a release without this method.
    fn is_older(&self, id: NodeId) -> bool {
        self.unanswered.get(&id).is_some_and(|calls| *calls >= UNANSWERED)
    }

    /// Reports this node's position to the peers that do not have it yet.
    async fn tell(&mut self) {
        if let Some(point) = self.inner.raft.watch_log_progress().get() {
            self.disk.term = self.disk.term.max(point.vote.leader_id.term);
            self.disk.index = point.last_log_id.map_or(self.disk.index, |id| id.index);
        }
        let applied = self.inner.published.progress.borrow().index;
        self.standing = self.standing.max(Standing { term: self.disk.term, index: self.disk.index.min(applied) });
        let (now, whole) = (self.standing, self.inner.standings.may_vote());
        let news = |id: &NodeId| !whole || self.told.get(id) != Some(&now);
        let news: Vec<_> = others(&self.inner).into_iter().filter(news).collect();
        self.ask(&news).await;
    }

    /// Marks a rolled-back disk as intact once it has caught up to its former position and its node is not a voter. The
    /// node is then promoted like any other. A leader of an older release does not demote it, so that condition is
    /// waived.
    async fn forgive(&self) {
        let Memory::Rewound(known) = self.inner.standings.own() else { return };
        if self.standing.lacks(known) {
            return;
        }
        let leader = self.inner.leadership.borrow().leader;
        let old_leader = leader.is_some_and(|leader| self.is_older(leader));
        if !self.votes() || old_leader {
            // Persist this before the node can be promoted.
            self.inner.standings.vouch();
            if self.write().await {
                info!("this node's disk is up to date again");
                self.inner.remember(Memory::Whole);
            }
        }
    }

    fn votes(&self) -> bool {
        membership(&self.inner).voter_ids().any(|id| id == self.inner.id)
    }

    /// Persists the known positions. Returns whether that succeeded.
    async fn write(&self) -> bool {
        self.inner.timers.retain(&others(&self.inner));
        let Some(notes) = self.inner.standings.notes.clone() else { return true };
        self.inner.standings.retain(&others(&self.inner));
        let bytes = self.inner.standings.record();
        let write = move || match notes.read()? {
            Some(written) if written == bytes => Ok(()),
            _ => notes.write(&bytes),
        };
        let written = match self.inner.blocks {
            true => tokio::task::spawn_blocking(write).await.map_err(io::Error::other).flatten(),
            false => write(),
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
    let mut all = inner.standings.holders();
    all.remove(&inner.id);
    all.extend(others(inner));
    all
}

async fn call(inner: &Inner, to: NodeId, request: &[u8]) -> Result<Standing, CallError> {
    let mut channel = peers::open(&*inner.dial, to, Protocol::Raft, calls::STANDING, peers::OPEN_LIMIT).await?;
    let sent = Instant::now();
    let reply = timeout(ANSWER_LIMIT, peers::exchange(&mut channel, request)).await;
    let reply = reply.map_err(|_| CallError::Late(ANSWER_LIMIT))??;
    // The peer replies from memory, so this is the network's round trip, queueing included.
    inner.timers.record_round_trip(to, sent.elapsed());
    peers::unwrap_reply(&reply)
}

impl Inner {
    /// Sets the state of this node's disk, which determines whether it takes part in elections.
    pub(crate) fn remember(&self, memory: Memory) {
        self.standings.set_own(memory);
    }
}
