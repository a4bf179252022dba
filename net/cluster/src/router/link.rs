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
    /// Wakes the link's task.
    pub(super) wake: Notify,
    pub(super) state: Mutex<State>,
    /// Limits what this node relays from the peer, with the time of the last warning about that.
    pub(super) relay_budget: Mutex<(TokenBucket, Option<Instant>)>,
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
}

impl State {
    pub(super) fn is_used(&self, now: Instant) -> bool {
        self.used_at.is_some_and(|at| now < at + IDLE_TIMEOUT)
    }

    pub(super) fn is_needed(&self, now: Instant) -> bool {
        self.is_used(now) || self.peer_used_at.is_some_and(|at| now < at + IDLE_TIMEOUT)
    }

    /// Returns whether the peer is reachable in one hop, as a relay must be.
    pub(super) fn is_adjacent(&self, now: Instant) -> bool {
        self.paths.working(now).is_some_and(|via| !via.is_relayed())
    }

    /// Returns this node's address as the peer sees it now.
    pub(super) fn observed(&self, now: Instant) -> Option<SocketAddr> {
        self.observed.filter(|_| matches!(self.paths.working(now), Some(Via::Direct(_))))
    }
}

impl Link {
    pub(super) fn new(peer: NodeId, address: SocketAddr) -> Self {
        let (session, route, used, wake, state, relay_budget) = Default::default();
        Self { peer, address, session, route, used, wake, state, relay_budget }
    }

    /// Records a use, which brings the link up and keeps it up.
    pub(super) fn touch(&self) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
            // A link that is needed has a timer running.
            if !self.state.lock().is_used(Instant::now()) {
                self.wake.notify_one();
            }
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

/// All links and sessions. The packet path reads snapshots of it.
#[derive(Clone, Debug, Default)]
pub(super) struct Links {
    pub(super) by_peer: HashMap<NodeId, Arc<Link>>,
    pub(super) by_address: HashMap<SocketAddr, Arc<Link>>,
    /// By incoming key ID, each with the order in which it was added.
    sessions: HashMap<u32, (Arc<Link>, Arc<Session>, u64)>,
    sessions_added: u64,
    pub(super) links_added: u32,
}

impl Links {
    pub(super) fn session(&self, id: u32) -> Option<(&Arc<Link>, &Arc<Session>)> {
        self.sessions.get(&id).map(|(link, session, _)| (link, session))
    }

    /// Adds a session unless its ID is taken. The link's oldest session may make room for it.
    pub(super) fn add_session(&mut self, link: &Arc<Link>, session: Arc<Session>) -> bool {
        if self.sessions.contains_key(&session.id()) {
            return false;
        }
        let own = self.sessions.iter().filter(|(_, (owner, ..))| Arc::ptr_eq(owner, link));
        let own: Vec<(u64, u32)> = own.map(|(id, (.., order))| (*order, *id)).collect();
        if let Some((_, oldest)) = own.iter().min().filter(|_| own.len() >= SESSIONS_MAX) {
            self.sessions.remove(oldest);
        }
        self.sessions_added += 1;
        self.sessions.insert(session.id(), (link.clone(), session, self.sessions_added));
        true
    }

    pub(super) fn remove(&mut self, link: &Link) {
        self.by_peer.remove(&link.peer);
        self.by_address.remove(&link.address);
        self.sessions.retain(|_, (owner, ..)| owner.peer != link.peer);
    }
}
