//! The paths to one peer: when to probe each, whether it works, and which one carries the traffic. Does no I/O.
//!
//! A path is used only after the peer has echoed a random nonce that was sent on it. A member therefore cannot direct
//! traffic to an address that it does not hold.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::rate::TokenBucket;
use super::usage::Usage;
use crate::{NodeId, Pace};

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

/// How datagrams reach a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Via {
    /// Over UDP to this address.
    Direct(SocketAddr),
    /// Over TLS on a TCP connection with this address.
    Tcp(SocketAddr),
    /// Through this member.
    Relay(NodeId),
}

impl Via {
    /// Lower is better.
    fn cost(self) -> u8 {
        match self {
            Self::Direct(_) => 0,
            Self::Tcp(_) => 1,
            Self::Relay(_) => 2,
        }
    }

    pub(super) fn is_relayed(self) -> bool {
        matches!(self, Self::Relay(_))
    }
}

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
struct Candidate {
    route: Route,
    /// Whether it follows from the topology. Otherwise it was learned, and is dropped when it fails.
    is_standing: bool,
    /// The smoothed round trip, once a probe was answered.
    round_trip: Option<Duration>,
    /// The recent unanswered probes, oldest first.
    probes: VecDeque<([u8; 8], Instant)>,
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

    fn is_exhausted(&self) -> bool {
        let limit = if matches!(self.route.via, Via::Tcp(_)) { TCP_MISSES } else { LEARNED_MISSES };
        !self.is_standing && self.misses >= limit
    }

    /// Returns when the next probe is due, if any, or when an exhausted path is dropped.
    fn due(&self, link: LinkStatus, now: Instant) -> Option<Instant> {
        let Some(last_probe) = self.last_probe else { return Some(now) };
        let round_trip = self.round_trip.unwrap_or_default();
        let is_active = link.working == Some(self.route.via);

        let pause = match self.misses {
            _ if self.is_exhausted() => LINGER,
            0 if is_active && self.needs_recheck => ACTIVE_INTERVAL,
            0 if is_active => ACTIVE_INTERVAL.max(self.usage.probe_due(last_probe, round_trip, link.pace) - last_probe),
            0 => self.needs_recheck.then_some(STANDBY_INTERVAL)?,
            1 => RETRY_INTERVAL.max(round_trip * 3 / 2),
            misses => {
                let backoff = RETRY_INTERVAL * (1 << misses.saturating_sub(MISSES - 1).min(12));
                backoff.min(self.longest_backoff(link)?)
            }
        };
        Some(last_probe + pause)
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

        (self.route.via.cost() < working.cost()).then_some(UPGRADE_INTERVAL)
    }

    fn probe(&mut self, now: Instant) -> [u8; 8] {
        let nonce = rand::random();
        if self.probes.len() > TCP_MISSES as usize {
            self.probes.pop_front();
        }
        self.probes.push_back((nonce, now));

        self.needs_recheck = false;
        self.last_probe = Some(now);
        self.misses = self.misses.saturating_add(1);
        if self.misses == MISSES {
            self.dead_at = Some(now + RETRY_INTERVAL + self.round_trip.unwrap_or_default());
        }
        nonce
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
    /// Sets the paths that follow from the topology.
    pub(super) fn set_standing(&mut self, standing: &[Via]) {
        self.candidates.iter_mut().for_each(|one| one.is_standing = standing.contains(&one.route.via));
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
        let known = self.find(route.via);
        if known.is_some_and(|at| self.candidates[at].is_alive(now))
            || known.is_none() && self.candidates.len() >= PATHS_MAX
            || !self.may_learn(now)
        {
            return false;
        }
        match known.map(|at| &mut self.candidates[at]) {
            Some(known) => {
                (known.route, known.round_trip, known.misses) = (route, None, 0);
                (known.last_probe, known.dead_at) = (None, None);
            }
            None => self.candidates.push(Candidate::new(route, false)),
        }
        true
    }

    /// Records traffic on the path in use.
    pub(super) fn on_sent(&mut self, now: Instant) {
        let Some(at) = self.active.and_then(|route| self.find(route.via)) else { return };
        self.candidates[at].usage.on_sent(now);

        self.sends_since_recheck += 1;
        if self.sends_since_recheck >= RECHECK_AFTER_SENDS {
            self.recheck();
        }
    }

    /// Records authenticated traffic. It never proves a path, because its source address can be forged. Returns whether
    /// a probe is now due, as when the peer's NAT has mapped it to another port.
    pub(super) fn on_received(&mut self, route: Route, now: Instant) -> bool {
        let Some(at) = self.find(route.via) else {
            return matches!(route.via, Via::Direct(_)) && self.learn(route, now);
        };

        self.candidates[at].usage.on_received(now);
        false
    }

    /// Handles a ping. Returns whether a probe is now due.
    pub(super) fn on_ping(&mut self, route: Route, now: Instant) -> bool {
        let is_retry = self.find(route.via).is_some_and(|at| self.candidates[at].usage.on_ping(now));
        if is_retry {
            self.recheck();
        }

        self.learn(route, now) || is_retry
    }

    /// Handles a pong. Returns the path that it proves, and whether that path did not work before.
    pub(super) fn on_pong(&mut self, nonce: [u8; 8], now: Instant) -> Option<(Via, bool)> {
        let (path, sent) = self.candidates.iter_mut().find_map(|path| {
            let at = path.probes.iter().position(|(sent, _)| *sent == nonce)?;
            let (_, sent) = path.probes.drain(..=at).next_back()?;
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
        self.down_since = link.working.is_none().then(|| self.down_since.unwrap_or(now));

        // The other paths may not have been tested for hours, and one of them is about to be needed.
        if self.candidates.iter().any(|path| Some(path.route.via) == link.working && path.misses > 1) {
            self.recheck();
        }

        let is_due = |path: &Candidate| path.due(link, now).is_some_and(|at| at <= now);
        let has_udp = matches!(link.working, Some(Via::Direct(_)));
        self.candidates.retain(|path| {
            // An idle TCP connection closes by itself.
            let is_superseded = has_udp && matches!(path.route.via, Via::Tcp(_));
            !(is_superseded || path.is_exhausted() && is_due(path))
        });

        self.candidates.iter_mut().filter(|path| is_due(path)).map(|path| (path.route, path.probe(now))).collect()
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

    fn recheck(&mut self) {
        self.sends_since_recheck = 0;
        self.candidates.iter_mut().for_each(|path| path.needs_recheck = true);
    }

    fn select(&mut self, now: Instant) {
        let rank = |one: &&Candidate| {
            let is_active = self.active.is_some_and(|active| active.via == one.route.via);
            let handicap = if is_active { Duration::ZERO } else { BETTER_BY };
            (one.route.via.cost(), one.round_trip.unwrap_or_default() + handicap)
        };
        let best = self.candidates.iter().filter(|one| one.is_alive(now)).min_by_key(rank);
        self.active = best.map(|best| best.route).or(self.active);
    }

    pub(super) fn active(&self) -> Option<Route> {
        self.active
    }

    /// Returns the path in use, unless the peer has been unreachable for long.
    pub(super) fn for_traffic(&self, now: Instant) -> Option<Route> {
        self.active.filter(|_| self.down_since.is_none_or(|since| now < since + ABANDON_AFTER))
    }

    /// Returns the path in use if it works.
    pub(super) fn working(&self, now: Instant) -> Option<Via> {
        self.active.map(|route| route.via).filter(|via| self.round_trip(*via, now).is_some())
    }

    /// Returns the round trip of a path that works.
    pub(super) fn round_trip(&self, via: Via, now: Instant) -> Option<Duration> {
        self.find(via).map(|at| &self.candidates[at]).filter(|one| one.is_alive(now))?.round_trip
    }

    /// Forgets all paths, but not how much of its budget the peer has used.
    pub(super) fn clear(&mut self) {
        (self.candidates, self.active) = (Vec::new(), None);
    }

    fn find(&self, via: Via) -> Option<usize> {
        self.candidates.iter().position(|one| one.route.via == via)
    }
}

#[cfg(test)]
mod tests;
