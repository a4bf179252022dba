//! The overlay's liveness signal, which detects dead peers (ADR 135).
//!
//! Each side sends encrypted, unacknowledged heartbeats. If one is late, or a pod packet gets nothing in return, the peer
//! is probed with packets that QUIC acknowledges. Packet loss alone therefore does not mark a peer dead, and the two
//! sides need not agree on the interval. [`super::quality`] measures the loss.

use std::sync::Arc;
use std::time::Duration;

use net_cluster::cipher::{HEADER, Kind, OVERHEAD};
use net_cluster::{Pace, Router};
use tokio::time::{Instant, sleep};

use super::engine::Engine;
use super::peers::Slot;
use super::tunnel::Tunnel;

/// Interval between checks, and between heartbeats within a site.
pub(super) const TICK: Duration = Duration::from_millis(500);

/// Heartbeat interval between sites. A node is unreachable for up to this long after its NAT has lost the mapping.
const DISTANT_INTERVAL: Duration = Duration::from_secs(5);

/// A peer in the same site or in use is probed after this long without a packet.
const PROBE_AFTER: Duration = Duration::from_millis(600);

const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// The router searches for a detour once probes have been unanswered for this long, plus one round trip.
const DETOUR_AFTER: Duration = Duration::from_millis(150);

/// Minimum number of unanswered probes. After this machine was paused, all peers appear idle.
const MIN_PROBES: u32 = 12;

/// The same for a line that was idle. The probes are the router's first sign of trouble, and it needs time to change
/// paths. A mobile modem may also have to wake up.
const MIN_PROBES_AFTER_IDLE: u32 = 50;

/// A peer is dead after this long without a packet, plus one round trip. The goal is to stop using its endpoints within
/// 2 s.
const DEAD_AFTER: Duration = Duration::from_millis(1750);

impl Engine {
    /// Sends heartbeats to a peer, and returns when the peer is dead.
    pub(super) async fn heartbeat_until_dead(&self, slot: &Slot) {
        let mut sent_at = Instant::now();
        loop {
            clock::tick(TICK).await;
            let Some(tunnel) = slot.open_tunnel() else { continue };
            let pace = self.router.pace(slot.id);
            let now = Instant::now();

            // A line that is in use is measured at each tick. The interval is rounded to the nearest one.
            let is_in_use = slot.take_sent() && pace != Pace::Metered;
            let is_due = is_in_use || now + TICK / 2 >= sent_at + heartbeat_interval(pace);

            let fitness = *self.fitness.own.borrow();
            let payloads = slot.meter.lock().poll(is_due, fitness, self.fitness.now());
            for payload in payloads {
                self.send_heartbeat(&tunnel, &payload);
                sent_at = now;
            }

            if let Some(probes) = probes_needed(pace, slot.idle_time(), slot.awaits_response())
                && !responds_to_probes(&self.router, slot, &tunnel, probes).await
            {
                return;
            }
        }
    }

    fn send_heartbeat(&self, tunnel: &Tunnel, payload: &[u8]) {
        let Some(sealer) = tunnel.sealer() else { return };

        let mut datagram = vec![0; OVERHEAD + payload.len()];
        datagram[HEADER..][..payload.len()].copy_from_slice(payload);
        sealer.seal(Kind::Heartbeat, &mut datagram);
        self.port.post(tunnel.path(), &datagram);
    }
}

fn heartbeat_interval(pace: Pace) -> Duration {
    match pace {
        Pace::Local => TICK,
        Pace::Distant => DISTANT_INTERVAL,
        Pace::Metered => Pace::METERED_INTERVAL,
    }
}

/// Returns how many probes the peer must miss to be dead, or `None` if there is no reason to probe it.
fn probes_needed(pace: Pace, idle: Duration, awaits_response: bool) -> Option<u32> {
    if idle < PROBE_AFTER {
        return None;
    }

    let was_busy = awaits_response && idle < PROBE_AFTER + TICK;
    if pace == Pace::Local || was_busy {
        return Some(MIN_PROBES);
    }

    let is_late = idle >= heartbeat_interval(pace) + PROBE_AFTER;
    (awaits_response || is_late).then_some(MIN_PROBES_AFTER_IDLE)
}

/// Probes the peer until any packet arrives from it. Returns `false` once it counts as dead, which takes at least
/// `probes_left` probes.
async fn responds_to_probes(router: &Arc<Router>, slot: &Slot, tunnel: &Tunnel, mut probes_left: u32) -> bool {
    let acknowledgements = tunnel.acknowledgements();
    let detour_at = Instant::now() + DETOUR_AFTER + tunnel.round_trip();

    while !is_dead(slot.idle_time(), probes_left, tunnel.round_trip()) {
        tunnel.send_liveness_probe();
        probes_left = probes_left.saturating_sub(1);
        sleep(PROBE_INTERVAL).await;

        if tunnel.acknowledgements() != acknowledgements {
            slot.mark_alive();
        }
        if slot.idle_time() < PROBE_AFTER {
            return true;
        }
        if Instant::now() >= detour_at {
            router.suspect(slot.id);
        }
    }
    false
}

fn is_dead(idle: Duration, probes_left: u32, round_trip: Duration) -> bool {
    probes_left == 0 && idle >= DEAD_AFTER + round_trip
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_line_is_probed_when_a_heartbeat_is_late_or_on_first_use() {
        // The pace, the idle time in ms, and whether a pod packet is unanswered.
        let rows = [
            (Pace::Local, 500, true, None),
            (Pace::Local, 700, false, Some(MIN_PROBES)),
            (Pace::Distant, 700, true, Some(MIN_PROBES)),
            (Pace::Distant, 5200, false, None),
            (Pace::Distant, 5700, false, Some(MIN_PROBES_AFTER_IDLE)),
            (Pace::Metered, 25_200, false, None),
            (Pace::Metered, 3000, true, Some(MIN_PROBES_AFTER_IDLE)),
        ];
        for (pace, idle, awaits_response, expected) in rows {
            assert_eq!(probes_needed(pace, Duration::from_millis(idle), awaits_response), expected, "{pace:?} {idle}");
        }
    }

    #[test]
    fn peer_is_dead_only_after_enough_probes_and_time() {
        // Idle time in ms, probes left, round-trip time in ms.
        let rows = [
            ("no response to probes", 1751, 0, 1, true),
            ("not idle for long enough", 1700, 0, 1, false),
            ("this machine was paused", 60_000, 11, 1, false),
            ("the response may still be in flight", 2000, 0, 600, false),
        ];
        for (what, idle, probes, round_trip, expect) in rows {
            let [idle, round_trip] = [idle, round_trip].map(Duration::from_millis);
            assert_eq!(is_dead(idle, probes, round_trip), expect, "{what}");
        }
    }
}
