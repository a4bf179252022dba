//! Detects dead overlay peers.
//!
//! Each side sends an encrypted, unacknowledged heartbeat twice a second. A pod packet also counts as one. If a
//! heartbeat is late, the peer is probed repeatedly with packets that QUIC acknowledges. Packet loss alone therefore
//! does not mark a peer dead, and versions that send no heartbeats still work.

use std::time::Duration;

use tokio::time::sleep;

use super::{engine::Engine, peers::Slot, tunnel::Tunnel};
use net_cluster::cipher::{Kind, OVERHEAD};

const PULSE_PERIOD: Duration = Duration::from_millis(500);

/// A peer is probed after this long without a packet.
const LATE: Duration = Duration::from_millis(600);

const ASK_PERIOD: Duration = Duration::from_millis(50);

/// Minimum number of unanswered probes. After this machine was paused, all peers appear idle.
const QUESTIONS_MIN: u32 = 12;

/// A peer is dead after this long without a packet, plus one round trip. The goal is to stop using its endpoints within
/// 2 s.
const DEAD_AFTER: Duration = Duration::from_millis(1750);

impl Engine {
    /// Sends heartbeats to a peer, and returns when the peer is dead.
    pub(super) async fn until_silent(&self, slot: &Slot) {
        loop {
            clock::tick(PULSE_PERIOD).await;
            let Some(tunnel) = slot.standing() else { continue };
            self.pulse(&tunnel);
            if slot.silence() >= LATE && !answers(slot, &tunnel).await {
                return;
            }
        }
    }

    fn pulse(&self, tunnel: &Tunnel) {
        let Some(sealed) = tunnel.sealed() else { return };
        let mut pulse = [0; OVERHEAD];
        sealed.seal(Kind::Pulse, &mut pulse);
        self.port.post(sealed.way(), &pulse);
    }
}

async fn answers(slot: &Slot, tunnel: &Tunnel) -> bool {
    let (before, mut asked) = (tunnel.acknowledgements(), 0);
    while !is_dead(slot.silence(), asked, tunnel.connection().rtt()) {
        tunnel.ask();
        asked += 1;
        sleep(ASK_PERIOD).await;
        if tunnel.acknowledgements() != before {
            slot.hear();
        }
        if slot.silence() < LATE {
            return true;
        }
    }
    false
}

fn is_dead(silence: Duration, asked: u32, round_trip: Duration) -> bool {
    asked >= QUESTIONS_MIN && silence >= DEAD_AFTER + round_trip
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_dead_only_after_enough_probes_and_time() {
        // Idle time in ms, probes sent, round-trip time in ms.
        let rows = [
            ("silent, and asked", 1751, 13, 1, true),
            ("not for long yet", 1700, 22, 1, false),
            ("this machine stood still", 60_000, 1, 1, false),
            ("the answer may be on its way", 2000, 20, 600, false),
        ];
        for (what, silence, asked, round_trip, expect) in rows {
            let [silence, round_trip] = [silence, round_trip].map(Duration::from_millis);
            assert_eq!(is_dead(silence, asked, round_trip), expect, "{what}");
        }
    }
}
