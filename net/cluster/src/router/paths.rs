//! The paths to one peer: when to probe each, whether it works, and which one carries the traffic. Does no I/O.
//!
//! A path is used only after the peer has echoed a random nonce that was sent on it. A member therefore cannot direct
//! traffic to an address that it does not hold.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub(super) use membership_types::path::Via;

use super::rate::TokenBucket;
use super::usage::Usage;
use crate::Pace;

/// The shortest probe interval of the path in use, while it works.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(500);

/// The same for the other paths.
const STANDBY_INTERVAL: Duration = Duration::from_secs(2);

/// All paths are measured again after this many sends, so the search for a better one costs a fraction of the traffic.
const RECHECK_AFTER_SENDS: u32 = 200;

/// The longest pause for a failed path that would be better than the one in use.
const UPGRADE_INTERVAL: Duration = Duration::from_secs(30);

/// Interval between probes after one was not answered.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A pause between retries doubles at most this often, so that it cannot overflow.
pub(super) const MAX_DOUBLINGS: u32 = 12;

/// A path is dead after this many unanswered probes, once the last one is overdue.
const MISSES: u32 = 5;

/// A learned path is probed at most this often without a response. Further probes would keep a wrong entry alive in
/// the peer's NAT.
const LEARNED_MISSES: u32 = 7;

/// The same for a TCP connection, about ten seconds. Its probes are delayed rather than lost, and a new one is costly.
const TCP_MISSES: u32 = 12;

/// How long a late response can still revive a learned path, as when a saturated uplink drains.
const LINGER: Duration = Duration::from_secs(3);

/// Traffic stops after no path has worked for this long, because the handshakes of the layer above would be wasted.
const ABANDON_AFTER: Duration = Duration::from_secs(30);

/// Traffic moves to a path of the same kind only if that saves this much.
const BETTER_BY: Duration = Duration::from_millis(5);

/// Maximum paths per peer.
const PATHS_MAX: usize = 24;

/// A peer can make this node probe this many new addresses at once, and then one per second.
const LEARN_BURST: f64 = 24.0;

/// A path with the local address to send from. A firewall accepts replies only from the address that it sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) via: Via,
    pub(super) source: Option<IpAddr>,
}

impl From<Via> for Route {
    fn from(via: Via) -> Self {
        Self { via, source: None }
    }
}

#[derive(Debug)]
struct SentProbe {
    nonce: [u8; 8],
    sent: Instant,
}

#[derive(Debug)]
struct Candidate {
    route: Route,
    /// Whether it follows from the topology. Otherwise it was learned, and is dropped when it fails.
    is_standing: bool,
    /// The smoothed round trip, once a probe was answered.
    round_trip: Option<Duration>,
    /// The recent unanswered probes, oldest first.
    probes: VecDeque<SentProbe>,
    misses: u32,
    last_probe: Option<Instant>,
    /// When the last of [`MISSES`] consecutive probes is overdue.
    dead_at: Option<Instant>,
    usage: Usage,
    /// Whether to probe it regardless of its traffic.
    needs_recheck: bool,
}

impl Candidate {
    fn new(route: Route, is_standing: bool) -> Self {
        Self {
            route,
            is_standing,
            round_trip: None,
            probes: VecDeque::new(),
            misses: 0,
            last_probe: None,
            dead_at: None,
            usage: Usage::default(),
            needs_recheck: false,
        }
    }

    fn is_alive(&self, now: Instant) -> bool {
        self.round_trip.is_some() && self.dead_at.is_none_or(|at| now < at)
    }

    /// Returns whether this is a learned path that has missed too many probes.
    fn is_exhausted(&self) -> bool {
        let limit = if matches!(self.route.via, Via::Tcp(_)) { TCP_MISSES } else { LEARNED_MISSES };
        !self.is_standing && self.misses >= limit
    }

    /// Returns when the next probe is due, if any, or when an exhausted path is dropped.
    fn due(&self, link: LinkStatus, now: Instant) -> Option<Instant> {
        let Some(last_probe) = self.last_probe else { return Some(now) };

        let pause = if self.is_exhausted() {
            LINGER
        } else if self.misses == 0 {
            self.pause_after_response(link, last_probe)?
        } else {
            self.pause_after_miss(link)?
        };
        Some(last_probe + pause)
    }

    /// Returns the pause after an answered probe, or `None` if the path needs no more probes for now.
    fn pause_after_response(&self, link: LinkStatus, last_probe: Instant) -> Option<Duration> {
        let is_active = link.working == Some(self.route.via);
        if self.needs_recheck {
            return Some(if is_active { ACTIVE_INTERVAL } else { STANDBY_INTERVAL });
        }
        if !is_active {
            return None;
        }

        let due = self.usage.probe_due(last_probe, self.round_trip.unwrap_or_default(), link.pace);
        Some(ACTIVE_INTERVAL.max(due - last_probe))
    }

    /// Returns the pause after an unanswered probe, or `None` if the path is not worth another.
    fn pause_after_miss(&self, link: LinkStatus) -> Option<Duration> {
        // The response to the first probe may still be on its way.
        if self.misses == 1 {
            return Some(RETRY_INTERVAL.max(self.round_trip.unwrap_or_default() * 3 / 2));
        }

        let doublings = self.misses.saturating_sub(MISSES - 1).min(MAX_DOUBLINGS);
        let backoff = RETRY_INTERVAL * (1 << doublings);
        Some(backoff.min(self.longest_backoff(link)?))
    }

    /// Returns the longest pause between unanswered probes, or `None` if the path is not worth any more of them.
    fn longest_backoff(&self, link: LinkStatus) -> Option<Duration> {
        if !self.is_standing || self.misses < MISSES {
            return Some(STANDBY_INTERVAL);
        }

        // Keep this node's NAT open for the peer's return.
        let Some(working) = link.working else { return Some(link.retry_pause.min(Pace::METERED_INTERVAL)) };
        if self.needs_recheck {
            return Some(STANDBY_INTERVAL);
        }

        let would_be_better = self.route.via.cost() < working.cost();
        would_be_better.then_some(UPGRADE_INTERVAL)
    }

    /// Records a probe and returns its nonce. It counts as a miss until it is answered.
    fn probe(&mut self, now: Instant) -> [u8; 8] {
        let nonce = rand::random();
        if self.probes.len() > TCP_MISSES as usize {
            self.probes.pop_front();
        }
        self.probes.push_back(SentProbe { nonce, sent: now });

        self.needs_recheck = false;
        self.last_probe = Some(now);
        self.misses = self.misses.saturating_add(1);
        if self.misses == MISSES {
            self.dead_at = Some(now + RETRY_INTERVAL + self.round_trip.unwrap_or_default());
        }
        nonce
    }

    /// Removes the probe with this nonce and all older ones. Returns when it was sent.
    fn take_probe(&mut self, nonce: [u8; 8]) -> Option<Instant> {
        let index = self.probes.iter().position(|probe| probe.nonce == nonce)?;
        let sent = self.probes[index].sent;
        self.probes.drain(..=index);
        Some(sent)
    }

    /// Makes a failed path untested again, so that a probe is due at once.
    fn restart(&mut self, route: Route) {
        self.route = route;
        self.round_trip = None;
        self.misses = 0;
        self.last_probe = None;
        self.dead_at = None;
    }
}

/// The facts about a whole link that determine when each path is probed.
#[derive(Clone, Copy, Debug)]
struct LinkStatus {
    working: Option<Via>,
    pace: Pace,
    retry_pause: Duration,
}

/// The known paths to one peer.
#[derive(Debug, Default)]
pub(super) struct Paths {
    candidates: Vec<Candidate>,
    /// The path in use. It stays in use while no path works, because it may recover.
    active: Option<Route>,
    learn_budget: TokenBucket,
    pub(super) pace: Pace,
    sends_since_recheck: u32,
    /// Since when no path has worked.
    down_since: Option<Instant>,
}

impl Paths {
    /// Sets the standing paths, which follow from the topology and are kept even if they fail.
    pub(super) fn set_standing(&mut self, standing: &[Via]) {
        for path in &mut self.candidates {
            path.is_standing = standing.contains(&path.route.via);
        }

        for via in standing {
            if self.find(*via).is_none() {
                self.candidates.push(Candidate::new((*via).into(), true));
            }
        }
    }

    /// Takes one address from the peer's budget of addresses to probe.
    pub(super) fn may_learn(&mut self, now: Instant) -> bool {
        self.learn_budget.take(1, 1.0, LEARN_BURST, now)
    }

    /// Adds a path that may work, or probes a failed one again at once. Returns whether a probe is now due.
    pub(super) fn learn(&mut self, route: Route, now: Instant) -> bool {
        let existing = self.find(route.via);
        let is_wanted = match existing {
            Some(index) => !self.candidates[index].is_alive(now),
            None => self.candidates.len() < PATHS_MAX,
        };
        if !is_wanted || !self.may_learn(now) {
            return false;
        }

        match existing {
            Some(index) => self.candidates[index].restart(route),
            None => self.candidates.push(Candidate::new(route, false)),
        }
        true
    }

    /// Records traffic on the path in use.
    pub(super) fn on_sent(&mut self, now: Instant) {
        let Some(index) = self.active.and_then(|route| self.find(route.via)) else { return };
        self.candidates[index].usage.on_sent(now);

        self.sends_since_recheck += 1;
        if self.sends_since_recheck >= RECHECK_AFTER_SENDS {
            self.recheck();
        }
    }

    /// Records authenticated traffic. It never proves a path, because its source address can be forged. Returns whether
    /// a probe is now due, as when the peer's NAT has mapped it to another port.
    pub(super) fn on_received(&mut self, route: Route, now: Instant) -> bool {
        let Some(index) = self.find(route.via) else {
            return matches!(route.via, Via::Direct(_)) && self.learn(route, now);
        };

        self.candidates[index].usage.on_received(now);
        false
    }

    /// Handles a ping. Returns whether a probe is now due.
    pub(super) fn on_ping(&mut self, route: Route, now: Instant) -> bool {
        let is_retry = self.find(route.via).is_some_and(|index| self.candidates[index].usage.on_ping(now));
        if is_retry {
            self.recheck();
        }

        self.learn(route, now) || is_retry
    }

    /// Handles a pong. Returns the path that it proves, and whether that path did not work before.
    pub(super) fn on_pong(&mut self, nonce: [u8; 8], now: Instant) -> Option<(Via, bool)> {
        let (path, sent) = self.candidates.iter_mut().find_map(|path| {
            let sent = path.take_probe(nonce)?;
            Some((path, sent))
        })?;
        let via = path.route.via;
        let is_new = !path.is_alive(now);

        let sample = now.saturating_duration_since(sent);
        path.round_trip = Some(path.round_trip.map_or(sample, |smoothed| (smoothed * 3 + sample) / 4));
        path.misses = 0;
        path.dead_at = None;
        path.usage.on_received(now);

        // A new path often appears because the old one has ended.
        if is_new {
            self.recheck();
        }
        Some((via, is_new))
    }

    /// Updates the path in use, and returns the probes to send now.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<(Route, [u8; 8])> {
        self.select(now);
        let link = self.status(now);
        if link.working.is_some() {
            self.down_since = None;
        } else {
            self.down_since.get_or_insert(now);
        }

        // The other paths may not have been tested for hours, and one of them is about to be needed.
        if self.candidates.iter().any(|path| Some(path.route.via) == link.working && path.misses > 1) {
            self.recheck();
        }

        let is_due = |path: &Candidate| path.due(link, now).is_some_and(|at| at <= now);
        let has_udp = matches!(link.working, Some(Via::Direct(_)));
        self.candidates.retain(|path| {
            // An idle TCP connection closes by itself.
            let is_superseded = has_udp && matches!(path.route.via, Via::Tcp(_));
            let is_expired = path.is_exhausted() && is_due(path);
            !is_superseded && !is_expired
        });

        let mut probes = Vec::new();
        for path in &mut self.candidates {
            if is_due(path) {
                probes.push((path.route, path.probe(now)));
            }
        }
        probes
    }

    /// Returns when to poll again. Traffic can bring that time forward.
    pub(super) fn next_poll(&self, now: Instant) -> Option<Instant> {
        let link = self.status(now);
        let deaths = self.candidates.iter().filter_map(|path| path.dead_at.filter(|at| *at > now));
        self.candidates.iter().filter_map(|path| path.due(link, now)).chain(deaths).min()
    }

    /// Returns the longest pause between attempts to reach the peer.
    pub(super) fn retry_pause(&self, now: Instant) -> Duration {
        self.pace.retry_pause(now.saturating_duration_since(self.down_since.unwrap_or(now)))
    }

    fn status(&self, now: Instant) -> LinkStatus {
        LinkStatus { working: self.working(now), pace: self.pace, retry_pause: self.retry_pause(now) }
    }

    /// Probes the direct paths soon, even if they have failed for long.
    pub(super) fn recheck_direct(&mut self) {
        for path in &mut self.candidates {
            path.needs_recheck |= matches!(path.route.via, Via::Direct(_));
        }
    }

    /// Probes all paths soon, regardless of their traffic.
    pub(super) fn recheck(&mut self) {
        self.sends_since_recheck = 0;
        for path in &mut self.candidates {
            path.needs_recheck = true;
        }
    }

    /// Moves the traffic to the best path that works: the cheapest kind, and then the shortest round trip.
    fn select(&mut self, now: Instant) {
        let rank = |path: &&Candidate| {
            let is_active = self.active.is_some_and(|active| active.via == path.route.via);
            let handicap = if is_active { Duration::ZERO } else { BETTER_BY };
            (path.route.via.cost(), path.round_trip.unwrap_or_default() + handicap)
        };

        if let Some(best) = self.candidates.iter().filter(|path| path.is_alive(now)).min_by_key(rank) {
            self.active = Some(best.route);
        }
    }

    pub(super) fn active(&self) -> Option<Route> {
        self.active
    }

    /// Returns the path in use, unless the peer has been unreachable for long.
    pub(super) fn for_traffic(&self, now: Instant) -> Option<Route> {
        let is_abandoned = self.down_since.is_some_and(|since| now >= since + ABANDON_AFTER);
        if is_abandoned { None } else { self.active }
    }

    /// Returns the path in use if it works.
    pub(super) fn working(&self, now: Instant) -> Option<Via> {
        self.active.map(|route| route.via).filter(|via| self.round_trip(*via, now).is_some())
    }

    /// Returns the round trip of a path that works.
    pub(super) fn round_trip(&self, via: Via, now: Instant) -> Option<Duration> {
        let path = &self.candidates[self.find(via)?];
        if path.is_alive(now) { path.round_trip } else { None }
    }

    /// Forgets all paths, but not how much of its budget the peer has used.
    pub(super) fn clear(&mut self) {
        self.candidates = Vec::new();
        self.active = None;
    }

    fn find(&self, via: Via) -> Option<usize> {
        self.candidates.iter().position(|path| path.route.via == via)
    }
}

#[cfg(test)]
mod tests;
