//! Path MTU discovery for encrypted datagrams, a simplified RFC 8899 that runs while packets are being sent. Does no
//! I/O.
//!
//! The path MTU can shrink at any time without notice, so the current size is confirmed periodically. If a confirmation
//! is not acknowledged, the limit drops to the minimum and a burst of probes of different sizes searches for the new
//! one. Each acknowledgement takes effect immediately. A lost acknowledgement therefore costs one round trip with small
//! packets, and a shrinking MTU stalls traffic no longer than a TCP retransmission.

use std::time::{Duration, Instant};

/// Interval between confirmations while packets are being sent.
const PERIOD: Duration = Duration::from_millis(500);

/// Acknowledgement timeout. A later acknowledgement can still raise the limit.
const PATIENCE: Duration = Duration::from_millis(250);

/// Interval between searches for a larger MTU while the limit is below the target.
const WIDEN: Duration = Duration::from_secs(30);

/// Number of probes in a search burst.
const VOLLEY: usize = 16;

/// The search stops at this resolution in bytes.
const CLOSE: usize = 8;

/// GSO is considered broken in the NIC or driver after this many consecutive losses of GSO probes whose size passed as
/// single packets.
const SEGMENTS_LOST: u32 = 3;

/// The probes to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// Two packets of this size in one GSO batch, which is how most traffic is sent.
    Still(usize),
    /// One packet of each size.
    Which(Vec<usize>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Quiet,
    /// Waiting for confirmation of the current limit.
    Asked,
    /// Searching with sizes `step` bytes apart. `before` is the size whose loss started the search.
    Sought {
        before: Option<usize>,
        step: usize,
    },
}

/// The path MTU discovery state for one peer. Sizes are pod packet sizes in bytes.
#[derive(Debug)]
pub(super) struct Probe {
    /// The size that every path supports.
    shortest: usize,
    wanted: usize,
    limit: usize,
    state: State,
    /// The largest acknowledged size in the current round.
    heard: usize,
    /// When to poll again.
    due: Instant,
    widen_at: Instant,
    segments_lost: u32,
}

impl Probe {
    /// Starts from a path that is known to carry `limit` bytes.
    pub(super) fn new(shortest: usize, limit: usize, wanted: usize, now: Instant) -> Self {
        let limit = limit.clamp(shortest, wanted.max(shortest));
        Self { shortest, wanted, limit, state: State::Quiet, heard: 0, due: now, widen_at: now, segments_lost: 0 }
    }

    /// Returns the current path MTU.
    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns when to call [`poll`](Self::poll) again, if packets are being sent then.
    pub(super) fn due(&self) -> Instant {
        self.due
    }

    /// Returns whether GSO should be disabled.
    pub(super) fn loses_segments(&self) -> bool {
        self.segments_lost >= SEGMENTS_LOST
    }

    /// Handles the acknowledgement of a probe of this size.
    pub(super) fn heard(&mut self, length: usize) {
        self.heard = self.heard.max(length);
        self.limit = self.limit.max(length.min(self.wanted));
    }

    /// Handles `EMSGSIZE` from the outgoing device.
    pub(super) fn refused(&mut self, now: Instant) {
        if self.limit > self.shortest {
            (self.state, self.heard, self.due) = (State::Asked, 0, now);
        }
    }

    /// Returns the probes to send now, if any.
    pub(super) fn ask(&mut self, now: Instant) -> Option<Question> {
        if now < self.due {
            return None;
        }
        match self.state {
            State::Asked if self.heard < self.limit => {
                let before = std::mem::replace(&mut self.limit, self.shortest);
                Some(self.seek(Some(before), self.wanted, now))
            }
            State::Sought { before, .. } if self.heard == 0 => Some(self.seek(before, self.wanted, now)),
            State::Sought { before, step } => {
                self.segments_lost = match before {
                    Some(before) if self.heard >= before => self.segments_lost + 1,
                    Some(_) => 0,
                    None => self.segments_lost,
                };
                if step > CLOSE && self.limit < self.wanted {
                    return Some(self.seek(None, self.limit + step, now));
                }
                self.rest(now)
            }
            State::Asked => {
                self.segments_lost = 0;
                self.rest(now)
            }
            State::Quiet if self.limit < self.wanted && now >= self.widen_at => Some(self.seek(None, self.wanted, now)),
            State::Quiet => {
                (self.state, self.heard, self.due) = (State::Asked, 0, now + PATIENCE);
                Some(Question::Still(self.limit))
            }
        }
    }

    fn rest(&mut self, now: Instant) -> Option<Question> {
        (self.state, self.due) = (State::Quiet, now + PERIOD - PATIENCE);
        None
    }

    /// Starts a search between the confirmed limit and `to`.
    fn seek(&mut self, before: Option<usize>, to: usize, now: Instant) -> Question {
        let to = to.min(self.wanted);
        if to == self.wanted {
            self.widen_at = now + WIDEN;
        }
        let step = to.saturating_sub(self.limit).div_ceil(VOLLEY - 1);
        let mut lengths: Vec<usize> = (0..VOLLEY).map(|place| (self.limit + step * place).min(to)).collect();
        lengths.extend(before);
        lengths.sort_unstable();
        lengths.dedup();
        (self.state, self.heard, self.due) = (State::Sought { before, step }, 0, now + PATIENCE);
        Question::Which(lengths)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `millis` ms of traffic on a path with the given MTU, which drops GSO packets unless `segments` is set.
    /// Returns the final limit.
    fn run(probe: &mut Probe, now: &mut Instant, millis: u64, width: usize, segments: bool) -> usize {
        for _ in 0..millis {
            *now += Duration::from_millis(1);
            match probe.ask(*now) {
                Some(Question::Still(length)) if length <= width && segments => probe.heard(length),
                Some(Question::Which(lengths)) => {
                    lengths.into_iter().filter(|length| *length <= width).for_each(|length| probe.heard(length));
                }
                _ => {}
            }
        }
        probe.limit()
    }

    #[test]
    fn limit_follows_path_mtu() {
        let mut now = Instant::now();
        let mut probe = Probe::new(1172, 1414, 1414, now);
        assert_eq!(run(&mut probe, &mut now, 2_000, 9000, true), 1414);
        let narrow = run(&mut probe, &mut now, 900, 1300, true);
        assert!((1290..=1300).contains(&narrow), "{narrow}");
        assert!(run(&mut probe, &mut now, 60_000, 1300, true) >= narrow, "the limit is stable");
        assert_eq!(run(&mut probe, &mut now, 31_000, 9000, true), 1414, "the path MTU grew");
        assert!(!probe.loses_segments());
    }

    #[test]
    fn starts_at_minimum_and_grows_immediately() {
        let mut now = Instant::now();
        let mut probe = Probe::new(1172, 1162, 8914, now);
        assert_eq!(probe.limit(), 1172);
        assert_eq!(run(&mut probe, &mut now, 1, 9000, true), 8914);
        let mut probe = Probe::new(1172, 1162, 8914, now);
        let found = run(&mut probe, &mut now, 2_000, 1450, true);
        assert!((1434..=1450).contains(&found), "{found}");
    }

    #[test]
    fn keeps_probing_dead_path_at_minimum() {
        let mut now = Instant::now();
        let mut probe = Probe::new(1172, 1414, 1414, now);
        assert_eq!(run(&mut probe, &mut now, 10_000, 0, true), 1172);
        assert_eq!(run(&mut probe, &mut now, 300, 9000, true), 1414);
    }

    #[test]
    fn detects_nic_that_drops_gso_packets() {
        let mut now = Instant::now();
        let mut probe = Probe::new(1172, 1414, 1414, now);
        assert_eq!(run(&mut probe, &mut now, 4_000, 9000, false), 1414);
        assert!(probe.loses_segments());
        let mut probe = Probe::new(1172, 1414, 1414, now);
        probe.refused(now);
        assert_eq!(run(&mut probe, &mut now, 2, 1300, true), 1291, "EMSGSIZE takes effect immediately");
    }
}
