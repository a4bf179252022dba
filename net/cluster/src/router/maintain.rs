//! The task of each link. While the link is needed, it probes the paths, makes handshakes and punches holes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};
use tracing::{debug, info};

use super::Router;
use super::link::Link;
use super::paths::Via;
use super::wire::{Signal, Step};
use crate::{NodeId, Peer};

/// The number of relays that a closed member uses. Two would survive one failure, and a third adds a choice of routes.
pub(super) const RELAYS: usize = 3;

/// The most relays that are tried in order to find those.
const RELAYS_TRIED_MAX: usize = 16;

/// A relay that has been unreachable for this long no longer counts, so the next one is tried as well.
const RELAY_GRACE: Duration = Duration::from_secs(3);

/// The longest pause of a link that is needed.
const TICK: Duration = Duration::from_millis(500);

/// The pause while a link is young and has no path, because it waits for the links to its relays.
const FAST_TICK: Duration = Duration::from_millis(20);

/// How long UDP has a head start over TCP.
const TCP_DELAY: Duration = Duration::from_millis(600);

/// How long the probes get to prove a new session before the next handshake.
const PROOF_TIME: Duration = Duration::from_secs(2);

/// The first pause between handshakes on one path. It doubles with each failure.
const RETRY_FIRST: Duration = Duration::from_millis(100);

/// How long a finished handshake's connection stays open.
const LINGER: Duration = Duration::from_secs(2);

/// The handshakes of one link.
#[derive(Default)]
struct Attempts {
    running: JoinSet<(Via, bool)>,
    /// For each path, the number of failures and when to try again, which is `None` while an attempt runs.
    schedule: HashMap<Via, (u32, Option<Instant>)>,
    paused_until: Option<Instant>,
}

impl Attempts {
    /// Returns whether to start an attempt on this path now, and records that it runs.
    fn start(&mut self, via: Via, now: Instant) -> bool {
        let (_, next) = self.schedule.entry(via).or_insert((0, Some(now)));
        self.paused_until.is_none_or(|at| at <= now) && next.take_if(|at| *at <= now).is_some()
    }

    fn finish(&mut self, via: Via, succeeded: bool, longest_pause: Duration, now: Instant) {
        let (failures, next) = self.schedule.entry(via).or_default();
        *next = Some(now + (RETRY_FIRST * (1 << (*failures).min(12))).min(longest_pause));
        *failures += 1;
        if succeeded {
            self.paused_until = Some(now + PROOF_TIME);
        }
    }
}

impl Router {
    /// Keeps the links to this node's relays up while it is closed, and drops the links to former members.
    pub(super) async fn supervise(self: Arc<Self>) {
        let (mut members, mut topology) = (self.peers.changes(), self.topology_changed.subscribe());
        loop {
            let (peers, links) = (self.peers.load(), self.links.load_full());
            for link in links.by_peer.values().filter(|link| peers.get(link.peer).is_none()) {
                self.update_links(|links| links.remove(link));
                link.wake.notify_one();
            }
            let has_relays = !self.use_relays_of(self.me, Instant::now()).is_empty();
            tokio::select! {
                _ = members.changed() => {}
                _ = topology.changed() => {}
                () = clock::tick(Duration::from_secs(1)), if has_relays => {}
            }
        }
    }

    /// Keeps up the links to the first relays of `member` that work, and returns each tried one with whether it does.
    fn use_relays_of(self: &Arc<Self>, member: NodeId, now: Instant) -> Vec<(NodeId, bool)> {
        let (mut relays, mut counted) = (Vec::new(), 0);
        for relay in self.topology.load().relays_of(member).into_iter().take(RELAYS_TRIED_MAX) {
            if counted == RELAYS {
                break;
            }
            let Some(link) = self.link(relay) else {
                counted += usize::from(relay == self.me);
                continue;
            };
            link.touch();
            let state = link.state.lock();
            counted += usize::from(state.indirect_since.is_none_or(|since| now < since + RELAY_GRACE));
            relays.push((relay, state.is_adjacent(now)));
        }
        relays
    }

    /// Runs until the peer is removed.
    pub(super) async fn maintain(self: Arc<Self>, link: Arc<Link>) {
        let mut attempts = Attempts::default();
        while self.links.load().by_address.contains_key(&link.address) {
            let peer = self.peers.load().get(link.peer).cloned();
            let next = peer.and_then(|peer| self.step(&link, &peer, &mut attempts, Instant::now()));
            tokio::select! {
                () = link.wake.notified() => {}
                () = sleep_until(next.unwrap_or_else(Instant::now).into()), if next.is_some() => {}
                Some(Ok((via, succeeded))) = attempts.running.join_next() => {
                    let now = Instant::now();
                    attempts.finish(via, succeeded, link.state.lock().paths.retry_pause(now), now);
                }
            }
        }
    }

    /// Does what is due, and returns when to run again.
    fn step(self: &Arc<Self>, link: &Arc<Link>, peer: &Peer, attempts: &mut Attempts, now: Instant) -> Option<Instant> {
        if !self.check_needed(link, now) {
            *attempts = Attempts::default();
            return None;
        }
        let topology = self.topology.load_full();
        let relays = [peer.id, self.me].into_iter().flat_map(|member| self.use_relays_of(member, now));
        let relays = relays.filter(|(relay, works)| *works && *relay != peer.id).map(|(relay, _)| Via::Relay(relay));
        let addresses = topology.direct_addresses(peer.id, &peer.addresses, &self.local_networks());
        let addresses = addresses.into_iter().filter(|address| self.local.is_ipv6() || address.is_ipv4());
        let mut standing: Vec<Via> = addresses.map(Via::Direct).chain(relays).collect();
        standing.extend(self.last_direct_fallback(link, &standing, now));
        let (working, indirect_since, next) = self.probe(link, &standing, now);
        self.remember_direct(peer.id, working);
        if working.is_some_and(Via::is_relayed) {
            self.offer(link, now);
        }
        // A relay is useful only within one hop, which may take TCP.
        let is_relay = topology.relays.contains_key(&peer.id);
        let is_lacking = |_: &Instant| (working.is_none() || is_relay) && link.state.lock().is_used(now);
        let Some(since) = indirect_since.filter(is_lacking) else {
            *attempts = Attempts::default();
            return Some(next);
        };
        let tcp = standing.iter().filter_map(|via| match via {
            Via::Direct(address) if is_relay && now >= since + TCP_DELAY => Some(Via::Tcp(*address)),
            _ => None,
        });
        // While the session works, probes find a UDP path without a handshake.
        for via in standing.iter().copied().filter(|_| working.is_none()).chain(tcp) {
            if attempts.start(via, now) {
                let (router, link) = (self.clone(), link.clone());
                attempts.running.spawn(async move {
                    let outcome = router.shake_hands(&link, via).await;
                    (via, outcome.inspect_err(|reason| debug!(peer = %link.peer, ?via, reason, "no link")).is_ok())
                });
            }
        }
        Some(if now < since + RELAY_GRACE { next.min(now + FAST_TICK) } else { next })
    }

    /// Returns whether either end uses the link. If not, forgets its paths.
    fn check_needed(&self, link: &Link, now: Instant) -> bool {
        let mut state = link.state.lock();
        if link.take_used() {
            state.used_at = Some(now);
        }
        if !state.is_needed(now) {
            state.paths.clear();
            (state.punch, state.held, state.indirect_since) = Default::default();
            link.route.store(None);
        }
        state.is_needed(now)
    }

    /// Sends the probes that are due and publishes the path in use. Returns that path if it works, since when the peer
    /// has not been adjacent, and when to run again.
    fn probe(&self, link: &Link, standing: &[Via], now: Instant) -> (Option<Via>, Option<Instant>, Instant) {
        let mut state = link.state.lock();
        state.paths.pace = self.pace(link.peer);
        if link.session.load().is_some() {
            state.paths.set_standing(standing);
        }

        let probes = state.paths.poll(now);
        let in_use = state.is_used(now);
        let active = state.paths.for_traffic(now);
        let working = state.paths.working(now);

        if active.is_none() {
            link.route.store(None);
        }
        if let Some(route) = active.filter(|route| link.route.load().as_deref() != Some(route)) {
            link.route.store(Some(Arc::new(route)));
            info!(peer = %link.peer, via = ?self.shown(route.via), "the path to a member changed");
            if matches!(route.via, Via::Tcp(_)) {
                self.moved_to_tcp.notify_one();
            }
        }
        if state.is_adjacent(now) {
            (state.punch, state.indirect_since) = Default::default();
        } else {
            state.indirect_since.get_or_insert(now);
        }
        let held = if active.is_some() { std::mem::take(&mut state.held) } else { Default::default() };
        let next = state.paths.next_poll(now).map_or(now + TICK, |at| at.min(now + TICK));
        let indirect_since = state.indirect_since;
        drop(state);
        probes.into_iter().for_each(|(route, nonce)| self.send_signal(link, route, &Signal::ping(nonce, in_use)));
        held.into_iter().for_each(|datagram| self.send(link.address, &datagram, datagram.len()));
        (working, indirect_since, next)
    }

    /// Starts hole punching if it is due.
    fn offer(&self, link: &Link, now: Instant) {
        let candidates = self.candidates(now);
        let hops = link.state.lock().punch.poll(&candidates, now);
        if let Some((hops, route)) = hops.zip(link.route.load().as_deref()) {
            self.send_signal(link, *route, &Signal::Punch { step: Step::Offer { hops }, candidates });
        }
    }

    /// Keeps a finished handshake's connection open for a moment, so that QUIC can retransmit its last packets.
    pub(super) fn linger(&self, connection: quinn::Connection) {
        self.spawn(async move {
            sleep(LINGER).await;
            drop(connection);
        });
    }
}
