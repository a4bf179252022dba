//! Detours: two members that normally use plain UDP, and have lost each other, talk through a third (ADR 104).
//!
//! The layer above reports a peer that does not respond. The router then asks a few members whether they reach it, and
//! brings the link up through those that do. While the link has no direct path, it carries the datagrams to and from the
//! peer's *plain address*. QUIC keeps seeing that address, so connections survive the start and the end of a detour.

mod delay;
mod search;

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use delay::SearchDelay;
use parking_lot::Mutex;
use search::{Candidate, Searches};
use tokio::time::{sleep, timeout};

use super::link::Link;
use super::maintain::RELAYS;
use super::paths::Route;
use super::wire::{Addressing, Signal};
use super::{Router, Via};
use crate::hints::canonical;
use crate::{NodeId, Pace};

/// A dial that takes this long has lost its first packet and a retransmission.
const SLOW_DIAL: Duration = Duration::from_millis(600);

/// Whether a router has any detour. A send on the direct path reads nothing else.
#[derive(Clone, Debug, Default)]
pub struct DetourFlag(Arc<AtomicBool>);

impl DetourFlag {
    /// Returns whether [`Router::divert`] may take a datagram.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A router's detours, and its searches for new ones.
#[derive(Debug, Default)]
pub(super) struct Detours {
    flag: DetourFlag,
    /// The links that carry a detour, by the peer's plain address.
    active: ArcSwap<HashMap<SocketAddr, Arc<Link>>>,
    /// `None` in a data plane, where no member has many more peers than the others.
    search_delay: Mutex<Option<SearchDelay>>,
    /// The address at which this node last dialed each member successfully.
    dialed: Mutex<HashMap<NodeId, SocketAddr>>,
    searches: Mutex<Searches>,
}

impl Router {
    /// Returns a handle that shows whether there is any detour.
    pub fn detour_flag(&self) -> DetourFlag {
        self.detours.flag.clone()
    }

    /// Returns whether the datagrams to this address take a detour.
    pub fn is_diverted(&self, to: SocketAddr) -> bool {
        self.detours.active.load().contains_key(&canonical(to))
    }

    /// Sends datagrams of `stride` bytes on the detour to this address. Returns `false` if there is none.
    pub fn divert(&self, to: SocketAddr, datagrams: &[u8], stride: usize) -> bool {
        if !self.detours.flag.is_set() {
            return false;
        }

        let active = self.detours.active.load();
        let Some(link) = active.get(&canonical(to)) else { return false };
        let Some(route) = link.active_route() else { return false };

        link.touch();
        self.send_on(link, route, Addressing::Plain, datagrams, stride.max(1));
        true
    }

    /// Reports that a member does not respond. Call it for as long as that lasts: the router limits its own searches.
    pub fn suspect(self: &Arc<Self>, peer: NodeId) {
        // Such a pair has relays anyway, and a private address behind a NAT does not identify the peer.
        if self.separates(peer) {
            return;
        }

        let now = Instant::now();
        if let Some(link) = self.working_link(peer, now) {
            // The link may not have noticed the failure yet.
            link.state.lock().paths.recheck();
            link.allow_detour();
            return;
        }

        if let Some(search_delay) = self.detours.search_delay.lock().as_mut()
            && !search_delay.has_elapsed(peer, self.peers.load().count(), now)
        {
            return;
        }
        if !self.detours.searches.lock().may_start(peer, now) {
            return;
        }

        let candidates = self.relay_candidates(peer);
        if self.detours.searches.lock().start(peer, candidates, now) {
            self.spawn(self.clone().search(peer));
        }
    }

    /// Makes searches wait in a large cluster.
    pub(crate) fn delay_searches(&self) {
        *self.detours.search_delay.lock() = Some(SearchDelay::default());
    }

    /// Runs a dial, and suspects the member if that takes long.
    pub async fn suspect_if_slow<T>(self: &Arc<Self>, peer: NodeId, dial: impl Future<Output = T>) -> T {
        let mut dial = pin!(dial);
        if let Ok(outcome) = timeout(SLOW_DIAL, &mut dial).await {
            return outcome;
        }

        self.suspect(peer);
        dial.await
    }

    /// Reports a new connection with a member. `dialed` is its address if this node opened the connection.
    pub fn on_connected(&self, peer: NodeId, dialed: Option<SocketAddr>) {
        self.detours.searches.lock().on_connected(peer, Instant::now());
        if let Some(search_delay) = self.detours.search_delay.lock().as_mut() {
            search_delay.on_connected(peer);
        }
        if let Some(address) = dialed {
            self.detours.dialed.lock().insert(peer, canonical(address));
        }
    }

    /// Drops the addresses of former members.
    pub(super) fn sweep_dialed(&self) {
        let peers = self.peers.load();
        self.detours.dialed.lock().retain(|member, _| peers.get(*member).is_some());
    }

    /// Returns a peer's plain address: the recorded one whose traffic a detour carries. It is the last one dialed if
    /// possible, because a QUIC client accepts packets only from that, whereas a server follows its client anywhere.
    pub(super) fn plain_address(&self, peer: NodeId) -> Option<SocketAddr> {
        let peers = self.peers.load();
        let recorded = &peers.get(peer)?.addresses;

        match self.detours.dialed.lock().get(&peer) {
            Some(dialed) if recorded.contains(dialed) => Some(*dialed),
            _ => recorded.iter().copied().find(|address| self.supports_family(*address)),
        }
    }

    /// Starts or ends a link's detour, given its working path.
    pub(super) fn update_detour(&self, link: &Arc<Link>, working: Option<Via>) {
        let wanted = self.address_to_divert(link, working);

        let mut state = link.state.lock();
        if wanted.is_some() && state.paths.pace != Pace::Metered {
            // Nothing else would notice the repair soon, because no traffic tries the direct path.
            state.paths.recheck_direct();
        }
        if std::mem::replace(&mut state.diverted, wanted) == wanted {
            return;
        }
        drop(state);

        let _updating = self.updating.lock();
        let mut active = HashMap::clone(&self.detours.active.load());
        active.retain(|_, other| !Arc::ptr_eq(other, link));
        if let Some(address) = wanted {
            active.insert(address, link.clone());
        }

        self.detours.flag.0.store(!active.is_empty(), Ordering::Relaxed);
        self.detours.active.store(Arc::new(active));
    }

    /// Returns the plain address whose datagrams the link should carry, or `None` if it should carry no detour.
    fn address_to_divert(&self, link: &Link, working: Option<Via>) -> Option<SocketAddr> {
        if matches!(working?, Via::Direct(_)) || !link.state.lock().may_detour || self.separates(link.peer) {
            return None;
        }

        // A member with an outdated record must not attract the traffic for the new holder of its address.
        let address = self.plain_address(link.peer)?;
        let peers = self.peers.load();
        let is_shared = peers.iter().any(|other| other.id != link.peer && other.addresses.contains(&address));
        (!is_shared).then_some(address)
    }

    /// Returns the link to a peer if it has a working path.
    fn working_link(&self, peer: NodeId, now: Instant) -> Option<Arc<Link>> {
        let link = self.links.load().by_peer.get(&peer)?.clone();
        let works = link.state.lock().paths.working(now).is_some();
        works.then_some(link)
    }

    /// Lists the members that could relay a detour to `peer`.
    fn relay_candidates(&self, peer: NodeId) -> Vec<Candidate> {
        let mut in_use = BTreeSet::new();
        for link in self.detours.active.load().values() {
            if let Some(Route { via: Via::Relay(relay), .. }) = link.active_route() {
                in_use.insert(relay);
            }
        }

        let topology = self.topology.load();
        let mut candidates = Vec::new();
        for id in topology.detour_relays(self.me, self.peers.load().ids().filter(|id| *id != peer)) {
            let is_distant = topology.distant.contains(&id);
            candidates.push(Candidate { id, is_in_use: in_use.contains(&id), is_distant });
        }
        candidates
    }

    /// Queries other members until the link to `peer` works, or the search ends.
    async fn search(self: Arc<Self>, peer: NodeId) {
        while self.working_link(peer, Instant::now()).is_none() {
            let Some(queries) = self.detours.searches.lock().poll(peer, self.pace(peer), Instant::now()) else {
                return;
            };

            for relay in queries.relays {
                let Some(link) = self.link(relay) else { continue };
                link.touch();
                if let Some(route) = link.active_route().filter(|route| !route.via.is_relayed()) {
                    self.send_signal(&link, route, &Signal::DetourQuery { to: peer.0 });
                }
            }
            sleep(queries.pause).await;
        }

        self.detours.searches.lock().on_found(peer);
    }

    /// Offers a detour if this node reaches `to`. The first query brings that link up, and a repetition finds it working.
    pub(super) fn on_detour_query(self: &Arc<Self>, sender: &Link, route: Route, to: NodeId, now: Instant) {
        if !self.topology.load().may_relay(self.me, sender.peer, to) {
            return;
        }

        let Some(onward) = self.link(to) else { return };
        onward.touch();

        let is_adjacent = onward.state.lock().is_adjacent(now);
        if is_adjacent {
            self.send_signal(sender, route, &Signal::DetourOffer { to: to.0 });
        }
    }

    /// Tries a relay's offer. Like any path, it carries traffic only after the peer has echoed a nonce.
    pub(super) fn on_detour_offer(self: &Arc<Self>, relay: NodeId, to: NodeId, now: Instant) {
        if !self.detours.searches.lock().accept_offer(to, relay) {
            return;
        }
        let Some(link) = self.link(to) else { return };
        link.touch();

        let mut state = link.state.lock();
        state.offered_relays.retain(|other| *other != relay);
        state.offered_relays.insert(0, relay);
        state.offered_relays.truncate(RELAYS);
        state.paths.learn(Via::Relay(relay).into(), now);
        state.may_detour = true;
        drop(state);

        link.wake.notify_one();
    }
}
