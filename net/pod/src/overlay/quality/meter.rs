//! Measures the loss and delay of the path to one peer from its heartbeats. Does no I/O. Times are durations since an
//! arbitrary fixed instant.

use std::collections::VecDeque;
use std::time::Duration;

use membership_core::fitness::Fitness;
use net_cluster::Pace;

use super::heartbeat::{Heartbeat, Scrutiny};

/// The score at which a path is bad if the others are perfect. For loss, that is 13 of 64 heartbeats, or 20%.
pub(super) const BAD_SCORE: u8 = 13;

/// Longer delays all get this score, so that no path stands out on a network that is very slow for everyone.
const MAX_SCORE: u8 = 100;

/// Consecutive losses count as at most this many. An outage is not loss, and liveness handles it.
const GAP_MAX: u8 = 4;

/// This many losses among the last eight heartbeats start closer measuring. Single ones are common between sites.
const SUSPICIOUS_LOSSES: u32 = 2;

/// The delay is the minimum of this many round trips. A busy host delays some of them, whereas a slow line or a
/// standing queue delays all.
const ROUND_TRIPS: usize = 5;

/// How far the delay must exceed twice the path's usual round trip to get [`BAD_SCORE`]. The line between two sites
/// has long queues whenever it is busy.
const LOCAL_TOLERANCE: Duration = Duration::from_millis(200);
const DISTANT_TOLERANCE: Duration = Duration::from_millis(750);

/// The usual round trip is the shortest one so far. It rises by 1 ms a minute, because routes change, but not above a
/// limit, so that a line that stays broken never becomes usual.
const BASELINE_DRIFT_DIVISOR: u32 = 60_000;
const BASELINE_DRIFT_LIMIT: Duration = Duration::from_millis(400);

/// How long a path is measured closely after a suspicious heartbeat.
const SCRUTINY_TIME: Duration = Duration::from_secs(3);

/// The heartbeats in a train, and the padded size of each. A padded train takes 170 ms at 128 kbit/s.
const TRAIN_LENGTH: usize = 4;
const PADDED_BYTES: usize = 600;

/// The state of one path.
#[derive(Debug, Default)]
pub(in crate::overlay) struct Meter {
    next_sequence: u8,
    /// The peer's last heartbeat. `None` if it measures nothing.
    latest: Option<Received>,
    /// Whether a gap after [`Self::latest`] means loss. The peer may have restarted with the tunnel.
    is_sequence_known: bool,
    /// The peer's last heartbeat with a timestamp.
    last_timed: Option<Received>,
    /// One bit for each of the peer's last heartbeats, which is set if it was lost. The newest is the lowest.
    losses: u64,
    round_trips: VecDeque<Duration>,
    baseline: Option<Baseline>,
    loss_suspected_until: Duration,
    delay_suspected_until: Duration,
    /// What this node tells the peer.
    pub(super) request: Scrutiny,
    pub(super) reference: u8,
    sent_fitness: Fitness,
}

#[derive(Clone, Copy, Debug)]
struct Received {
    heartbeat: Heartbeat,
    at: Duration,
}

/// The usual round trip at one time.
#[derive(Clone, Copy, Debug)]
struct Baseline {
    round_trip: Duration,
    at: Duration,
}

/// What is known about a path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// 0 for a perfect path. It grows with the loss in the worse direction, or with the delay.
    pub(super) score: u8,
    /// The score of the peer's best other path.
    pub(super) peer_reference: u8,
    /// How closely the path should be measured, from this node's own evidence.
    pub(super) suspicion: Scrutiny,
    pub(super) peer_fitness: Fitness,
    /// The time since the peer's last heartbeat.
    pub(super) age: Duration,
}

/// Returns a time as it is sent. It wraps around after 65 s, which is longer than any interval between heartbeats.
fn timestamp(time: Duration) -> u16 {
    time.as_millis() as u16
}

impl Meter {
    /// Prepares for a new tunnel.
    pub(in crate::overlay) fn on_new_tunnel(&mut self) {
        self.is_sequence_known = false;
        self.last_timed = None;
    }

    /// Takes the payload of a heartbeat from the peer.
    pub(in crate::overlay) fn on_heartbeat(&mut self, payload: &[u8], pace: Pace, now: Duration) {
        let Some(heartbeat) = Heartbeat::decode(payload) else {
            self.latest = None;
            return;
        };

        if let Some(latest) = self.latest.filter(|_| self.is_sequence_known) {
            // A heartbeat that was overtaken has been counted as lost, and its content is outdated.
            let behind = latest.heartbeat.sequence.wrapping_sub(heartbeat.sequence);
            if usize::from(behind) < TRAIN_LENGTH {
                self.losses &= !(1 << behind);
                return;
            }

            self.record_gap(heartbeat.sequence.wrapping_sub(latest.heartbeat.sequence) - 1, now);
        }

        let received = Received { heartbeat, at: now };
        self.latest = Some(received);
        self.is_sequence_known = true;

        if heartbeat.timestamp != 0 {
            self.last_timed = Some(received);
        }
        if heartbeat.echo != 0 {
            // Rounding can put the echo slightly in the future.
            let millis = timestamp(now).wrapping_sub(heartbeat.echo).cast_signed().max(0).unsigned_abs();
            self.record_round_trip(Duration::from_millis(millis.into()), pace, now);
        }
    }

    /// Records a received heartbeat that follows `gap` lost ones.
    fn record_gap(&mut self, gap: u8, now: Duration) {
        let lost = gap.min(GAP_MAX);
        self.losses = (self.losses << lost | ((1 << lost) - 1)) << 1;

        if lost > 0 && (self.losses & 0xff).count_ones() >= SUSPICIOUS_LOSSES {
            self.loss_suspected_until = now + SCRUTINY_TIME;
        }
    }

    fn record_round_trip(&mut self, round_trip: Duration, pace: Pace, now: Duration) {
        if self.round_trips.len() == ROUND_TRIPS {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(round_trip);

        let usual = self.baseline.map_or(round_trip, |baseline| {
            let drifted = baseline.round_trip + now.saturating_sub(baseline.at) / BASELINE_DRIFT_DIVISOR;
            drifted.min(BASELINE_DRIFT_LIMIT.max(baseline.round_trip)).min(round_trip)
        });
        self.baseline = Some(Baseline { round_trip: usual, at: now });

        if self.delay_score(round_trip, pace) >= BAD_SCORE / 4 {
            self.delay_suspected_until = now + SCRUTINY_TIME;
        }
    }

    fn delay_score(&self, round_trip: Duration, pace: Pace) -> u8 {
        let Some(baseline) = self.baseline else { return 0 };
        let tolerance = if pace == Pace::Local { LOCAL_TOLERANCE } else { DISTANT_TOLERANCE };

        let excess = round_trip.saturating_sub(baseline.round_trip * 2);
        let score = excess.as_millis() * u128::from(BAD_SCORE) / tolerance.as_millis();
        score.min(MAX_SCORE.into()) as u8
    }

    fn lost(&self) -> u8 {
        self.losses.count_ones() as u8
    }

    /// Returns `None` if the peer measures nothing, or has sent no heartbeat yet.
    pub(super) fn read(&self, pace: Pace, now: Duration) -> Option<Reading> {
        let Received { heartbeat, at } = self.latest?;

        let loss_score = self.lost().max(heartbeat.lost);
        let delay_score = self.round_trips.iter().min().map_or(0, |shortest| self.delay_score(*shortest, pace));

        // Padding would make a line between sites look slow that has always been thin.
        let is_slow = now < self.delay_suspected_until;
        let suspicion = if is_slow && pace == Pace::Local {
            Scrutiny::PaddedTrains
        } else if is_slow || now < self.loss_suspected_until || loss_score > BAD_SCORE / 2 {
            Scrutiny::Trains
        } else {
            Scrutiny::Idle
        };

        Some(Reading {
            score: loss_score.max(delay_score).min(MAX_SCORE),
            peer_reference: heartbeat.reference,
            suspicion,
            peer_fitness: heartbeat.fitness,
            age: now.saturating_sub(at),
        })
    }

    /// Returns the payloads to send at this tick. `is_due` says whether liveness needs a heartbeat.
    pub(in crate::overlay) fn poll(&mut self, is_due: bool, fitness: Fitness, now: Duration) -> Vec<Vec<u8>> {
        // The request of a peer that has gone quiet must not keep trains running.
        let recent = self.latest.filter(|latest| now < latest.at + SCRUTINY_TIME);
        let scrutiny = self.request.max(recent.map_or(Scrutiny::Idle, |latest| latest.heartbeat.request));

        let count = match scrutiny {
            Scrutiny::Idle if is_due || fitness != self.sent_fitness => 1,
            Scrutiny::Idle => 0,
            Scrutiny::Trains | Scrutiny::PaddedTrains => TRAIN_LENGTH,
        };
        self.sent_fitness = fitness;

        let mut payloads = Vec::new();
        for index in 1..=count {
            // Only the last of a train has waited behind the others.
            let mut payload = self.next_heartbeat(index == count, now).encode();
            if scrutiny == Scrutiny::PaddedTrains {
                payload.resize(PADDED_BYTES, 0);
            }
            payloads.push(payload);
        }
        payloads
    }

    fn next_heartbeat(&mut self, is_timed: bool, now: Duration) -> Heartbeat {
        let sequence = self.next_sequence;
        self.next_sequence = sequence.wrapping_add(1);

        let echo = |timed: Received| timed.heartbeat.timestamp.wrapping_add(timestamp(now.saturating_sub(timed.at)));
        Heartbeat {
            sequence,
            timestamp: if is_timed { timestamp(now) } else { 0 },
            echo: self.last_timed.filter(|_| is_timed).map_or(0, echo),
            request: self.request,
            lost: self.lost(),
            reference: self.reference,
            fitness: self.sent_fitness,
        }
    }
}
