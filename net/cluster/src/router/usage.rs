//! Infers from the traffic on a path whether it needs a probe. Does no I/O.
//!
//! The heartbeats of the layer above normally flow both ways, so a working path needs no probes. If they stop arriving,
//! that layer sends probes and retransmissions, and those go unanswered here.

use std::time::{Duration, Instant};

use crate::Pace;

/// A path is in doubt after this many sends with nothing in return. An acknowledgement and a heartbeat expect none.
const UNANSWERED_MAX: u32 = 3;

/// The shortest wait for a response to the last of them.
const RESPONSE_TIME: Duration = Duration::from_millis(250);

/// Pings that are closer together than this are retries, so the peer does not receive this node's pongs.
const RETRIED_WITHIN: Duration = Duration::from_millis(250);

/// The longest gap in either direction within a site. Detection and failover must beat the overlay's limit of 1.75 s.
const LOCAL_GAP: Duration = Duration::from_millis(600);

/// The same between sites. It exceeds every heartbeat interval, and keeps a NAT mapping of 30 s open.
const DISTANT_GAP: Duration = Duration::from_secs(27);

/// The recent traffic on one path.
#[derive(Debug, Default)]
pub(super) struct Usage {
    sent_at: Option<Instant>,
    received_at: Option<Instant>,
    unanswered: u32,
    doubted_at: Option<Instant>,
    pinged_at: Option<Instant>,
}

impl Usage {
    pub(super) fn on_sent(&mut self, now: Instant) {
        self.sent_at = Some(now);
        self.unanswered = self.unanswered.saturating_add(1);
        if self.unanswered == UNANSWERED_MAX {
            self.doubted_at = Some(now);
        }
    }

    pub(super) fn on_received(&mut self, now: Instant) {
        self.received_at = Some(now);
        self.unanswered = 0;
        self.doubted_at = None;
    }

    /// Records a ping from the peer, and returns whether it is a retry.
    pub(super) fn on_ping(&mut self, now: Instant) -> bool {
        self.pinged_at.replace(now).is_some_and(|before| now < before + RETRIED_WITHIN)
    }

    /// Returns when the path in use needs a probe, unless more traffic comes first.
    pub(super) fn probe_due(&self, last_probe: Instant, round_trip: Duration, pace: Pace) -> Instant {
        let gap = if pace == Pace::Local { LOCAL_GAP } else { DISTANT_GAP };
        // `None` is the minimum, so this is the last probe unless traffic has gone both ways since.
        let used_both_ways = self.sent_at.min(self.received_at).map_or(last_probe, |at| at.max(last_probe));
        let idle_at = used_both_ways + gap;

        match self.doubted_at {
            Some(at) => idle_at.min(at + RESPONSE_TIME.max(round_trip * 3 / 2)),
            None => idle_at,
        }
    }
}
