//! Liveness detection by gossip. Each node increments a heartbeat counter, and the others notice when it stops.
//!
//! Runs chitchat (scuttlebutt with phi-accrual failure detection) over [`crate::Protocol::Gossip`]. **Gossip is only a
//! hint**, because any member can relay or forge it. Only IDs in the peer table are accepted, and keys, addresses and
//! roles never come from gossip.
//!
//! Voters also exchange cheap encrypted heartbeat datagrams with the other members, more often than gossip rounds.
//!
//! Each message covers all participants, and every pair eventually exchanges messages, so the cost is quadratic. In
//! large clusters only voters gossip, and other nodes report liveness separately.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, ProtocolVersion};
use inbound::Inbound;
pub use inbound::LastContact;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::{error, warn};
use transport::{MemberTransport, address_of, node_at};

use crate::{Dial, NodeId, Peer, PeerTable, Peers, Protocol, Role, Serve};

mod inbound;
mod outbound;
mod transport;

/// Inbox capacity, enough for a few rounds in a large cluster. Further messages are dropped, as with UDP.
const INBOX: usize = 256;

/// Number of gossip intervals without an update after which a node that sends no heartbeat datagrams is dead.
const DEAD_AFTER_INTERVALS: f64 = 4.0;

/// Heartbeat samples per node. The window is small so that a burst of heartbeats cannot make the detector too
/// sensitive. With a prior of two intervals that weighs as much as five samples, the timeout never falls below
/// [`DEAD_AFTER_INTERVALS`].
const WINDOW: usize = 5;

/// Dead nodes are forgotten after this long, so that old generations of restarted nodes do not accumulate in digests.
const FORGET_AFTER: Duration = Duration::from_secs(120);

/// Interval between heartbeat datagrams. At the same interval, the node contacts members that appear dead, in case
/// gossip missed them.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Number of apparently dead members contacted at a time.
const PROBE_BATCH: usize = 3;

/// Delay before gossip restarts after a failure.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

/// Configuration of [`Gossip`].
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// This node's id.
    pub id: NodeId,
    /// The cluster's ID and incarnation. Messages from other clusters are ignored.
    pub cluster: String,
    /// Must increase with each start of this node, for example milliseconds since the Unix epoch.
    pub generation: u64,
    /// Interval between rounds.
    pub interval: Duration,
    /// Whether only voters gossip. A node that does not gossip sees no other node as live.
    pub voters_only: watch::Receiver<bool>,
}

/// A running gossip instance. Stops when dropped.
#[derive(Debug)]
pub struct Gossip {
    live: watch::Receiver<BTreeSet<NodeId>>,
    inbound: Arc<Inbound>,
    task: JoinHandle<()>,
    #[cfg(test)]
    fault: Arc<tokio::sync::Notify>,
}

impl Drop for Gossip {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Gossip {
    /// Starts gossiping with the members of `peers`. Its [`Gossip::handler`] must serve [`Protocol::Gossip`].
    ///
    /// [`Protocol::Gossip`]: crate::Protocol::Gossip
    pub fn start(config: GossipConfig, dial: Arc<dyn Dial>, peers: Arc<PeerTable>) -> Self {
        let (live_writer, live) = watch::channel(BTreeSet::from([config.id]));
        let inbound = Arc::new(Inbound::default());
        #[cfg(test)]
        let fault = Arc::new(tokio::sync::Notify::new());
        let runner = Runner {
            config,
            dial,
            peers,
            inbound: inbound.clone(),
            live: live_writer,
            #[cfg(test)]
            fault: fault.clone(),
        };
        let task = tokio::spawn(runner.run());
        Self {
            live,
            inbound,
            task,
            #[cfg(test)]
            fault,
        }
    }

    /// Returns the handler for [`Protocol::Gossip`].
    pub fn handler(&self) -> Arc<dyn Serve> {
        self.inbound.clone()
    }

    /// Returns the times of the last direct contact from each member.
    pub fn last_contact(&self) -> Arc<LastContact> {
        self.inbound.contacts.clone()
    }

    /// Watches the set of live members, which always includes this node. Any member can forge this information.
    pub fn live(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.live.clone()
    }
}

struct Runner {
    config: GossipConfig,
    dial: Arc<dyn Dial>,
    peers: Arc<PeerTable>,
    inbound: Arc<Inbound>,
    live: watch::Sender<BTreeSet<NodeId>>,
    #[cfg(test)]
    fault: Arc<tokio::sync::Notify>,
}

impl Runner {
    /// Runs gossip and restarts it with the next generation whenever chitchat exits. Chitchat panics if a digest
    /// exceeds 64 KiB.
    async fn run(mut self) {
        loop {
            self.wait_until_participating().await;
            match self.spawn().await {
                Ok(handle) => self.follow(&handle).await,
                Err(error) => error!(%error, "cannot start gossip, retrying in {RESTART_PAUSE:?}"),
            }
            sleep(RESTART_PAUSE).await;
            self.config.generation += 1;
        }
    }

    /// Whether a member of this role gossips.
    fn gossips(&self, role: Role) -> bool {
        role == Role::Voter || !*self.config.voters_only.borrow()
    }

    /// Whether this node gossips.
    fn participates(&self) -> bool {
        self.peers.load().get(self.config.id).is_none_or(|own| self.gossips(own.role))
    }

    async fn wait_until_participating(&self) {
        let (mut changes, mut voters_only) = (self.peers.changes(), self.config.voters_only.clone());
        while !self.participates() {
            self.publish(&BTreeMap::new());
            // The table's sender lives as long as `self`.
            tokio::select! {
                Ok(()) = changes.changed() => {}
                Ok(()) = voters_only.changed() => {}
            }
        }
    }

    async fn spawn(&self) -> anyhow::Result<Running> {
        let (sender, inbox) = mpsc::channel(INBOX);
        self.inbound.connect(sender);
        let (contacts, live) = (self.inbound.contacts.clone(), self.live.subscribe());
        let has_heartbeats = Arc::new(move |node| contacts.heartbeats(node) && live.borrow().contains(&node));
        let messages =
            MemberTransport::new(self.dial.clone(), self.config.id, self.config.interval, has_heartbeats, inbox);
        chitchat::spawn_chitchat(chitchat_config(&self.config), Vec::new(), &messages).await.map(Running)
    }

    /// Publishes liveness until chitchat exits or this node stops participating.
    async fn follow(&self, handle: &Running) {
        let handle = &handle.0;
        let mut states = handle.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
        let (mut changes, mut voters_only) = (self.peers.changes(), self.config.voters_only.clone());
        let ended = handle.termination_watcher();
        tokio::pin!(ended);
        let mut calls = pin!(sleep(Duration::ZERO));
        let mut turn = 0;
        #[cfg(test)]
        let fault = self.fault.clone();
        #[cfg(not(test))]
        let fault = NoFault;
        while self.participates() {
            self.publish(&states.borrow_and_update());
            tokio::select! {
                reason = &mut ended => return warn!(?reason, "gossip failed, restarting"),
                Ok(()) = states.changed() => {}
                Ok(()) = changes.changed() => self.probe_dead_members(handle, &mut turn),
                Ok(()) = voters_only.changed() => {}
                () = &mut calls => {
                    calls.set(clock::tick(HEARTBEAT_INTERVAL));
                    self.send_heartbeats(handle);
                    self.probe_dead_members(handle, &mut turn);
                }
                () = fault.notified() => handle.abort(),
            }
        }
    }

    /// Returns whether this node exchanges heartbeats with a member of role `other`. Voters need everyone's liveness
    /// for their decisions, and everyone needs the voters'.
    fn exchanges_heartbeats(&self, peers: &Peers, other: Role) -> bool {
        other == Role::Voter || peers.get(self.config.id).is_some_and(|own| own.role == Role::Voter)
    }

    /// Sends heartbeats. If a peer has no connection to send them alongside, starts a gossip exchange to open one.
    fn send_heartbeats(&self, handle: &ChitchatHandle) {
        let peers = self.peers.load();
        for id in self.live.borrow().iter().filter(|id| **id != self.config.id) {
            let is_due = peers.get(*id).is_some_and(|peer| self.exchanges_heartbeats(&peers, peer.role));
            if is_due && !self.dial.send_heartbeat(*id, Protocol::Gossip, 0) {
                let _ = handle.gossip(address_of(*id));
            }
        }
    }

    /// Returns whether a member's direct heartbeats have stopped, which overrides gossip.
    fn is_unresponsive(&self, peers: &Peers, peer: &Peer) -> bool {
        self.exchanges_heartbeats(peers, peer.role) && self.inbound.contacts.heartbeats_stopped(peer.id)
    }

    /// Publishes the live set. Accepts only members whose gossip address matches their ID.
    fn publish(&self, states: &BTreeMap<ChitchatId, NodeState>) {
        let peers = self.peers.load();
        let node_of =
            |id: &ChitchatId| node_at(id.gossip_advertise_addr).filter(|node| node.to_string() == *id.node_id);
        let is_accepted = |node: &NodeId| peers.get(*node).is_some_and(|peer| !self.is_unresponsive(&peers, peer));
        // Gossip with nodes that send heartbeats is so infrequent that chitchat may consider them dead.
        let stays = |node: &NodeId| self.participates() && self.inbound.contacts.heartbeats(*node);
        let staying: Vec<_> = self.live.borrow().iter().copied().filter(stays).collect();
        let others = states.keys().filter_map(node_of).chain(staying).filter(is_accepted);
        let live: BTreeSet<_> = others.chain([self.config.id]).collect();
        self.live.send_if_modified(|old| std::mem::replace(old, live) != *old);
    }

    /// Contacts a few members that appear dead, in round-robin order.
    fn probe_dead_members(&self, handle: &ChitchatHandle, turn: &mut usize) {
        let live = self.live.borrow().clone();
        let peers = self.peers.load();
        let gossiping = peers.iter().filter(|peer| self.gossips(peer.role)).map(|peer| peer.id);
        let dead: Vec<_> = gossiping.filter(|id| !live.contains(id)).collect();
        for index in 0..dead.len().min(PROBE_BATCH) {
            let _ = handle.gossip(address_of(dead[(*turn + index) % dead.len()]));
        }
        *turn = turn.wrapping_add(PROBE_BATCH);
    }
}

/// Aborts chitchat's task on drop, which its own handle does not do.
struct Running(ChitchatHandle);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Replaces the fault injection that tests use to break chitchat.
#[cfg(not(test))]
struct NoFault;

#[cfg(not(test))]
impl NoFault {
    fn notified(&self) -> std::future::Pending<()> {
        std::future::pending()
    }
}

fn chitchat_config(config: &GossipConfig) -> ChitchatConfig {
    let address = address_of(config.id);
    ChitchatConfig {
        chitchat_id: ChitchatId::new(config.id.to_string(), config.generation, address),
        cluster_id: config.cluster.clone(),
        gossip_interval: config.interval,
        listen_addr: address,
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: DEAD_AFTER_INTERVALS,
            sampling_window_size: WINDOW,
            max_interval: FORGET_AFTER,
            initial_interval: config.interval * 2,
            dead_node_grace_period: FORGET_AFTER,
        },
        marked_for_deletion_grace_period: FORGET_AFTER,
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    }
}

#[cfg(test)]
mod tests;
