//! Whether a peer lives. Main function: [`Engine::until_silent`].
//!
//! Each side sends a sealed pulse twice a second, which nobody answers; a pod's packet counts as one. A peer whose pulse is late is asked, many
//! times, by something that QUIC acknowledges. So loss alone kills nobody, and a release that sends no pulses is understood.

use std::time::Duration;

use tokio::time::sleep;

use super::{engine::Engine, peers::Slot, tunnel::Tunnel};
use net_cluster::cipher::{Kind, OVERHEAD};

/// Between two pulses.
const PULSE_PERIOD: Duration = Duration::from_millis(500);

/// Silence from which on a peer is asked.
const LATE: Duration = Duration::from_millis(600);

/// Between two questions.
const ASK_PERIOD: Duration = Duration::from_millis(50);

/// Fewest questions that a peer must have left open: after a pause of this machine all look silent.
const QUESTIONS_MIN: u32 = 12;

/// Silence after which a peer is dead, beside a round trip: its endpoints are to be out of use after 2 s.
const DEAD_AFTER: Duration = Duration::from_millis(1750);

impl Engine {
    /// Shows a peer that this node lives, until the peer does not.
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
    fn only_who_was_asked_and_had_time_to_answer_is_dead() {
        // Milliseconds of silence, questions, milliseconds of a round trip.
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
