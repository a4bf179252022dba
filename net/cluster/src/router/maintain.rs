//! The task of each link. While the link is needed, it probes the paths, makes handshakes and punches holes.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};
use tracing::{debug, info};

use super::link::Link;
use super::paths::{MAX_DOUBLINGS, Route, Via};
use super::punch::Punch;
use super::wire::{Signal, Step};
use super::{Router, Topology};
use crate::{NodeId, Peer};

/// The number of relays that a closed member uses. Two would survive one failure, and a third adds a choice of routes.
pub(super) const RELAYS: usize = 3;

/// The most relays that are tried in order to find those.
const RELAYS_TRIED_MAX: usize = 16;

/// A relay that has been unreachable for this long no longer counts, so the next one is tried as well.
const RELAY_GRACE: Duration = Duration::from_secs(3);

/// How often a closed node checks the links to its relays.
const RELAY_CHECK_PERIOD: Duration = Duration::from_secs(1);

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
    running: JoinSet<FinishedAttempt>,
    schedule: HashMap<Via, Schedule>,
    paused_until: Option<Instant>,
}

struct FinishedAttempt {
    via: Via,
    succeeded: bool,
}

/// The handshakes on one path.
#[derive(Default)]
struct Schedule {
    failures: u32,
    /// When to try again, or `None` while an attempt runs.
    next: Option<Instant>,
}

struct TriedRelay {
    id: NodeId,
    works: bool,
}

/// The state of a link after its probes were sent.
struct ProbeOutcome {
    /// The path in use, if it works.
    working: Option<Via>,
    /// Since when the peer has not been adjacent.
    indirect_since: Option<Instant>,
    next_poll: Instant,
}

impl Attempts {
    /// Returns whether to start an attempt on this path now, and records that it runs.
    fn start(&mut self, via: Via, now: Instant) -> bool {
        let schedule = self.schedule.entry(via).or_insert(Schedule { failures: 0, next: Some(now) });
        let is_paused = self.paused_until.is_some_and(|until| now < until);
        let is_due = schedule.next.is_some_and(|next| next <= now);
        if is_paused || !is_due {
            return false;
        }

        schedule.next = None;
        true
    }

    /// Schedules the next attempt on a path, with backoff. A success pauses all paths while probes test the new
    /// session.
    fn finish(&mut self, attempt: FinishedAttempt, longest_pause: Duration, now: Instant) {
        let schedule = self.schedule.entry(attempt.via).or_default();
        let backoff = RETRY_FIRST * (1 << schedule.failures.min(MAX_DOUBLINGS));
        schedule.next = Some(now + backoff.min(longest_pause));
        schedule.failures += 1;

        if attempt.succeeded {
            self.paused_until = Some(now + PROOF_TIME);
        }
    }
}

impl Router {
    /// Keeps the links to this node's relays up while it is closed, and drops the links to former members.
    pub(super) async fn supervise(self: Arc<Self>) {
        let mut members = self.peers.changes();
        let mut topology = self.topology_changed.subscribe();

        loop {
            let peers = self.peers.load();
            let links = self.links.load_full();
            for link in links.by_peer.values().filter(|link| peers.get(link.peer).is_none()) {
                self.update_links(|links| links.remove(link));
                link.wake.notify_one();
            }
            self.sweep_dialed();

            let has_relays = !self.use_relays_of(self.me, Instant::now()).is_empty();
            tokio::select! {
                _ = members.changed() => {}
                _ = topology.changed() => {}
                () = clock::tick(RELAY_CHECK_PERIOD), if has_relays => {}
            }
        }
    }

    /// Keeps up the links to the first relays of `member` that work, and returns all that it tried.
    fn use_relays_of(self: &Arc<Self>, member: NodeId, now: Instant) -> Vec<TriedRelay> {
        let mut relays = Vec::new();
        let mut counted = 0;

        for relay in self.topology.load().relays_of(member).into_iter().take(RELAYS_TRIED_MAX) {
            if counted == RELAYS {
                break;
            }
            if relay == self.me {
                counted += 1;
                continue;
            }

            let Some(link) = self.link(relay) else { continue };
            link.touch();

            let state = link.state.lock();
            let is_down = state.indirect_since.is_some_and(|since| now >= since + RELAY_GRACE);
            if !is_down {
                counted += 1;
            }
            relays.push(TriedRelay { id: relay, works: state.is_adjacent(now) });
        }
        relays
    }

    /// Runs a link's task until the peer is removed.
    pub(super) async fn maintain(self: Arc<Self>, link: Arc<Link>) {
        let mut attempts = Attempts::default();
        while self.links.load().by_address.contains_key(&link.address) {
            let peer = self.peers.load().get(link.peer).cloned();
            let next = peer.and_then(|peer| self.step(&link, &peer, &mut attempts, Instant::now()));

            tokio::select! {
                () = link.wake.notified() => {}
                () = sleep_until(next.unwrap_or_else(Instant::now).into()), if next.is_some() => {}
                Some(Ok(attempt)) = attempts.running.join_next() => {
                    let now = Instant::now();
                    attempts.finish(attempt, link.state.lock().paths.retry_pause(now), now);
                }
            }
        }

        self.update_detour(&link, None);
    }

    /// Sends the probes and starts the handshakes that are due. Returns when to run again, or `None` if the link is
    /// idle.
    fn step(self: &Arc<Self>, link: &Arc<Link>, peer: &Peer, attempts: &mut Attempts, now: Instant) -> Option<Instant> {
        if !self.check_needed(link, now) {
            self.update_detour(link, None);
            *attempts = Attempts::default();
            return None;
        }

        let topology = self.topology.load_full();
        let standing = self.standing_paths(link, peer, &topology, now);
        let ProbeOutcome { working, indirect_since, next_poll } = self.probe(link, &standing, now);

        self.update_detour(link, working);
        self.remember_direct(peer.id, working);
        if working.is_some_and(Via::is_relayed) && topology.separates(self.me, peer.id) {
            self.offer_punch(link, now);
        }

        // A relay is useful only within one hop, which may take TCP.
        let is_relay = topology.relays.contains_key(&peer.id);
        let lacks_path = working.is_none() || is_relay;
        let lacking_since = match indirect_since {
            Some(since) if lacks_path && link.state.lock().is_used(now) => since,
            _ => {
                *attempts = Attempts::default();
                return Some(next_poll);
            }
        };

        // While the session works, probes find a UDP path without a handshake.
        if working.is_none() {
            for &via in &standing {
                self.start_handshake_if_due(link, via, attempts, now);
            }
        }
        if is_relay && now >= lacking_since + TCP_DELAY {
            for &via in &standing {
                if let Via::Direct(address) = via {
                    self.start_handshake_if_due(link, Via::Tcp(address), attempts, now);
                }
            }
        }

        let is_young = now < lacking_since + RELAY_GRACE;
        Some(if is_young { next_poll.min(now + FAST_TICK) } else { next_poll })
    }

    /// Returns the paths to keep trying: the peer's addresses, both ends' working relays, and offered detours.
    fn standing_paths(self: &Arc<Self>, link: &Link, peer: &Peer, topology: &Topology, now: Instant) -> Vec<Via> {
        let mut standing = Vec::new();
        for address in topology.direct_addresses(peer.id, &peer.addresses, &self.local_networks()) {
            if self.supports_family(address) {
                standing.push(Via::Direct(address));
            }
        }

        for member in [peer.id, self.me] {
            for relay in self.use_relays_of(member, now) {
                if relay.works && relay.id != peer.id {
                    standing.push(Via::Relay(relay.id));
                }
            }
        }

        standing.extend(link.state.lock().offered_relays.iter().copied().map(Via::Relay));
        standing.extend(self.last_direct_fallback(link, &standing, now));
        standing
    }

    fn start_handshake_if_due(self: &Arc<Self>, link: &Arc<Link>, via: Via, attempts: &mut Attempts, now: Instant) {
        if !attempts.start(via, now) {
            return;
        }

        let router = self.clone();
        let link = link.clone();
        attempts.running.spawn(async move {
            let outcome = router.shake_hands(&link, via).await;
            if let Err(error) = &outcome {
                debug!(peer = %link.peer, ?via, reason = error.to_string(), "no link");
            }
            FinishedAttempt { via, succeeded: outcome.is_ok() }
        });
    }

    /// Returns whether either end uses the link. If not, forgets its paths.
    fn check_needed(&self, link: &Link, now: Instant) -> bool {
        let mut state = link.state.lock();
        state.is_on_plain_lan = self.topology.load().is_plain_lan(self.me, link.peer);
        if link.take_used() {
            state.used_at = Some(now);
        }

        if state.is_needed(now) {
            return true;
        }

        state.paths.clear();
        state.punch = Punch::default();
        state.held = VecDeque::new();
        state.indirect_since = None;
        state.may_detour = false;
        state.offered_relays = Vec::new();
        link.has_virtual_traffic.store(false, Ordering::Relaxed);
        link.route.store(None);
        false
    }

    /// Sends the probes that are due and publishes the path in use.
    fn probe(&self, link: &Link, standing: &[Via], now: Instant) -> ProbeOutcome {
        let mut state = link.state.lock();
        state.paths.pace = self.pace(link.peer);
        if link.session.load().is_some() {
            state.paths.set_standing(standing);
        }

        let probes = state.paths.poll(now);
        let in_use = state.is_used(now);
        let active = state.paths.for_traffic(now);
        let working = state.paths.working(now);
        self.publish_route(link, active);

        if state.is_adjacent(now) {
            state.punch = Punch::default();
            state.indirect_since = None;
        } else {
            state.indirect_since.get_or_insert(now);
        }

        let held = if active.is_some() { std::mem::take(&mut state.held) } else { Default::default() };
        let next_poll = state.paths.next_poll(now).map_or(now + TICK, |at| at.min(now + TICK));
        let indirect_since = state.indirect_since;
        drop(state);

        for (route, nonce) in probes {
            self.send_signal(link, route, &Signal::ping(nonce, in_use));
        }
        for datagram in held {
            self.send(link.address, &datagram, datagram.len());
        }

        ProbeOutcome { working, indirect_since, next_poll }
    }

    /// Updates the copy of the route that the packet path reads.
    fn publish_route(&self, link: &Link, active: Option<Route>) {
        let Some(route) = active else {
            link.route.store(None);
            return;
        };
        if link.active_route() == Some(route) {
            return;
        }

        link.route.store(Some(Arc::new(route)));
        info!(peer = %link.peer, via = ?self.with_real_address(route.via), "the path to a member changed");
        if matches!(route.via, Via::Tcp(_)) {
            self.moved_to_tcp.notify_one();
        }
    }

    /// Starts hole punching if it is due.
    fn offer_punch(&self, link: &Link, now: Instant) {
        let candidates = self.candidates(now);
        let Some(hops) = link.state.lock().punch.poll(&candidates, now) else { return };
        let Some(route) = link.active_route() else { return };

        self.send_signal(link, route, &Signal::Punch { step: Step::Offer { hops }, candidates });
    }

    /// Keeps a finished handshake's connection open for a moment, so that QUIC can retransmit its last packets.
    pub(super) fn linger(&self, connection: quinn::Connection) {
        self.spawn(async move {
            sleep(LINGER).await;
            drop(connection);
        });
    }
}
