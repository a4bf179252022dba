//! Settles which node holds an address while nodes on one link cannot reach each other. Does no I/O.
//!
//! Each claimant probes the address with its priority. A holder responds only if its own priority is higher, and a
//! claimant that gets a response yields. Other machines respond to every probe, so they always win.

use std::time::Duration;

use tokio::time::Instant;

/// How many times an address is announced, in case a packet is lost.
const ANNOUNCE_COUNT: u32 = 3;

/// Interval between announcements, and between probes.
const INTERVAL: Duration = Duration::from_secs(1);

/// Interval between the probes of a holder in the majority, which rarely has to yield.
const MAJORITY_INTERVAL: Duration = Duration::from_secs(10);

/// How long a claimant waits for a response. A later one still makes it yield.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(50);

/// Another holder is gone if it has not responded for this long, which is two probes.
const HOLDER_TIMEOUT: Duration = Duration::from_millis(1900);

/// This node's claim to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// All nodes on the link are in contact, so they agree.
    Agreed,
    /// A node that is out of contact may hold the address.
    Contested(Priority),
}

/// The strength of a claim. Fields are compared in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Priority {
    /// Whether the node reaches an endpoint, or has only just lost one.
    pub(super) is_served: bool,
    /// Whether the node is in contact with most nodes on the link, including itself.
    pub(super) has_majority: bool,
    /// The start of the node's rank in the election, after two zeros if the node is ejected.
    pub(super) rank: [u8; 4],
}

/// The content of a claimant's probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Probe {
    pub(super) priority: Priority,
    /// Whether neighbours may have cached the sender's hardware address.
    pub(super) is_holder: bool,
}

/// The packets to send for an address, in this order.
#[derive(Debug, Default)]
pub(super) struct Step {
    pub(super) announce: bool,
    pub(super) probe: Option<Probe>,
}

/// The state of one claim.
#[derive(Debug)]
pub(super) struct Claimant {
    claim: Claim,
    is_holder: bool,
    /// Whether the next step decides, instead of probing first.
    has_probed: bool,
    last_response: Option<Instant>,
    announcements_left: u32,
    next_step: Option<Instant>,
}

impl Claimant {
    pub(super) fn new(claim: Claim, now: Instant) -> Self {
        // The majority announces without delay. That also corrects an access point that responds for the dead holder.
        let has_probed = matches!(claim, Claim::Contested(priority) if priority.has_majority);

        Self { claim, is_holder: false, has_probed, last_response: None, announcements_left: 0, next_step: Some(now) }
    }

    pub(super) fn next_step(&self) -> Option<Instant> {
        self.next_step
    }

    pub(super) fn is_holder(&self) -> bool {
        self.is_holder
    }

    pub(super) fn set_claim(&mut self, claim: Claim, now: Instant) {
        if self.claim != claim {
            self.claim = claim;
            self.last_response = None;
            self.announce_again(now);
        }
    }

    pub(super) fn announce_again(&mut self, now: Instant) {
        self.announcements_left = ANNOUNCE_COUNT;
        self.has_probed = false;
        self.next_step = Some(now);
    }

    /// Returns whether to respond to a request for the address.
    pub(super) fn on_request(&mut self, probe: Option<Probe>, now: Instant) -> bool {
        let Some(probe) = probe else { return self.is_holder };
        let is_outranked = matches!(self.claim, Claim::Contested(priority) if priority <= probe.priority);
        if !self.is_holder || is_outranked {
            return false;
        }

        // The weaker node has held the address too, so neighbours may have cached its hardware address.
        if probe.is_holder {
            self.announce_again(now);
        }
        true
    }

    /// Records that another machine has responded to a probe.
    pub(super) fn on_response(&mut self, now: Instant) {
        if self.claim != Claim::Agreed {
            self.is_holder = false;
            self.has_probed = false;
            self.last_response = Some(now);
            self.next_step = Some(now + INTERVAL);
        }
    }

    /// Returns the packets that are due.
    pub(super) fn step(&mut self, now: Instant) -> Step {
        if self.next_step.is_none_or(|time| time > now) {
            return Step::default();
        }

        let Claim::Contested(priority) = self.claim else {
            let announce = self.hold();
            self.next_step = announce.then_some(now + INTERVAL);
            return Step { announce, probe: None };
        };

        // A probe precedes every announcement, because this node's link may have just come back.
        if !self.has_probed {
            self.has_probed = true;
            self.next_step = Some(now + RESPONSE_TIMEOUT);
            return Step { announce: false, probe: Some(Probe { priority, is_holder: self.is_holder }) };
        }

        self.has_probed = false;
        self.next_step = Some(now + INTERVAL);
        if self.last_response.is_some_and(|time| now < time + HOLDER_TIMEOUT) {
            return Step::default();
        }

        let announce = self.hold();
        if !announce && priority.has_majority {
            self.next_step = Some(now + MAJORITY_INTERVAL);
        }

        // If there is a stronger holder after all, this probe makes it repair the neighbours' caches.
        Step { announce, probe: announce.then_some(Probe { priority, is_holder: true }) }
    }

    /// Takes or keeps the address. Returns whether to announce it.
    fn hold(&mut self) -> bool {
        if !self.is_holder {
            self.is_holder = true;
            self.announcements_left = ANNOUNCE_COUNT;
        }

        let announce = self.announcements_left > 0;
        self.announcements_left = self.announcements_left.saturating_sub(1);
        announce
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contested(is_served: bool, has_majority: bool, rank: u8) -> Claim {
        Claim::Contested(Priority { is_served, has_majority, rank: [rank; 4] })
    }

    /// Runs the nodes on one link for 20 s. Returns the index of the last one that announced the address.
    fn run(nodes: &mut [Claimant], now: &mut Instant) -> Option<usize> {
        let mut cached = None;
        for _ in 0..2000 {
            *now += Duration::from_millis(10);
            for index in 0..nodes.len() {
                let Step { announce, probe } = nodes[index].step(*now);
                if announce {
                    cached = Some(index);
                }
                if probe.is_some() && nodes.iter_mut().any(|node| node.on_request(probe, *now)) {
                    nodes[index].on_response(*now);
                }
            }
        }
        cached
    }

    #[test]
    fn strongest_claim_holds_until_its_node_dies() {
        let cases = [
            ("two nodes", contested(true, false, 9), contested(true, false, 1)),
            ("the majority", contested(true, true, 1), contested(true, false, 9)),
            ("the side with endpoints", contested(true, false, 1), contested(false, true, 9)),
            ("a holder that always responds", Claim::Agreed, contested(true, true, 9)),
        ];

        for (case, winner, loser) in cases {
            // These nodes have been alone on the link, and hold the address already.
            for holders in [&[][..], &[1], &[0, 1]] {
                let mut now = Instant::now();
                let mut nodes = [winner, loser].map(|claim| Claimant::new(claim, now));
                for &index in holders {
                    run(&mut nodes[index..=index], &mut now);
                }

                assert_eq!(run(&mut nodes, &mut now), Some(0), "{case} {holders:?}");
                assert_eq!(nodes.each_ref().map(Claimant::is_holder), [true, false], "{case} {holders:?}");
                assert_eq!(run(&mut nodes, &mut now), None, "{case}: the announcements end");
                assert!(run(&mut nodes[1..], &mut now).is_some(), "{case}: the survivor takes over");
            }
        }
    }

    #[test]
    fn majority_announces_at_once_and_agreed_holder_goes_idle() {
        let mut now = Instant::now();
        assert!(Claimant::new(contested(true, true, 1), now).step(now).announce);
        assert!(!Claimant::new(contested(true, false, 1), now).step(now).announce);

        let mut nodes = [Claimant::new(Claim::Agreed, now)];
        run(&mut nodes, &mut now);
        assert_eq!(nodes[0].next_step(), None);
    }
}
