//! Who is alive, by gossip: each node counts up, and the others notice when it falls silent.
//!
//! Chitchat (scuttlebutt, phi-accrual failure detection) over [`crate::Protocol::Gossip`]. **Gossip is a hint**,
//! relayed and forgeable by any member: only ids of the peer table are believed, and keys, addresses and roles never
//! come from it.
//!
//! That a voter lives, and to voters that anybody does, is shown oftener than gossip comes round: by sealed datagrams that cost next to nothing.
//!
//! Each message tells of everybody who gossips, and sooner or later each calls on each: what that costs grows with the square of
//! their number. So in large clusters only voters do, and the others show in another way that they live.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, ProtocolVersion};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
    time::sleep,
};
use tracing::{error, warn};

use crate::{Dial, NodeId, Peer, PeerTable, Peers, Protocol, Role, Serve};

pub use inbound::Heard;
use inbound::Inbound;
use transport::{Messages, address_of, node_at};

mod inbound;
mod outbound;
mod transport;

/// Messages that may wait to be read: some rounds of a large cluster; more are lost, as on UDP.
const INBOX: usize = 256;

/// Silence that makes a node dead, in gossip intervals, where no signs of life are expected of it.
const SILENCE_INTERVALS: f64 = 4.0;

/// Heartbeats remembered per node. Few, so that a stream of quick ones never makes the detector impatient: with a
/// prior of two intervals, weighing as much as five heartbeats, the silence never falls below [`SILENCE_INTERVALS`].
const WINDOW: usize = 5;

/// Forgotten so long after death: old generations of restarted nodes do not pile up in every digest.
const FORGET_AFTER: Duration = Duration::from_secs(120);

/// How often a node shows that it lives; then it also calls on members that are not seen alive, which repairs whatever gossip itself did not
/// find.
const PULSE_PERIOD: Duration = Duration::from_millis(500);

/// Members called on at a time.
const CALLS: usize = 3;

/// Pause before gossip is started anew after it broke.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

/// What gossip needs to know.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// This node.
    pub id: NodeId,
    /// Id and incarnation of the cluster; others are not listened to.
    pub cluster: String,
    /// Higher at each start of this node than before: milliseconds since 1970, say.
    pub generation: u64,
    /// Between rounds.
    pub interval: Duration,
    /// Whether only voters gossip. A node that does not hears of nobody here.
    pub voters_only: watch::Receiver<bool>,
}

/// A running gossip; ends when dropped.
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

    /// Serves [`Protocol::Gossip`].
    pub fn handler(&self) -> Arc<dyn Serve> {
        self.inbound.clone()
    }

    /// When members last sent something themselves.
    pub fn heard(&self) -> Arc<Heard> {
        self.inbound.heard.clone()
    }

    /// The members that are heard of, this node always among them. A rumour: any member can forge it.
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
    /// Gossips, and starts anew under the next generation whenever chitchat ends (it panics past 64 KiB of digest).
    async fn run(mut self) {
        loop {
            self.wait_for_part().await;
            match self.spawn().await {
                Ok(handle) => self.follow(&handle).await,
                Err(error) => error!(%error, "gossip not started, next try in {RESTART_PAUSE:?}"),
            }
            sleep(RESTART_PAUSE).await;
            self.config.generation += 1;
        }
    }

    /// Whether a member of this role gossips.
    fn gossips(&self, role: Role) -> bool {
        role == Role::Voter || !*self.config.voters_only.borrow()
    }

    /// Whether this node does.
    fn takes_part(&self) -> bool {
        self.peers.load().get(self.config.id).is_none_or(|own| self.gossips(own.role))
    }

    async fn wait_for_part(&self) {
        let (mut changes, mut voters_only) = (self.peers.changes(), self.config.voters_only.clone());
        while !self.takes_part() {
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
        let (heard, live) = (self.inbound.heard.clone(), self.live.subscribe());
        let is_near = Arc::new(move |node| heard.pulses(node) && live.borrow().contains(&node));
        let messages = Messages::new(self.dial.clone(), self.config.id, self.config.interval, is_near, inbox);
        chitchat::spawn_chitchat(chitchat_config(&self.config), Vec::new(), &messages).await.map(Running)
    }

    /// Until chitchat ends, or this node has no part in it any more.
    async fn follow(&self, handle: &Running) {
        let handle = &handle.0;
        let mut seen = handle.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
        let (mut changes, mut voters_only) = (self.peers.changes(), self.config.voters_only.clone());
        let ended = handle.termination_watcher();
        tokio::pin!(ended);
        let mut calls = pin!(sleep(Duration::ZERO));
        let mut turn = 0;
        #[cfg(test)]
        let fault = self.fault.clone();
        #[cfg(not(test))]
        let fault = NoFault;
        while self.takes_part() {
            self.publish(&seen.borrow_and_update());
            tokio::select! {
                reason = &mut ended => return warn!(?reason, "gossip broke, restarting"),
                Ok(()) = seen.changed() => {}
                Ok(()) = changes.changed() => self.call(handle, &mut turn),
                Ok(()) = voters_only.changed() => {}
                () = &mut calls => {
                    calls.set(clock::tick(PULSE_PERIOD));
                    self.pulse(handle);
                    self.call(handle, &mut turn);
                }
                () = fault.notified() => handle.abort(),
            }
        }
    }

    /// Whether two members show each other that they live: those who decide by it are voters, and all want to know which of them do.
    fn pulses(&self, peers: &Peers, other: Role) -> bool {
        other == Role::Voter || peers.get(self.config.id).is_some_and(|own| own.role == Role::Voter)
    }

    /// Shows that this node lives. Where there is no connection beside which that can go, gossip opens one.
    fn pulse(&self, handle: &ChitchatHandle) {
        let peers = self.peers.load();
        for id in self.live.borrow().iter().filter(|id| **id != self.config.id) {
            let is_due = peers.get(*id).is_some_and(|peer| self.pulses(&peers, peer.role));
            if is_due && !self.dial.pulse(*id, Protocol::Gossip, 0) {
                let _ = handle.gossip(address_of(*id));
            }
        }
    }

    /// Whether a member's own signs of life say otherwise than gossip.
    fn is_silent(&self, peers: &Peers, peer: &Peer) -> bool {
        self.pulses(peers, peer.role) && self.inbound.heard.has_fallen_silent(peer.id)
    }

    /// Believes of what is seen only members, each at the address that its id makes.
    fn publish(&self, seen: &BTreeMap<ChitchatId, NodeState>) {
        let peers = self.peers.load();
        let told = |id: &ChitchatId| node_at(id.gossip_advertise_addr).filter(|node| node.to_string() == *id.node_id);
        let is_believed = |node: &NodeId| peers.get(*node).is_some_and(|peer| !self.is_silent(&peers, peer));
        // Gossip with those that pulse is so rare that chitchat may doubt them.
        let stays = |node: &NodeId| self.takes_part() && self.inbound.heard.pulses(*node);
        let staying: Vec<_> = self.live.borrow().iter().copied().filter(stays).collect();
        let others = seen.keys().filter_map(told).chain(staying).filter(is_believed);
        let live: BTreeSet<_> = others.chain([self.config.id]).collect();
        self.live.send_if_modified(|old| std::mem::replace(old, live) != *old);
    }

    /// Calls on some members that are not seen alive, all in their turn.
    fn call(&self, handle: &ChitchatHandle, turn: &mut usize) {
        let live = self.live.borrow().clone();
        let peers = self.peers.load();
        let gossiping = peers.iter().filter(|peer| self.gossips(peer.role)).map(|peer| peer.id);
        let silent: Vec<_> = gossiping.filter(|id| !live.contains(id)).collect();
        for place in 0..silent.len().min(CALLS) {
            let _ = handle.gossip(address_of(silent[(*turn + place) % silent.len()]));
        }
        *turn = turn.wrapping_add(CALLS);
    }
}

/// Chitchat's own task outlives its handle, so that it is ended here.
struct Running(ChitchatHandle);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Stands where tests break chitchat.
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
            phi_threshold: SILENCE_INTERVALS,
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
