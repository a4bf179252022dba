//! Finds the paths that lose or delay packets, and whether this node's own link is the cause (ADR 170).
//!
//! Heartbeats carry sequence numbers and timestamps, so each end knows a path's loss and delay in both directions. They
//! also carry the sender's fitness. A suspicious path gets more heartbeats, and a healthy one only a few more bytes.

mod heartbeat;
pub(super) mod meter;
mod outliers;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use membership_core::fitness::Fitness;
use net_cluster::{NodeId, Pace};
use tokio::sync::watch;
use tokio::time::Instant;

use self::meter::Meter;
use self::outliers::{OutlierDetector, Path};
use super::OverlayPeer;
use super::engine::Engine;
use super::liveness::TICK;

/// What the heartbeats show about the peers and the paths to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathQuality {
    /// The fitness that each peer reports. Members of release 0.4.0 are missing.
    pub reports: BTreeMap<NodeId, Fitness>,
    /// The peers that respond, but over a path that is much worse than the others.
    pub impaired: BTreeSet<NodeId>,
    /// Whether this node's own link is what makes its paths bad.
    pub is_outlier: bool,
}

/// The channels between an overlay and the owner of the node's fitness.
#[derive(Clone, Debug)]
pub struct FitnessExchange {
    /// Set this to the fitness that heartbeats should carry.
    pub own: watch::Sender<Fitness>,
    /// The overlay publishes its findings here.
    pub quality: watch::Sender<PathQuality>,
    origin: Instant,
}

impl Default for FitnessExchange {
    fn default() -> Self {
        Self { own: watch::Sender::default(), quality: watch::Sender::default(), origin: Instant::now() }
    }
}

impl FitnessExchange {
    /// Returns the time as the meters count it.
    pub(super) fn now(&self) -> Duration {
        self.origin.elapsed()
    }
}

impl Engine {
    /// Evaluates the paths at each tick, while there are any. Never returns.
    pub(super) async fn evaluate_paths(&self, mut peers: watch::Receiver<Vec<OverlayPeer>>) -> Infallible {
        let mut detector = OutlierDetector::default();

        loop {
            clock::tick(TICK).await;
            let now = self.fitness.now();
            let slots = self.directory.slots();

            let mut paths = Vec::with_capacity(slots.len());
            for slot in &slots {
                let pace = self.router.pace(slot.id);
                let Some(reading) = slot.meter.lock().read(pace, now) else { continue };
                paths.push(Path { peer: slot.id, pace, is_up: slot.open_tunnel().is_some(), reading });
            }

            let evaluation = detector.evaluate(self.me, &paths, now);
            for slot in &slots {
                let feedback = evaluation.feedback.get(&slot.id).copied().unwrap_or_default();
                let mut meter = slot.meter.lock();
                meter.request = feedback.request;
                meter.reference = feedback.reference;
            }

            if *self.fitness.quality.borrow() != evaluation.quality {
                self.fitness.quality.send_replace(evaluation.quality);
            }

            // Without peers there are no heartbeats either, so each tick would wake the thread for nothing.
            if slots.is_empty() && *self.fitness.quality.borrow() == PathQuality::default() {
                // If the sender is gone, the ticks continue.
                let _ = peers.wait_for(|peers| peers.iter().any(|peer| peer.id != self.me)).await;
            }
        }
    }
}

/// Treats the input as a peer's heartbeats, each after a byte with its length and the time since the last. For fuzzing.
pub(super) fn measure_heartbeats(mut bytes: &[u8]) {
    let mut meter = Meter::default();
    let mut detector = OutlierDetector::default();
    let mut now = Duration::ZERO;

    while let Some((header, rest)) = bytes.split_first()
        && let Some((payload, rest)) = rest.split_at_checked(usize::from(header & 0xf))
    {
        bytes = rest;
        now += TICK * u32::from(header >> 4);

        meter.on_heartbeat(payload, Pace::Local, now);
        meter.poll(true, Fitness::default(), now);

        let path = |reading| Path { peer: NodeId(1), pace: Pace::Local, is_up: true, reading };
        let evaluation = detector.evaluate(NodeId(0), meter.read(Pace::Local, now).map(path).as_slice(), now);
        assert!(!evaluation.quality.is_outlier, "one peer has ejected this node");
    }
}
