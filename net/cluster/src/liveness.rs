//! The control endpoint's liveness signal: one per pair of members, however many connections they have (ADR 135).
//!
//! Any authenticated traffic proves that a member is alive. An end that has sent nothing for an interval sends a
//! heartbeat, and an end that has received nothing probes its connections. Pooled connections have no keep-alive and no
//! idle timeout, so the [`Monitor`] also closes those that stop responding. It never dials.

pub(crate) mod heartbeat;
mod pace;
mod pair;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

pub use pace::Pace;
use pair::{Digest, Direction, Frames, Intervals, Pair, Progress, TICK, Verdict};
use parking_lot::Mutex;
use quinn::{AsyncUdpSocket, Connection, FrameStats};
use tokio::sync::watch;

use self::heartbeat::{OpenerGuard, Openers, Purpose, ReceivedHeartbeat, Sealer, connection_id};
use crate::crypto::tls;
use crate::endpoint::accept::code;
use crate::endpoint::transport;
use crate::outdated::OutdatedMembers;
use crate::{KeyFingerprint, NodeId, PeerTable, Peers, Role, Router};

/// In a cluster with more members than this, a non-voter's idle cost must not depend on the cluster's size.
pub const SMALL_CLUSTER_MAX: usize = 32;

/// Tracks which of the connected members respond.
#[derive(Debug)]
pub struct Monitor {
    me: NodeId,
    table: Arc<PeerTable>,
    router: Arc<Router>,
    pub(crate) openers: Arc<Openers>,
    pub(crate) outdated: OutdatedMembers,
    members: Mutex<BTreeMap<NodeId, MemberState>>,
    responsive: watch::Sender<BTreeSet<NodeId>>,
    is_serving: AtomicBool,
    is_stopped: AtomicBool,
}

#[derive(Debug)]
struct MemberState {
    pair: Pair,
    connections: Vec<MonitoredConnection>,
    /// Whether the member has finished starting. QUIC responds earlier, also on a node that never gets that far.
    is_serving: bool,
}

#[derive(Debug)]
struct MonitoredConnection {
    connection: Connection,
    /// The same at both ends.
    id: u64,
    progress: Progress,
    sealer: Option<Sealer>,
    _opener: Option<OpenerGuard>,
}

impl Monitor {
    pub(crate) fn new(me: NodeId, table: Arc<PeerTable>, router: Arc<Router>) -> Arc<Self> {
        Arc::new(Self {
            me,
            outdated: OutdatedMembers::new(me, table.clone()),
            table,
            router,
            openers: Arc::default(),
            members: Mutex::default(),
            responsive: watch::Sender::default(),
            is_serving: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        })
    }

    /// Watches the members from which traffic or heartbeats arrive on time. No other member can forge this.
    pub fn responsive(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.responsive.subscribe()
    }

    /// Returns when an authenticated packet last arrived from a running member, while it is connected or responsive.
    pub fn last_contact(&self, member: NodeId) -> Option<Instant> {
        self.members.lock().get(&member).filter(|state| state.is_serving).map(|state| state.pair.received_at())
    }

    /// Starts sending heartbeats.
    pub(crate) fn set_serving(&self) {
        self.is_serving.store(true, Ordering::Relaxed);
        for state in self.members.lock().values_mut() {
            state.pair.request_heartbeat();
        }
    }

    /// Monitors a connection until it closes.
    pub(crate) fn add(&self, member: NodeId, key: KeyFingerprint, connection: &Connection) {
        let dialed = connection.side().is_client().then(|| connection.remote_address());
        self.router.on_connected(member, dialed);

        let monitored = MonitoredConnection {
            connection: connection.clone(),
            id: connection_id(connection),
            progress: Progress::of(tls::negotiated_protocol(connection.handshake_data())),
            sealer: Sealer::of(connection, Purpose::Liveness),
            _opener: self.openers.add(connection, Purpose::Liveness, key),
        };

        let mut members = self.members.lock();
        if self.is_stopped.load(Ordering::Relaxed) {
            return;
        }

        let state = members.entry(member).or_insert_with(MemberState::new);
        state.connections.push(monitored);
    }

    pub(crate) fn on_heartbeat_received(&self, from: NodeId, heartbeat: &ReceivedHeartbeat) {
        let mut members = self.members.lock();
        let state = members.entry(from).or_insert_with(MemberState::new);

        state.is_serving = true;
        state.pair.on_received(Instant::now());
        if heartbeat.purpose == Purpose::Liveness {
            state.pair.on_digest(Digest(heartbeat.payload));
        }
    }

    /// Records a protocol's own heartbeat, which makes the monitor's unnecessary.
    pub(crate) fn on_heartbeat_sent(&self, to: NodeId) {
        if let Some(state) = self.members.lock().get_mut(&to) {
            state.pair.on_sent(Instant::now());
        }
    }

    /// Returns a member's monitored connections, in both directions.
    pub(crate) fn connections(&self, member: NodeId) -> Vec<Connection> {
        let members = self.members.lock();
        let monitored = members.get(&member).into_iter().flat_map(|state| &state.connections);
        monitored.map(|monitored| monitored.connection.clone()).collect()
    }

    /// Drops all connections. They refer to the socket, which refers to the monitor.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.members.lock().clear();
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self: Arc<Self>, socket: Arc<dyn AsyncUdpSocket>) {
        loop {
            clock::tick(TICK).await;
            self.poll(&*socket, Instant::now());
        }
    }

    /// Sends the heartbeats and probes that are due, and publishes the responsive members. Forgets those that are
    /// neither responsive nor connected.
    fn poll(&self, socket: &dyn AsyncUdpSocket, now: Instant) {
        let peers = self.table.load();
        let socket = self.is_serving.load(Ordering::Relaxed).then_some(socket);
        let mut responsive = BTreeSet::new();
        let reaches_voter = peers.voters().any(|voter| self.responsive.borrow().contains(&voter.id));

        self.members.lock().retain(|member, state| {
            let intervals = self.intervals(&peers, *member, reaches_voter);
            let is_responsive = state.poll(intervals, socket, now);
            if state.is_stalled() {
                self.router.suspect(*member);
            }
            if is_responsive && state.is_serving {
                responsive.insert(*member);
            }
            is_responsive || !state.connections.is_empty()
        });

        self.responsive.send_if_modified(|published| {
            let has_changed = *published != responsive;
            *published = responsive;
            has_changed
        });
    }

    /// Returns the heartbeat intervals to and from a member.
    fn intervals(&self, peers: &Peers, member: NodeId, reaches_voter: bool) -> Intervals {
        let is_voter = |id| peers.get(id).is_some_and(|peer| peer.role == Role::Voter);
        let outgoing = Direction { from_voter: is_voter(self.me), to_voter: is_voter(member) };
        let incoming = Direction { from_voter: outgoing.to_voter, to_voter: outgoing.from_voter };

        let pace = self.router.pace(member);
        let is_large = peers.count() > SMALL_CLUSTER_MAX;
        let interval = |direction: Direction| direction.interval(pace, is_large, reaches_voter);
        Intervals { outgoing: interval(outgoing), incoming: interval(incoming) }
    }
}

impl MemberState {
    fn new() -> Self {
        Self { pair: Pair::new(Instant::now()), connections: Vec::new(), is_serving: false }
    }

    fn is_stalled(&self) -> bool {
        self.connections.iter().any(|monitored| monitored.progress.is_stalled(|| monitored.connection.rtt()))
    }

    /// Does what is due, and returns whether the member is responsive. Without a socket it sends no heartbeat.
    fn poll(&mut self, intervals: Intervals, socket: Option<&dyn AsyncUdpSocket>, now: Instant) -> bool {
        self.connections.retain(|monitored| monitored.connection.close_reason().is_none());
        for monitored in &mut self.connections {
            monitored.progress.observe(frames(&monitored.connection), &mut self.pair, now - TICK);
        }

        // The digest is the sum of the connections' IDs, so it is equal at both ends if they have the same connections.
        let digest = self.connections.iter().map(|monitored| monitored.id).reduce(u64::wrapping_add).map(Digest);
        let plan = self.pair.poll(intervals, digest, now);

        if plan.send_heartbeat
            && let Some(socket) = socket
            && let Some(digest) = digest
        {
            self.send_heartbeat(socket, digest);
        }
        for monitored in &mut self.connections {
            monitored.check(plan.probe);
        }

        plan.is_responsive
    }

    /// Uses the connection that worked most recently, whose keys and address the peer is most likely to have.
    fn send_heartbeat(&self, socket: &dyn AsyncUdpSocket, digest: Digest) {
        if let Some(monitored) = self.connections.iter().min_by_key(|monitored| monitored.progress.idle)
            && let Some(sealer) = &monitored.sealer
        {
            sealer.send(socket, &monitored.connection, digest.0);
        }
    }
}

impl MonitoredConnection {
    /// Probes or closes the connection if its progress calls for that. `wants_probe` forces a probe.
    fn check(&mut self, wants_probe: bool) {
        match self.progress.decide(wants_probe, self.connection.rtt()) {
            Verdict::Keep => {}
            Verdict::Probe => transport::probe(&self.connection),
            Verdict::Close => self.connection.close(code::TIMEOUT, b"no response"),
        }
    }
}

/// Returns a connection's frame counters. Its datagram counters would not do, because quinn counts datagrams before it
/// has authenticated them.
fn frames(connection: &Connection) -> Frames {
    let stats = connection.stats();
    let eliciting = |frames: &FrameStats| frames.stream + frames.ping + frames.max_data;

    Frames {
        received: eliciting(&stats.frame_rx) + stats.frame_rx.acks,
        sent: eliciting(&stats.frame_tx),
        acks_sent: stats.frame_tx.acks,
    }
}
