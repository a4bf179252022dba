//! Schedules hole punching for one link. Does no I/O.
//!
//! A probe that reaches a router before its own side has sent anything can leave a connection tracking entry there,
//! which makes the router map that side to another port. The receiver of an offer therefore first sends packets that
//! expire on the way, and a failed attempt is repeated only after such an entry has expired.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Interval between repetitions of an offer that was not answered.
const OFFER_INTERVAL: Duration = Duration::from_secs(1);

/// Linux forgets an unanswered UDP flow after 30 s, and probing takes a few more.
const FIRST_PAUSE: Duration = Duration::from_secs(35);

/// The pause doubles up to this limit.
const LONGEST_PAUSE: Duration = Duration::from_secs(280);

/// The doublings that reach that limit.
const MAX_DOUBLINGS: u32 = 3;

/// An attempt has failed if it has found no path after this long.
const FAILED_AFTER: Duration = Duration::from_secs(3);

/// The state of hole punching while a link has no direct path.
#[derive(Debug, Default)]
pub(super) struct Punch {
    /// This node's candidates in the last attempt. New ones justify a new attempt at once.
    candidates: Vec<SocketAddr>,
    attempts: u32,
    first_attempt: Option<Instant>,
    next_offer: Option<Instant>,
}

impl Punch {
    /// Returns the hop limit for an offer, if one is due. Attempts alternate between one router and two.
    pub(super) fn poll(&mut self, candidates: &[SocketAddr], now: Instant) -> Option<u8> {
        if candidates.iter().any(|address| !self.candidates.contains(address)) {
            *self = Self { candidates: candidates.to_vec(), ..Self::default() };
        }

        if self.next_offer.is_some_and(|at| now < at) {
            return None;
        }
        self.next_offer = Some(now + OFFER_INTERVAL);

        let routers_to_pass = if self.attempts.is_multiple_of(2) { 1 } else { 2 };
        // A packet passes one router fewer than its hop limit.
        Some(routers_to_pass + 1)
    }

    /// Records that this node has started to probe, whichever side made the offer.
    pub(super) fn on_attempt(&mut self, now: Instant) {
        // When both sides offer at once, each probes twice.
        if self.next_offer.is_none_or(|at| at <= now + OFFER_INTERVAL) {
            self.attempts += 1;
        }
        self.first_attempt.get_or_insert(now);

        let doublings = self.attempts.saturating_sub(1).min(MAX_DOUBLINGS);
        let pause = FIRST_PAUSE * (1 << doublings);
        self.next_offer = Some(now + pause.min(LONGEST_PAUSE));
    }

    pub(super) fn has_failed(&self, now: Instant) -> bool {
        self.first_attempt.is_some_and(|at| now >= at + FAILED_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_quiet_after_an_attempt_unless_the_candidates_change() {
        let mut punch = Punch::default();
        let start = Instant::now();
        let mut offers = Vec::new();
        for second in 0..120 {
            let now = start + Duration::from_secs(second);
            let candidate = SocketAddr::from(([192, 0, 2, 1], if second < 110 { 1 } else { 2 }));
            // The first offer is lost.
            if let Some(hops) = punch.poll(&[candidate], now).filter(|_| second > 0) {
                offers.push((second, hops));
                punch.on_attempt(now);
                punch.on_attempt(now);
            }
        }
        assert_eq!(offers, [(1, 2), (36, 3), (106, 2), (110, 2)]);
    }
}
