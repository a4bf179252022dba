//! Path MTU discovery for encrypted datagrams, a simplified RFC 8899 that runs while packets are being sent. Does no
//! I/O.
//!
//! The path MTU can shrink at any time without notice, so every round of probes includes the current size. If that size
//! is not acknowledged, the limit drops and a burst of probes of different sizes searches for the new one. Each
//! acknowledgement takes effect immediately. A lost acknowledgement therefore costs one round trip with small packets,
//! and a shrinking MTU stalls traffic for a few TCP retransmissions.
//!
//! Only single packets measure the MTU, because a virtual link passes a GSO batch whatever the size of its segments. A
//! separate batch of small probes tests whether GSO works.

use std::time::{Duration, Instant};

/// Interval between confirmations while packets are being sent.
const PERIOD: Duration = Duration::from_millis(500);

/// Acknowledgement timeout. A later acknowledgement can still raise the limit.
const ACK_TIMEOUT: Duration = Duration::from_millis(250);

/// Interval between searches for a larger MTU while the limit is below the target.
const RAISE_INTERVAL: Duration = Duration::from_secs(30);

/// Number of probes in a search burst.
const BURST: usize = 16;

/// The search stops at this resolution in bytes.
const RESOLUTION: usize = 8;

/// GSO is considered broken in the NIC or driver after this many consecutive rounds in which only the batch was lost.
const SEGMENTS_LOST: u32 = 3;

/// The size of a probe in a batch. It is below every path's minimum, so its acknowledgement never raises the limit.
pub(super) const BATCH_PROBE: usize = 768;

/// Maximum probes in a batch.
const BATCH_PROBES_MAX: usize = 16;

/// The probes to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProbeRequest {
    /// How many packets of [`BATCH_PROBE`] bytes to send first, in one GSO batch.
    pub(super) batched: usize,
    /// The sizes of the packets to send one at a time.
    pub(super) lengths: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    /// Waiting for confirmation of the current limit.
    Confirming,
    /// Searching with sizes `step` bytes apart. `before` is the size whose loss started the search.
    Searching {
        before: Option<usize>,
        step: usize,
    },
}

/// The path MTU discovery state for one peer. Sizes are pod packet sizes in bytes.
#[derive(Debug)]
pub(super) struct Probe {
    /// The size that every path supports.
    shortest: usize,
    target: usize,
    limit: usize,
    state: State,
    /// The largest acknowledged size in the current round.
    acked: usize,
    /// When to poll again.
    due: Instant,
    raise_at: Instant,
    /// Whether the current round has a batch that is not acknowledged yet.
    awaits_batch: bool,
    segments_lost: u32,
}

impl Probe {
    /// Starts from a path that is known to carry `limit` bytes.
    pub(super) fn new(shortest: usize, limit: usize, target: usize, now: Instant) -> Self {
        let target = target.max(shortest);
        let limit = limit.clamp(shortest, target);
        Self {
            shortest,
            target,
            limit,
            state: State::Idle,
            acked: 0,
            due: now,
            raise_at: now,
            awaits_batch: false,
            segments_lost: 0,
        }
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

    /// Discards the evidence against GSO.
    pub(super) fn forget_lost_batches(&mut self) {
        self.segments_lost = 0;
    }

    /// Handles the acknowledgement of a probe of this size.
    pub(super) fn acked(&mut self, length: usize) {
        if length == BATCH_PROBE {
            self.awaits_batch = false;
            self.segments_lost = 0;
            return;
        }

        self.acked = self.acked.max(length);
        self.limit = self.limit.max(length.min(self.target));
    }

    /// Handles `EMSGSIZE` from the outgoing device.
    pub(super) fn on_too_long(&mut self, now: Instant) {
        if self.limit > self.shortest {
            self.start_round(State::Confirming, now);
            self.due = now;
        }
    }

    /// Returns the probes to send now, if any.
    pub(super) fn poll(&mut self, now: Instant) -> Option<ProbeRequest> {
        if now < self.due {
            return None;
        }

        if self.state != State::Idle {
            if let Some(search) = self.finish_round(now) {
                return Some(search);
            }

            // After a quiet period the result is stale, and the next round is already due.
            self.state = State::Idle;
            self.due += PERIOD - ACK_TIMEOUT;
            if now < self.due {
                return None;
            }
        }

        if self.limit < self.target && now >= self.raise_at {
            return Some(self.search(None, self.target, now));
        }

        Some(self.confirm(now))
    }

    /// Probes the current limit twice, so that one lost packet does not lower it.
    fn confirm(&mut self, now: Instant) -> ProbeRequest {
        self.start_round(State::Confirming, now);

        self.request(vec![self.limit; 2])
    }

    /// Adds a GSO batch to a round's single probes. Every round has a batch. Otherwise the late acknowledgements of
    /// rounds without one would count against GSO.
    fn request(&mut self, lengths: Vec<usize>) -> ProbeRequest {
        self.awaits_batch = true;

        // The whole batch exceeds the MTU, so a device that fails to split it drops it.
        let batched = (self.limit / BATCH_PROBE + 1).min(BATCH_PROBES_MAX);
        ProbeRequest { batched, lengths }
    }

    /// Evaluates a round's acknowledgements, and starts a search if the path MTU is not yet known.
    fn finish_round(&mut self, now: Instant) -> Option<ProbeRequest> {
        // The current limit was not acknowledged, so fall back to the largest size that was.
        if self.acked < self.limit {
            let before = match self.state {
                State::Searching { before, .. } => before,
                _ => Some(self.limit),
            };
            self.limit = self.acked.max(self.shortest);
            return Some(self.search(before, self.target, now));
        }

        // The limit is confirmed. A batch that was lost in the same round counts against GSO.
        let State::Searching { step, .. } = self.state else {
            self.segments_lost = self.segments_lost.saturating_add(self.awaits_batch.into());
            return None;
        };

        let is_coarse = step > RESOLUTION && self.limit < self.target;
        is_coarse.then(|| self.search(None, self.limit + step, now))
    }

    fn start_round(&mut self, state: State, now: Instant) {
        self.state = state;
        self.acked = 0;
        self.awaits_batch = false;
        self.due = now + ACK_TIMEOUT;
    }

    /// Starts a search between the confirmed limit and `to`. `before` is the size whose loss started the search. It is
    /// probed again, in case the loss had another cause.
    fn search(&mut self, before: Option<usize>, to: usize, now: Instant) -> ProbeRequest {
        let to = to.min(self.target);
        if to == self.target {
            self.raise_at = now + RAISE_INTERVAL;
        }
        let step = to.saturating_sub(self.limit).div_ceil(BURST - 1);
        let mut lengths: Vec<usize> = (0..BURST).map(|index| (self.limit + step * index).min(to)).collect();
        lengths.extend(before);
        lengths.sort_unstable();
        lengths.dedup();

        self.start_round(State::Searching { before, step }, now);
        self.request(lengths)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Simulates `millis` ms of traffic on a path with the given MTU, which drops GSO packets unless `segments` is set.
    /// Returns the final limit.
    fn run(probe: &mut Probe, now: &mut Instant, millis: u64, path_mtu: usize, segments: bool) -> usize {
        for _ in 0..millis {
            *now += Duration::from_millis(1);
            let Some(request) = probe.poll(*now) else { continue };

            if segments {
                probe.acked(BATCH_PROBE);
            }
            request.lengths.into_iter().filter(|length| *length <= path_mtu).for_each(|length| probe.acked(length));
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

    /// A path that delays acknowledgements, and silently drops large packets and a share of the others.
    struct Path {
        rng: StdRng,
        now: Instant,
        mtu: usize,
        loss: f64,
        round_trip: Duration,
        acks: Vec<(Instant, usize)>,
    }

    impl Path {
        /// Sends a pod's packet after a pause. Nothing else polls the probe.
        fn send_after(&mut self, pause: Duration, probe: &mut Probe) {
            self.now += pause;
            for (_, length) in self.acks.extract_if(.., |(arrival, _)| *arrival <= self.now) {
                probe.acked(length);
            }

            let Some(request) = probe.poll(self.now) else { return };
            for length in std::iter::repeat_n(BATCH_PROBE, request.batched).chain(request.lengths) {
                if length <= self.mtu && !self.rng.random_bool(self.loss) {
                    self.acks.push((self.now + self.round_trip, length));
                }
            }
        }
    }

    #[test]
    fn any_series_of_changes_is_followed_within_three_retransmissions() {
        for seed in 0..300 {
            let mut rng = StdRng::seed_from_u64(seed);
            let target = if rng.random() { 1414 } else { 8914 };
            let round_trip = Duration::from_millis(rng.random_range(0..700));
            let loss = if rng.random() { 0.0 } else { 0.3 };

            let now = Instant::now();
            let mut path =
                Path { rng: StdRng::seed_from_u64(!seed), now, mtu: target, loss, round_trip, acks: Vec::new() };
            let mut probe = Probe::new(1172, target, target, now);

            for change in 0..20 {
                // Busy, sparse or almost no traffic leaves the probe in an arbitrary state.
                let longest_pause = [50, 1000, 60_000][rng.random_range(0..3)];
                for _ in 0..rng.random_range(0..20) {
                    path.send_after(Duration::from_millis(rng.random_range(0..longest_pause)), &mut probe);
                    assert!(probe.limit() <= path.mtu, "seed {seed}, before change {change}: {probe:?}");
                }

                path.mtu = rng.random_range(1172..=target);
                if probe.limit() > path.mtu && rng.random_bool(0.2) {
                    probe.on_too_long(path.now);
                }

                let retransmission_timeout = round_trip + Duration::from_millis(200);
                for backoff in [0, 1, 2, 4] {
                    path.send_after(retransmission_timeout * backoff, &mut probe);
                }
                assert!(probe.limit() <= path.mtu, "seed {seed}, change {change}: {probe:?}");
            }
        }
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
        probe.on_too_long(now);
        assert_eq!(run(&mut probe, &mut now, 2, 1300, true), 1291, "EMSGSIZE takes effect immediately");
    }

    #[test]
    fn late_acknowledgements_do_not_count_against_gso() {
        for delay in [1100, 1600, 2100, 3100].map(Duration::from_millis) {
            let start = Instant::now();
            let mut probe = Probe::new(1172, 1414, 1414, start);
            let mut in_flight = std::collections::VecDeque::new();

            for elapsed in (0..120_000).step_by(10).map(Duration::from_millis) {
                while let Some((_, length)) = in_flight.pop_front_if(|(arrival, _)| *arrival <= elapsed) {
                    probe.acked(length);
                }
                if let Some(request) = probe.poll(start + elapsed) {
                    let lengths = std::iter::repeat_n(BATCH_PROBE, request.batched).chain(request.lengths);
                    in_flight.extend(lengths.map(|length| (elapsed + delay, length)));
                }

                assert!(!probe.loses_segments(), "a delay of {delay:?}, after {elapsed:?}");
            }
        }
    }
}
