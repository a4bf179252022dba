//! The liveness state of one pair of members: when to send a heartbeat, when to probe, and when to give up on a
//! connection. Does no I/O.

use std::time::{Duration, Instant};

use super::Pace;
use crate::Protocol;

/// Interval between polls, and between heartbeats on a LAN.
pub(super) const TICK: Duration = Duration::from_millis(500);

/// Heartbeat interval of a non-voter in a large cluster.
const LARGE_INTERVAL: Duration = Duration::from_secs(1);

/// Heartbeat interval between sites, and wherever the receiver makes no urgent decision about the sender.
const SLOW_INTERVAL: Duration = Duration::from_secs(3);

/// Heartbeat interval between non-voters while a voter reports who is reachable. Each has a few gossip neighbors.
const NEIGHBOR_INTERVAL: Duration = Duration::from_secs(15);

/// Other traffic replaces heartbeats for at most this long, because only heartbeats carry the digest.
const DIGEST_INTERVAL: Duration = Duration::from_secs(10);

/// How long a member without any connection stays responsive.
const DISCONNECTED_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection is probed once it has waited this long for an acknowledgement.
const ACK_OVERDUE: Duration = Duration::from_secs(1);

/// A connection is closed once it has waited this long, plus three round trips.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The same for a connection that carries API clients' connections, which must survive a network drop of 8 s.
const PIPE_ACK_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection is closed if its estimate of the round trip exceeds this. A packet that is in flight while a virtual
/// machine is suspended yields a sample of hours. QUIC then paces its packets by that estimate, and so hardly sends any.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(20);

/// One direction of a pair.
#[derive(Clone, Copy, Debug)]
pub(super) struct Direction {
    pub(super) from_voter: bool,
    pub(super) to_voter: bool,
}

impl Direction {
    /// Returns the interval between heartbeats.
    pub(super) fn interval(self, pace: Pace, is_large_cluster: bool, reaches_voter: bool) -> Duration {
        match pace {
            Pace::Metered => Pace::METERED_INTERVAL,
            _ if reaches_voter && !self.from_voter && !self.to_voter => NEIGHBOR_INTERVAL,
            Pace::Distant => SLOW_INTERVAL,
            Pace::Local => match (self.from_voter, self.to_voter) {
                (false, false) => SLOW_INTERVAL,
                (true, false) if is_large_cluster => SLOW_INTERVAL,
                (false, true) if is_large_cluster => LARGE_INTERVAL,
                _ => TICK,
            },
        }
    }
}

/// The heartbeat intervals of a pair, as seen from this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intervals {
    pub(super) outgoing: Duration,
    pub(super) incoming: Duration,
}

impl Intervals {
    /// Returns how long the peer may send nothing before it is probed. Each end sees its traffic up to a tick late,
    /// which must not cause probes on a slow line.
    fn probe_after(self) -> Duration {
        let slack = if self.incoming < SLOW_INTERVAL { TICK * 4 / 5 } else { TICK * 5 / 2 };
        self.incoming + slack
    }

    /// Returns how long the peer may send nothing before it is unresponsive. A probe always comes first.
    fn timeout(self) -> Duration {
        let slack = if self.incoming < SLOW_INTERVAL { TICK * 2 } else { TICK * 6 };
        self.incoming + slack
    }
}

/// Identifies the set of connections that one end has open with the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Digest(pub(super) u64);

/// The result of a poll.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) send_heartbeat: bool,
    /// Whether to probe all connections.
    pub(super) probe: bool,
    pub(super) is_responsive: bool,
}

/// The recent contact with one member, over all connections.
#[derive(Debug)]
pub(super) struct Pair {
    received_at: Instant,
    sent_at: Instant,
    last_heartbeat: Option<(Instant, Digest)>,
    /// The peer's digest, until the next poll compares it.
    peer_digest: Option<Digest>,
}

impl Pair {
    /// Starts after a first authenticated packet.
    pub(super) fn new(now: Instant) -> Self {
        Self { received_at: now, sent_at: now, last_heartbeat: None, peer_digest: None }
    }

    pub(super) fn received_at(&self) -> Instant {
        self.received_at
    }

    pub(super) fn on_received(&mut self, at: Instant) {
        self.received_at = self.received_at.max(at);
    }

    pub(super) fn on_sent(&mut self, at: Instant) {
        self.sent_at = self.sent_at.max(at);
    }

    pub(super) fn on_digest(&mut self, digest: Digest) {
        self.peer_digest = Some(digest);
    }

    /// Makes the next poll send a heartbeat.
    pub(super) fn request_heartbeat(&mut self) {
        self.last_heartbeat = None;
    }

    /// Decides whether to send a heartbeat or to probe, and whether the member is responsive. Call this once per
    /// [`TICK`]. `digest` is `None` if no connection is open.
    pub(super) fn poll(&mut self, intervals: Intervals, digest: Option<Digest>, now: Instant) -> Plan {
        let idle = now.saturating_duration_since(self.received_at);
        let Some(digest) = digest else {
            let is_responsive = idle < intervals.timeout().min(DISCONNECTED_TIMEOUT);
            return Plan { is_responsive, ..Plan::default() };
        };

        let send_heartbeat = self.is_heartbeat_due(intervals.outgoing, digest, now);
        if send_heartbeat {
            self.sent_at = now;
            self.last_heartbeat = Some((now, digest));
        }

        // A connection that only one end still has would otherwise stay open forever, with a watch waiting on it.
        let disagrees = self.peer_digest.take().is_some_and(|theirs| theirs != digest);
        let probe = disagrees || idle >= intervals.probe_after();

        Plan { send_heartbeat, probe, is_responsive: idle < intervals.timeout() }
    }

    /// A heartbeat is due if the digest has changed, nothing was sent for `interval`, or other traffic has replaced
    /// heartbeats for too long.
    fn is_heartbeat_due(&self, interval: Duration, digest: Digest, now: Instant) -> bool {
        let Some((heartbeat_at, last_digest)) = self.last_heartbeat else { return true };
        let due = (self.sent_at + interval).min(heartbeat_at + interval.max(DIGEST_INTERVAL));

        // Round to the nearest tick.
        digest != last_digest || now + TICK / 2 >= due
    }
}

/// A connection's QUIC frame counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Frames {
    /// Authenticated frames from the peer.
    pub(super) received: u64,
    /// Frames that the peer must acknowledge, including retransmissions.
    pub(super) sent: u64,
    pub(super) acks_sent: u64,
}

/// What to do with a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Keep,
    Probe,
    Close,
}

/// The progress of one connection. It can fail while the others work, for example if it uses another address.
///
/// Its times are sums of ticks, so a pause of this process does not count against the peer.
#[derive(Debug, Default)]
pub(super) struct Progress {
    frames: Frames,
    /// Time since a frame arrived.
    pub(super) idle: Duration,
    /// How long a response has been outstanding.
    waiting: Option<Duration>,
    is_pipe: bool,
}

impl Progress {
    pub(super) fn of(protocol: Option<Protocol>) -> Self {
        Self { is_pipe: protocol == Some(Protocol::Pipe), ..Self::default() }
    }

    /// Takes the counters once per [`TICK`], and credits their changes to the pair. `since` is the previous tick.
    pub(super) fn observe(&mut self, frames: Frames, pair: &mut Pair, since: Instant) {
        let before = std::mem::replace(&mut self.frames, frames);
        let has_sent = frames.sent != before.sent;
        if has_sent || frames.acks_sent != before.acks_sent {
            pair.on_sent(since);
        }

        if frames.received != before.received {
            pair.on_received(since);
            self.idle = Duration::ZERO;
            self.waiting = None;
            return;
        }

        self.idle += TICK;
        if let Some(waiting) = &mut self.waiting {
            *waiting += TICK;
        } else if has_sent {
            self.waiting = Some(Duration::ZERO);
        }
    }

    /// Returns whether a packet and its retransmissions have had no response, so that a detour is worth a search.
    pub(super) fn is_stalled(&self, round_trip: impl FnOnce() -> Duration) -> bool {
        self.waiting.is_some_and(|waiting| waiting >= TICK.max(round_trip() * 3))
    }

    /// Decides by how long a response has been outstanding. A probe starts that wait if there is none yet.
    pub(super) fn decide(&mut self, wants_probe: bool, round_trip: Duration) -> Verdict {
        let waiting = self.waiting.unwrap_or_default();
        let timeout = if self.is_pipe { PIPE_ACK_TIMEOUT } else { ACK_TIMEOUT };
        if waiting >= timeout + round_trip * 3 || round_trip > ROUND_TRIP_MAX {
            return Verdict::Close;
        }

        if wants_probe || waiting >= ACK_OVERDUE {
            self.waiting = Some(waiting);
            return Verdict::Probe;
        }

        Verdict::Keep
    }
}

#[cfg(test)]
mod tests;
