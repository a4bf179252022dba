//! Tracks how far a node's events have caught up. A kubelet sends them one at a time, so they can be far behind.

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::json::text;

/// A node that has sent no event for this long has none waiting.
const IDLE_TIME: SignedDuration = SignedDuration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct EventLag {
    /// When the latest event happened, and when it arrived.
    happened: Timestamp,
    arrived: Timestamp,
}

impl EventLag {
    pub(super) fn on_event(&mut self, event: &Value) {
        if event["source"]["component"] == "kubelet" {
            self.happened = text(&event["lastTimestamp"]).parse().unwrap_or_default();
            self.arrived = Timestamp::now();
        }
    }

    /// Returns whether every event from before this time has arrived.
    pub(super) fn has_reached(&self, time: Timestamp) -> bool {
        self.happened > time || Timestamp::now() > self.arrived.max(time) + IDLE_TIME
    }
}
