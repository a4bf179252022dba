//! Handles the signals that the two ends of a link exchange: probes, the steps of hole punching, and detours.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use super::Router;
use super::link::{Link, State};
use super::paths::{Route, Via};
use super::wire::{CANDIDATES_MAX, Signal, Step};
use crate::NodeId;
use crate::hints::canonical;

/// Packets that open a NAT must pass this node's router, and should not reach the peer's.
const HOPS: std::ops::RangeInclusive<u8> = 2..=4;

impl State {
    /// Records a ping. Returns whether the link's task must run.
    fn on_ping(&mut self, route: Route, peer_uses_link: bool, now: Instant) -> bool {
        let was_needed = self.is_needed(now);
        if peer_uses_link {
            self.peer_used_at = Some(now);
        }
        if !self.is_needed(now) {
            return false;
        }

        let is_probe_due = self.paths.on_ping(route, now);
        is_probe_due || !was_needed
    }

    /// Records a pong. Returns whether it proves a path that did not work before.
    fn on_pong(&mut self, nonce: [u8; 8], observed: Option<SocketAddr>, now: Instant) -> bool {
        let Some((via, is_new)) = self.paths.on_pong(nonce, now) else { return false };

        let may_carry_traffic = is_new || self.paths.active().is_none_or(|active| active.via == via);
        if may_carry_traffic && let Some(observed) = observed {
            self.observed = Some(canonical(observed));
        }
        is_new
    }
}

impl Router {
    pub(super) fn send_signal(&self, link: &Link, route: Route, signal: &Signal) {
        if let Some(session) = link.session.load().as_deref() {
            self.send_own(link.peer, route, &session.seal(signal));
        }
    }

    /// Handles an authenticated signal that arrived on `route`.
    pub(super) fn on_signal(self: &Arc<Self>, link: &Link, route: Route, signal: Signal) {
        let now = Instant::now();
        let has_changed = match signal {
            Signal::Ping { nonce, in_use, .. } => {
                let observed = if let Via::Direct(address) = route.via { Some(address) } else { None };
                self.send_signal(link, route, &Signal::Pong { nonce, observed });
                link.state.lock().on_ping(route, in_use, now)
            }
            Signal::Pong { nonce, observed } => link.state.lock().on_pong(nonce, observed, now),
            Signal::Punch { step, candidates } => {
                self.on_punch(link, route, step, candidates, now);
                true
            }
            Signal::DetourQuery { to } => return self.on_detour_query(link, route, NodeId(to), now),
            Signal::DetourOffer { to } => return self.on_detour_offer(link.peer, NodeId(to), now),
        };

        if has_changed {
            link.wake.notify_one();
        }
    }

    /// Carries out one step of hole punching, and sends the peer the next.
    fn on_punch(&self, link: &Link, route: Route, step: Step, mut peer_candidates: Vec<SocketAddr>, now: Instant) {
        let topology = self.topology.load();
        for address in &mut peer_candidates {
            *address = canonical(*address);
        }
        peer_candidates.retain(|address| topology.may_probe(*address) && self.supports_family(*address));

        let reply = |step| self.send_signal(link, route, &Signal::Punch { step, candidates: self.candidates(now) });
        match step {
            Step::Offer { hops } => {
                self.open_nat(link, &peer_candidates, hops, now);
                reply(Step::Answer);
            }
            Step::Answer => {
                // Send the first probes before the confirmation, which tells the peer that they have opened this NAT.
                self.probe_candidates(link, &peer_candidates, now);
                reply(Step::Confirm);
            }
            Step::Confirm => self.probe_candidates(link, &peer_candidates, now),
        }
    }

    /// Sends each of the peer's addresses a packet that expires after `hops`. That opens this node's NAT without
    /// reaching the peer's.
    fn open_nat(&self, link: &Link, candidates: &[SocketAddr], hops: u8, now: Instant) {
        let hops = hops.clamp(*HOPS.start(), *HOPS.end());
        for &address in candidates {
            let is_within_budget = link.state.lock().paths.may_learn(now);
            if is_within_budget {
                self.socket.send_with_hop_limit(self.for_socket(address), hops);
            }
        }
    }

    /// Adds the peer's addresses as paths, and probes them at once.
    fn probe_candidates(&self, link: &Link, candidates: &[SocketAddr], now: Instant) {
        let mut state = link.state.lock();
        state.punch.on_attempt(now);
        for &address in candidates {
            state.paths.learn(Via::Direct(address).into(), now);
        }
        let probes = state.paths.poll(now);
        drop(state);

        for (route, nonce) in probes {
            self.send_signal(link, route, &Signal::ping(nonce, false));
        }
    }

    /// Returns the addresses at which a peer may be able to reach this node: as others see it, and as it sees itself.
    pub(super) fn candidates(&self, now: Instant) -> Vec<SocketAddr> {
        let topology = self.topology.load();
        let mut candidates = Vec::new();
        let mut add = |address: SocketAddr, limit: usize| {
            if topology.may_probe(address) && candidates.len() < limit && !candidates.contains(&address) {
                candidates.push(address);
            }
        };

        // External addresses leave half of the list to the local ones.
        let external_limit = CANDIDATES_MAX / 2;
        for &address in topology.mapped.get(&self.me).into_iter().flatten() {
            add(address, external_limit);
        }

        // A relay's view is worth most: it is outside this node's network.
        let mut observed = self.observations(now);
        observed.sort_by_key(|(peer, _)| (!topology.relays.contains_key(peer), *peer));
        for (_, address) in observed {
            add(address, external_limit);
        }

        for network in self.local_networks().iter() {
            let address = SocketAddr::new(network.addr(), self.local.port());
            let is_bound = self.local.ip().is_unspecified() || self.local.ip() == address.ip();
            if is_bound && self.supports_family(address) {
                add(address, CANDIDATES_MAX);
            }
        }
        candidates
    }
}
