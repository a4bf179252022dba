//! Handles the signals that the two ends of a link exchange: probes, and the steps of hole punching.

use std::net::SocketAddr;
use std::time::Instant;

use super::Router;
use super::link::Link;
use super::paths::{Route, Via};
use super::wire::{CANDIDATES_MAX, Signal, Step};
use crate::hints::canonical;

/// Packets that open a NAT must pass this node's router, and should not reach the peer's.
const HOPS: std::ops::RangeInclusive<u8> = 2..=4;

impl Router {
    pub(super) fn send_signal(&self, link: &Link, route: Route, signal: &Signal) {
        if let Some(session) = link.session.load().as_deref() {
            self.send_own(link.peer, route, &session.seal(signal));
        }
    }

    /// Handles an authenticated signal that arrived on `route`.
    pub(super) fn on_signal(&self, link: &Link, route: Route, signal: Signal) {
        let now = Instant::now();
        let has_changed = match signal {
            Signal::Ping { nonce, in_use, .. } => {
                let observed = if let Via::Direct(address) = route.via { Some(address) } else { None };
                self.send_signal(link, route, &Signal::Pong { nonce, observed });
                let mut state = link.state.lock();
                let was_needed = state.is_needed(now);
                state.peer_used_at = in_use.then_some(now).or(state.peer_used_at);
                state.is_needed(now) && (state.paths.on_ping(route, now) || !was_needed)
            }
            Signal::Pong { nonce, observed } => {
                let mut state = link.state.lock();
                let Some((via, is_new)) = state.paths.on_pong(nonce, now) else { return };
                if state.paths.active().is_none_or(|active| active.via == via || is_new) && observed.is_some() {
                    state.observed = observed.map(canonical);
                }
                is_new
            }
            Signal::Punch { step, candidates } => {
                self.on_punch(link, route, step, candidates, now);
                true
            }
        };
        if has_changed {
            link.wake.notify_one();
        }
    }

    fn on_punch(&self, link: &Link, route: Route, step: Step, mut theirs: Vec<SocketAddr>, now: Instant) {
        let topology = self.topology.load();
        theirs.iter_mut().for_each(|address| *address = canonical(*address));
        theirs.retain(|address| topology.may_probe(*address) && (self.local.is_ipv6() || address.is_ipv4()));
        let reply = |step| self.send_signal(link, route, &Signal::Punch { step, candidates: self.candidates(now) });
        if let Step::Offer { hops } = step {
            for address in theirs.into_iter().filter(|_| link.state.lock().paths.may_learn(now)) {
                self.socket.send_with_hop_limit(self.for_socket(address), hops.clamp(*HOPS.start(), *HOPS.end()));
            }
            return reply(Step::Answer);
        }
        // Send the first probes before the confirmation, which tells the peer that they have opened this NAT.
        let probes = {
            let mut state = link.state.lock();
            state.punch.on_attempt(now);
            theirs.into_iter().for_each(|address| _ = state.paths.learn(Via::Direct(address).into(), now));
            state.paths.poll(now)
        };
        probes.into_iter().for_each(|(route, nonce)| self.send_signal(link, route, &Signal::ping(nonce, false)));
        if step == Step::Answer {
            reply(Step::Confirm);
        }
    }

    /// Returns the addresses at which a peer may be able to reach this node: as others see it, and as it sees itself.
    pub(super) fn candidates(&self, now: Instant) -> Vec<SocketAddr> {
        let topology = self.topology.load();
        let mapped = topology.mapped.get(&self.me).into_iter().flatten().copied();
        // A relay's view is worth most: it is outside this node's network.
        let mut observed = self.observations(now);
        observed.sort_by_key(|(peer, _)| (!topology.relays.contains_key(peer), *peer));
        let networks = self.local_networks();
        let is_bound = |ip: &std::net::IpAddr| self.local.ip().is_unspecified() || self.local.ip() == *ip;
        let own = networks.iter().map(|network| network.addr()).filter(|ip| self.local.is_ipv6() || ip.is_ipv4());
        let own = own.filter(is_bound).map(|ip| SocketAddr::new(ip, self.local.port()));
        let mut candidates = Vec::new();
        let mut add = |addresses: &mut dyn Iterator<Item = SocketAddr>, limit: usize| {
            for address in addresses.filter(|address| topology.may_probe(*address)) {
                if candidates.len() < limit && !candidates.contains(&address) {
                    candidates.push(address);
                }
            }
        };
        add(&mut mapped.chain(observed.into_iter().map(|(_, address)| address)), CANDIDATES_MAX / 2);
        add(&mut { own }, CANDIDATES_MAX);
        candidates
    }
}
