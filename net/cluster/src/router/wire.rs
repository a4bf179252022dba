//! The router's datagrams. **Stable wire format.** The first byte distinguishes them from each other, from QUIC and
//! from the datagrams in [`crate::crypto::cipher`].
//!
//! | First byte | Contents |
//! |---|---|
//! | 10, 11 | An [`Envelope`], followed by any other datagram |
//! | 12 | A QUIC packet of a link's handshake |
//! | 13 | A [`Signal`] in bincode, encrypted as in [`crate::crypto::cipher`] |
//! | 14, 15 | Like 10 and 11, with [`Addressing::Plain`] |

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::NodeId;
use crate::crypto::cipher::Kind;
use crate::rpc::codec::{self, Malformed};

/// The first byte of a handshake packet.
pub(super) const HANDSHAKE: u8 = 12;

/// The first byte of a [`Signal`].
pub(super) const SIGNAL: u8 = Kind::Signal as u8;

/// The highest first byte of the router's datagrams.
const LAST_KIND: u8 = Direction::From as u8 + Addressing::Plain as u8;

/// Size of an [`Envelope`] with its tag. QUIC's 1,200 bytes then fit the smallest IPv6 path.
pub(super) const ENVELOPE: usize = AUTHENTICATED + TAG;

/// Size of the fields that an envelope's tag covers.
pub(super) const AUTHENTICATED: usize = 20;

/// Size of an envelope's tag, a truncated GMAC.
pub(super) const TAG: usize = 12;

/// Maximum addresses in a [`Signal::Punch`].
pub(super) const CANDIDATES_MAX: usize = 8;

/// Maximum size of an encoded signal.
const SIGNAL_MAX: usize = 256;

/// A ping is padded to this size, which no pong exceeds, so that a forged source address amplifies nothing.
const PING_PADDING: usize = 24;

/// Returns whether a datagram is for the router.
pub(super) fn is_routed(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| (Direction::To as u8..=LAST_KIND).contains(first))
}

/// The address by which the endpoints at both ends know each other. Its value is added to an envelope's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Addressing {
    /// The link's virtual address.
    Virtual = 0,
    /// The member's own address, for a datagram that takes a detour.
    Plain = 4,
}

/// What the member in an envelope is to the enclosed datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// Its destination. The receiver is asked to relay it.
    To = 10,
    /// Its origin. The receiver is the destination.
    From = 11,
}

/// The header for one hop: kind (1 byte), key ID (3), counter (8) and member (8), big-endian, then the tag.
///
/// The enclosed datagram is encrypted end to end, so the tag only proves that a member sent the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) direction: Direction,
    pub(super) addressing: Addressing,
    pub(super) key: u32,
    pub(super) counter: u64,
    pub(super) member: NodeId,
}

impl Envelope {
    /// Parses the start of a datagram that encloses at least one byte.
    pub(super) fn read(datagram: &[u8]) -> Option<Self> {
        if datagram.len() <= ENVELOPE {
            return None;
        }

        let (&[first, key_high, key_middle, key_low], rest) = datagram.split_first_chunk()?;
        let addressing = if first > SIGNAL { Addressing::Plain } else { Addressing::Virtual };
        let kind = first - addressing as u8;
        let direction = [Direction::To, Direction::From].into_iter().find(|direction| *direction as u8 == kind)?;
        let key = u32::from_be_bytes([0, key_high, key_middle, key_low]);

        let (counter, rest) = rest.split_first_chunk()?;
        let member = NodeId(u64::from_be_bytes(*rest.first_chunk()?));
        Some(Self { direction, addressing, key, counter: u64::from_be_bytes(*counter), member })
    }

    pub(super) fn to_bytes(self) -> [u8; AUTHENTICATED] {
        let mut bytes = [0; AUTHENTICATED];
        bytes[0] = self.direction as u8 + self.addressing as u8;
        // The key ID has only three bytes on the wire.
        bytes[1..4].copy_from_slice(&self.key.to_be_bytes()[1..]);
        bytes[4..12].copy_from_slice(&self.counter.to_be_bytes());
        bytes[12..].copy_from_slice(&self.member.0.to_be_bytes());
        bytes
    }
}

/// A message between the two ends of a link. Variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Signal {
    /// Tests one path.
    Ping {
        /// Random, so that only the real holder of an address can respond.
        nonce: [u8; 8],
        /// Whether the sender has traffic for this link, as opposed to keeping it up for the receiver.
        in_use: bool,
        padding: [u8; PING_PADDING],
    },
    /// Responds to a ping, on the path that the ping took.
    Pong {
        nonce: [u8; 8],
        /// The ping's source address, if it arrived over plain UDP.
        observed: Option<SocketAddr>,
    },
    /// One step of hole punching, with the addresses at which the sender may be reachable.
    Punch { step: Step, candidates: Vec<SocketAddr> },
    /// Asks whether the receiver can relay to the member with this ID. There is no response if it cannot.
    DetourQuery { to: u64 },
    /// The sender reaches that member in one hop, and relays to it.
    DetourOffer { to: u64 },
}

/// The steps of hole punching, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// Asks the receiver to open its NAT with packets that expire after this many hops.
    Offer { hops: u8 },
    /// The sender's NAT is open, so the receiver may probe it.
    Answer,
    /// The sender has probed, which opened its own NAT.
    Confirm,
}

impl Signal {
    pub(super) fn ping(nonce: [u8; 8], in_use: bool) -> Self {
        Self::Ping { nonce, in_use, padding: [0; PING_PADDING] }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        match codec::decode::<_, SIGNAL_MAX>(bytes)? {
            Self::Punch { candidates, .. } if candidates.len() > CANDIDATES_MAX => Err(Malformed),
            signal => Ok(signal),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_samples_stay_readable() {
        let envelope = Envelope {
            direction: Direction::To,
            addressing: Addressing::Virtual,
            key: 0x01_0203,
            counter: 4,
            member: NodeId(5),
        };
        let bytes = [10, 1, 2, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 5];
        assert_eq!(envelope.to_bytes(), bytes);
        assert_eq!(Envelope::read(&[&bytes[..], &[0; TAG + 1]].concat()), Some(envelope));
        assert_eq!(Envelope::read(&[&bytes[..], &[0; TAG]].concat()), None, "it encloses nothing");
        let punch = Signal::Punch { step: Step::Offer { hops: 2 }, candidates: vec!["192.0.2.1:80".parse().unwrap()] };
        assert_eq!(Signal::decode(&[2, 0, 2, 1, 0, 192, 0, 2, 1, 80]), Ok(punch));

        let detour = Envelope { addressing: Addressing::Plain, ..envelope };
        assert_eq!(Envelope::read(&[&[14], &bytes[1..], &[0; TAG + 1]].concat()), Some(detour));
        assert_eq!(Signal::decode(&[3, 5]), Ok(Signal::DetourQuery { to: 5 }));
        assert_eq!(Signal::decode(&[4, 5]), Ok(Signal::DetourOffer { to: 5 }));
    }

    #[test]
    fn pong_is_no_larger_than_ping_and_candidates_are_limited() {
        let address: SocketAddr = "[2001:db8::1]:65535".parse().unwrap();
        let pong = Signal::Pong { nonce: [1; 8], observed: Some(address) };
        assert!(pong.encode().len() <= Signal::ping([1; 8], true).encode().len());
        let punch = |count| Signal::Punch { step: Step::Answer, candidates: vec![address; count] }.encode();
        assert_eq!(
            [CANDIDATES_MAX, CANDIDATES_MAX + 1].map(|count| Signal::decode(&punch(count)).is_ok()),
            [true, false]
        );
    }
}
