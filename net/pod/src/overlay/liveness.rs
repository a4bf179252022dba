//! Detects dead overlay peers.
//!
//! Each side sends an encrypted, unacknowledged heartbeat twice a second. A pod packet also counts as one. If a
//! heartbeat is late, the peer is probed repeatedly with packets that QUIC acknowledges. Packet loss alone therefore
//! does not mark a peer dead, and versions that send no heartbeats still work.

use std::time::Duration;

use net_cluster::cipher::{Kind, OVERHEAD};
use tokio::time::sleep;

use super::engine::Engine;
use super::peers::Slot;
use super::tunnel::Tunnel;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// A peer is probed after this long without a packet.
const PROBE_AFTER: Duration = Duration::from_millis(600);

const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// Minimum number of unanswered probes. After this machine was paused, all peers appear idle.
const MIN_PROBES: u32 = 12;

/// A peer is dead after this long without a packet, plus one round trip. The goal is to stop using its endpoints within
/// 2 s.
const DEAD_AFTER: Duration = Duration::from_millis(1750);

impl Engine {
    /// Sends heartbeats to a peer, and returns when the peer is dead.
    pub(super) async fn heartbeat_until_dead(&self, slot: &Slot) {
        loop {
            clock::tick(HEARTBEAT_INTERVAL).await;
            let Some(tunnel) = slot.open_tunnel() else { continue };
            self.send_heartbeat(&tunnel);
            if slot.idle_time() >= PROBE_AFTER && !responds_to_probes(slot, &tunnel).await {
                return;
            }
        }
    }

    fn send_heartbeat(&self, tunnel: &Tunnel) {
        let Some(sealed) = tunnel.sealer() else { return };
        let mut datagram = [0; OVERHEAD];
        sealed.seal(Kind::Heartbeat, &mut datagram);
        self.port.post(sealed.path(), &datagram);
    }
}

async fn responds_to_probes(slot: &Slot, tunnel: &Tunnel) -> bool {
    let (before, mut probes) = (tunnel.acknowledgements(), 0);
    while !is_dead(slot.idle_time(), probes, tunnel.connection().rtt()) {
        tunnel.send_liveness_probe();
        probes += 1;
        sleep(PROBE_INTERVAL).await;
        if tunnel.acknowledgements() != before {
            slot.mark_alive();
        }
        if slot.idle_time() < PROBE_AFTER {
            return true;
        }
    }
    false
}

fn is_dead(idle: Duration, probes: u32, round_trip: Duration) -> bool {
    probes >= MIN_PROBES && idle >= DEAD_AFTER + round_trip
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_dead_only_after_enough_probes_and_time() {
        // Idle time in ms, probes sent, round-trip time in ms.
        let rows = [
            ("no response to probes", 1751, 13, 1, true),
            ("not idle for long enough", 1700, 22, 1, false),
            ("this machine was paused", 60_000, 1, 1, false),
            ("the response may still be in flight", 2000, 20, 600, false),
        ];
        for (what, idle, probes, round_trip, expect) in rows {
            let [idle, round_trip] = [idle, round_trip].map(Duration::from_millis);
            assert_eq!(is_dead(idle, probes, round_trip), expect, "{what}");
        }
    }
}
