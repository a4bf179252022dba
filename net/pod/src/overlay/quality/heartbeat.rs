//! The payload of an overlay heartbeat. **Stable wire format.**
//!
//! Missing bytes count as zeros. The fields that are zero on a healthy path come last, and are not sent. Release 0.4.0
//! sends no payload, and ignores it.

use membership_core::fitness::{Faults, Fitness};

/// The size of all fields, and of those that are always sent.
const LENGTH: usize = 10;
const MIN_LENGTH: usize = 5;

/// How closely a path is measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scrutiny {
    /// With the heartbeats that liveness needs anyway.
    #[default]
    Idle = 0,
    /// With a train of heartbeats at each tick.
    Trains = 1,
    /// With padded trains, which take long on a thin line.
    PaddedTrains = 2,
}

/// What one data plane tells another about itself and about the path between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Heartbeat {
    pub(super) sequence: u8,
    /// The sender's clock in milliseconds, or 0 if this heartbeat does not measure the round trip.
    pub(super) timestamp: u16,
    /// The receiver's last timestamp plus the time since it arrived, or 0 if there is none.
    pub(super) echo: u16,
    /// How closely the sender wants the receiver to measure.
    pub(super) request: Scrutiny,
    /// How many of the receiver's last heartbeats were lost.
    pub(super) lost: u8,
    /// The score of the sender's best path to another member.
    pub(super) reference: u8,
    pub(super) fitness: Fitness,
}

impl Heartbeat {
    /// Returns the shortest payload that decodes to this heartbeat.
    pub(super) fn encode(&self) -> Vec<u8> {
        let Self { sequence, timestamp, echo, request, lost, reference, fitness } = *self;

        let mut bytes = vec![sequence];
        bytes.extend(timestamp.to_be_bytes());
        bytes.extend(echo.to_be_bytes());
        bytes.extend([request as u8, lost, reference, fitness.failing.0, fitness.recent.0]);

        while bytes.len() > MIN_LENGTH && bytes.last() == Some(&0) {
            bytes.pop();
        }
        bytes
    }

    /// Returns `None` for the payload of a member that measures nothing.
    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        if payload.len() < MIN_LENGTH {
            return None;
        }

        let bytes: [u8; LENGTH] = std::array::from_fn(|index| payload.get(index).copied().unwrap_or_default());
        let [sequence, timestamp_high, timestamp_low, echo_high, echo_low, request, lost, reference, failing, recent] =
            bytes;

        Some(Self {
            sequence,
            timestamp: u16::from_be_bytes([timestamp_high, timestamp_low]),
            echo: u16::from_be_bytes([echo_high, echo_low]),
            request: match request {
                0 => Scrutiny::Idle,
                2 => Scrutiny::PaddedTrains,
                _ => Scrutiny::Trains,
            },
            lost,
            reference,
            fitness: Fitness { failing: Faults(failing), recent: Faults(recent) },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_version_1() {
        let healthy = Heartbeat { sequence: 1, timestamp: 0x0203, echo: 0x0400, ..Heartbeat::default() };
        let fitness = Fitness { failing: Faults(8), recent: Faults(9) };
        let sick = Heartbeat { request: Scrutiny::PaddedTrains, lost: 6, reference: 7, fitness, ..healthy };

        for (heartbeat, sample) in [(healthy, &[1, 2, 3, 4, 0][..]), (sick, &[1, 2, 3, 4, 0, 2, 6, 7, 8, 9])] {
            assert_eq!(heartbeat.encode(), sample);
            assert_eq!(Heartbeat::decode(sample), Some(heartbeat));
            assert_eq!(Heartbeat::decode(&[sample, &[0; 600]].concat()), Some(heartbeat), "padded");
        }
        assert_eq!(Heartbeat::decode(&[]), None);
    }
}
