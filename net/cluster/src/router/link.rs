//! The state that this node keeps for each peer that it reaches through the router.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::paths::{Paths, Route, Via};
use super::punch::Punch;
use super::rate::TokenBucket;
use super::session::Session;
use crate::NodeId;

/// A link is kept up for this long after its last use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The same on a plain LAN, where most links only serve a search for a detour, and their probes would outweigh all other
/// idle traffic. It is twice the longest heartbeat interval there, so a detour stays up.
const LAN_IDLE_TIMEOUT: Duration = Duration::from_secs(6);

/// Datagrams that are held while a link comes up, so that a QUIC handshake need not wait for its retransmission.
const HELD_MAX: usize = 8;

/// Sessions per link whose datagrams are accepted. Both sides may complete several handshakes at once.
const SESSIONS_MAX: usize = 8;

/// The link to one peer.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) peer: NodeId,
    /// The peer's virtual address.
    pub(super) address: SocketAddr,
    /// The newest session, which outgoing datagrams use.
    pub(super) session: ArcSwapOption<Session>,
    /// A lock-free copy of the path in use.
    pub(super) route: ArcSwapOption<Route>,
    /// Set by each use, and cleared by the link's task.
    used: AtomicBool,
    /// Whether the peer has sent to this node's virtual address since the link came up.
    pub(super) has_virtual_traffic: AtomicBool,
    /// Wakes the link's task.
    pub(super) wake: Notify,
    pub(super) state: Mutex<State>,
    pub(super) relay_budget: Mutex<RelayBudget>,
}

/// Limits what this node relays from one peer.
#[derive(Debug, Default)]
pub(super) struct RelayBudget {
    pub(super) bucket: TokenBucket,
    /// When this node last warned that the peer exceeds the limit.
    pub(super) warned_at: Option<Instant>,
}

/// The parts of a link that the packet path does not need.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) paths: Paths,
    pub(super) punch: Punch,
    pub(super) held: VecDeque<Vec<u8>>,
    /// This node's address as the peer last saw it.
    pub(super) observed: Option<SocketAddr>,
    /// When the link's task last saw that this node used it.
    pub(super) used_at: Option<Instant>,
    /// When the peer last sent traffic, or reported that it uses the link.
    pub(super) peer_used_at: Option<Instant>,
    /// Since when the link has been needed without a working path of one hop.
    pub(super) indirect_since: Option<Instant>,
    /// Whether both ends are in one site of a cluster without NATs.
    pub(super) is_on_plain_lan: bool,
    /// Whether either end has seen plain UDP fail since the link came up.
    pub(super) may_detour: bool,
    /// The members that have offered a detour, newest first.
    pub(super) offered_relays: Vec<NodeId>,
    /// The plain address whose datagrams the link carries.
    pub(super) diverted: Option<SocketAddr>,
}

impl State {
    fn idle_timeout(&self) -> Duration {
        if self.is_on_plain_lan { LAN_IDLE_TIMEOUT } else { IDLE_TIMEOUT }
    }

    /// Returns whether this node has used the link recently.
    pub(super) fn is_used(&self, now: Instant) -> bool {
        self.used_at.is_some_and(|at| now < at + self.idle_timeout())
    }

    /// Returns whether either end has used the link recently.
    pub(super) fn is_needed(&self, now: Instant) -> bool {
        self.is_used(now) || self.peer_used_at.is_some_and(|at| now < at + self.idle_timeout())
    }

    /// Returns whether the peer is reachable in one hop, as a relay must be.
    pub(super) fn is_adjacent(&self, now: Instant) -> bool {
        self.paths.working(now).is_some_and(|via| !via.is_relayed())
    }

    /// Returns this node's address as the peer sees it now.
    pub(super) fn observed(&self, now: Instant) -> Option<SocketAddr> {
        match self.paths.working(now) {
            Some(Via::Direct(_)) => self.observed,
            _ => None,
        }
    }
}

impl Link {
    pub(super) fn new(peer: NodeId, address: SocketAddr) -> Self {
        Self {
            peer,
            address,
            session: ArcSwapOption::empty(),
            route: ArcSwapOption::empty(),
            used: AtomicBool::new(false),
            has_virtual_traffic: AtomicBool::new(false),
            wake: Notify::new(),
            state: Mutex::default(),
            relay_budget: Mutex::default(),
        }
    }

    /// Returns the path in use, without locking.
    pub(super) fn active_route(&self) -> Option<Route> {
        self.route.load().as_deref().copied()
    }

    /// Returns whether the link is up because of a NAT or a firewall, which this node's topology may not show yet.
    pub(super) fn suggests_barrier(&self) -> bool {
        let Some(route) = self.active_route() else { return false };
        matches!(route.via, Via::Tcp(_)) || self.has_virtual_traffic.load(Ordering::Relaxed)
    }

    /// Lets the link carry a detour whenever it has no direct path.
    pub(super) fn allow_detour(&self) {
        let was_allowed = std::mem::replace(&mut self.state.lock().may_detour, true);
        if !was_allowed {
            self.wake.notify_one();
        }
    }

    /// Records a use, which brings the link up and keeps it up.
    pub(super) fn touch(&self) {
        if self.used.load(Ordering::Relaxed) {
            return;
        }
        self.used.store(true, Ordering::Relaxed);

        // A link that is needed has a timer running.
        if !self.state.lock().is_used(Instant::now()) {
            self.wake.notify_one();
        }
    }

    /// Records traffic on the path in use.
    pub(super) fn on_sent(&self) {
        self.state.lock().paths.on_sent(Instant::now());
    }

    /// Records traffic that the peer sent on `route`.
    pub(super) fn on_received(&self, route: Route) {
        let now = Instant::now();
        let mut state = self.state.lock();
        let was_needed = state.is_needed(now);

        state.peer_used_at = Some(now);
        if state.paths.on_received(route, now) || !was_needed {
            self.wake.notify_one();
        }
    }

    /// Returns whether the link was used since the last call.
    pub(super) fn take_used(&self) -> bool {
        self.used.swap(false, Ordering::Relaxed)
    }

    /// Holds a datagram until the link is up, in place of the oldest one if necessary.
    pub(super) fn hold(&self, datagram: &[u8]) {
        let held = &mut self.state.lock().held;
        if held.len() == HELD_MAX {
            held.pop_front();
        }
        held.push_back(datagram.to_vec());
    }
}

#[derive(Clone, Debug)]
struct SessionEntry {
    link: Arc<Link>,
    session: Arc<Session>,
    /// Higher for sessions that were added later.
    sequence: u64,
}

/// All links and sessions. The packet path reads snapshots of it.
#[derive(Clone, Debug, Default)]
pub(super) struct Links {
    pub(super) by_peer: HashMap<NodeId, Arc<Link>>,
    pub(super) by_address: HashMap<SocketAddr, Arc<Link>>,
    /// By incoming key ID.
    sessions: HashMap<u32, SessionEntry>,
    sessions_added: u64,
    pub(super) links_added: u32,
}

impl Links {
    pub(super) fn session(&self, id: u32) -> Option<(&Arc<Link>, &Arc<Session>)> {
        self.sessions.get(&id).map(|entry| (&entry.link, &entry.session))
    }

    /// Adds a session unless its ID is taken. The link's oldest session may make room for it.
    pub(super) fn add_session(&mut self, link: &Arc<Link>, session: Arc<Session>) -> bool {
        if self.sessions.contains_key(&session.id()) {
            return false;
        }

        let of_link: Vec<_> = self.sessions.values().filter(|entry| Arc::ptr_eq(&entry.link, link)).collect();
        if of_link.len() >= SESSIONS_MAX
            && let Some(oldest) = of_link.iter().min_by_key(|entry| entry.sequence)
        {
            let id = oldest.session.id();
            self.sessions.remove(&id);
        }

        self.sessions_added += 1;
        self.sessions.insert(session.id(), SessionEntry { link: link.clone(), session, sequence: self.sessions_added });
        true
    }

    pub(super) fn remove(&mut self, link: &Link) {
        self.by_peer.remove(&link.peer);
        self.by_address.remove(&link.address);
        self.sessions.retain(|_, entry| entry.link.peer != link.peer);
    }
}
