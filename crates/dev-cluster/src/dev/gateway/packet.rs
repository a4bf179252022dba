//! Reads and writes the few IPv4 packets that the gateway handles itself (RFC 791, 768 and 792).

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4};

const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;

/// The length of an IP header without options, and of a UDP or ICMP header.
const IP_HEADER: usize = 20;
const SHORT_HEADER: usize = 8;

/// The flag for more fragments, and the fragment offset.
const FRAGMENT_BITS: u16 = 0x3fff;

/// The position of the flags in a TCP header, and two of them.
const TCP_FLAGS: usize = 13;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// ICMP types.
const ECHO_REPLY: u8 = 0;
const UNREACHABLE: u8 = 3;
const ECHO_REQUEST: u8 = 8;

/// The codes of [`UNREACHABLE`].
const NO_NETWORK: u8 = 0;
const NO_HOST: u8 = 1;
const NO_PORT: u8 = 3;

/// How much of a packet an ICMP error repeats: the longest IP header and eight more bytes.
const QUOTE_MAX: usize = 68;

const TIME_TO_LIVE: u8 = 64;

/// The two ends of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Endpoints {
    pub(super) source: SocketAddrV4,
    pub(super) destination: SocketAddrV4,
}

impl Endpoints {
    /// Returns the endpoints of a reply.
    pub(super) fn reversed(self) -> Self {
        Self { source: self.destination, destination: self.source }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Packet<'a> {
    /// For an echo, both ports are its identifier.
    pub(super) endpoints: Endpoints,
    pub(super) content: Content<'a>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Content<'a> {
    /// The first segment of a TCP connection.
    Syn,
    /// A UDP payload.
    Datagram(&'a [u8]),
    /// An ICMP message with its header.
    EchoRequest(&'a [u8]),
    EchoReply(&'a [u8]),
}

impl<'a> Packet<'a> {
    /// Returns `None` for a fragment, a malformed packet, or any other content.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let header: &[u8; IP_HEADER] = bytes.first_chunk()?;
        let header_length = usize::from(header[0] & 0x0f) * 4;
        if header[0] >> 4 != 4 || header_length < IP_HEADER || word(header, 6) & FRAGMENT_BITS != 0 {
            return None;
        }

        let body = bytes.get(header_length..usize::from(word(header, 2)))?;
        let (start, rest): (&[u8; SHORT_HEADER], _) = body.split_first_chunk()?;
        let content = match header[9] {
            TCP if body.get(TCP_FLAGS)? & (SYN | ACK) == SYN => Content::Syn,
            UDP => Content::Datagram(rest),
            ICMP if start[0] == ECHO_REQUEST => Content::EchoRequest(body),
            ICMP if start[0] == ECHO_REPLY => Content::EchoReply(body),
            _ => return None,
        };

        let ports = if header[9] == ICMP { [word(start, 4); 2] } else { [word(start, 0), word(start, 2)] };
        let address = |at: usize| Ipv4Addr::new(header[at], header[at + 1], header[at + 2], header[at + 3]);
        let source = SocketAddrV4::new(address(12), ports[0]);
        let destination = SocketAddrV4::new(address(16), ports[1]);
        Some(Self { endpoints: Endpoints { source, destination }, content })
    }
}

fn word(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

/// Builds a UDP packet. It has no checksum, which IPv4 allows.
pub(super) fn datagram(endpoints: Endpoints, payload: &[u8]) -> Vec<u8> {
    let header = [endpoints.source.port(), endpoints.destination.port(), length(SHORT_HEADER + payload.len()), 0];
    ipv4(endpoints, UDP, &[header.map(u16::to_be_bytes).as_flattened(), payload].concat())
}

/// Builds a packet with a complete ICMP message.
pub(super) fn icmp(endpoints: Endpoints, message: &[u8]) -> Vec<u8> {
    ipv4(endpoints, ICMP, message)
}

/// Returns the part of a packet that an ICMP error repeats.
pub(super) fn quote(packet: &[u8]) -> Vec<u8> {
    packet[..packet.len().min(QUOTE_MAX)].to_vec()
}

/// Builds the ICMP error that gives the sender of a packet with these endpoints the same error as the host had.
pub(super) fn unreachable(endpoints: Endpoints, quote: &[u8], error: &io::Error) -> Vec<u8> {
    let code = match error.kind() {
        ErrorKind::ConnectionRefused => NO_PORT,
        ErrorKind::NetworkUnreachable => NO_NETWORK,
        _ => NO_HOST,
    };

    let mut message = vec![UNREACHABLE, code, 0, 0, 0, 0, 0, 0];
    message.extend(quote);
    let sum = checksum(&message);
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    icmp(endpoints.reversed(), &message)
}

fn ipv4(endpoints: Endpoints, protocol: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![0x45, 0];
    packet.extend(length(IP_HEADER + body.len()).to_be_bytes());
    // The kernel fragments a long packet, and the ID keeps its fragments together.
    packet.extend(rand::random::<u16>().to_be_bytes());
    packet.extend([0, 0, TIME_TO_LIVE, protocol, 0, 0]);
    packet.extend(endpoints.source.ip().octets());
    packet.extend(endpoints.destination.ip().octets());

    let sum = checksum(&packet);
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
    packet.extend(body);
    packet
}

/// The callers' buffers are far smaller than the largest packet.
fn length(bytes: usize) -> u16 {
    u16::try_from(bytes).unwrap_or(u16::MAX)
}

/// Computes the Internet checksum (RFC 1071).
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|pair| u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
    !words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const ENDPOINTS: Endpoints = Endpoints {
        source: SocketAddrV4::new(Ipv4Addr::new(10, 89, 1, 11), 0x1234),
        destination: SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 1), 80),
    };

    #[test]
    fn only_the_first_segment_of_a_connection_is_parsed() {
        for (flags, is_parsed) in [(SYN, true), (SYN | 0xc0, true), (SYN | ACK, false), (ACK, false)] {
            let mut segment = [0; 20];
            segment[..4].copy_from_slice(&[0x12, 0x34, 0, 80]);
            segment[TCP_FLAGS] = flags;

            let expected = is_parsed.then_some(Packet { endpoints: ENDPOINTS, content: Content::Syn });
            assert_eq!(Packet::parse(&ipv4(ENDPOINTS, TCP, &segment)), expected, "{flags:#x}");
        }
    }

    #[test]
    fn fragments_are_not_parsed() {
        for (flags, is_parsed) in [([0x40, 0], true), ([0x20, 0], false), ([0, 1], false)] {
            let mut packet = datagram(ENDPOINTS, b"query");
            packet[6..8].copy_from_slice(&flags);
            assert_eq!(Packet::parse(&packet).is_some(), is_parsed, "{flags:?}");
        }
    }

    #[test]
    fn checksum_matches_the_example_of_rfc_1071() {
        assert_eq!(checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]), !0xddf2);
    }

    proptest! {
        #[test]
        fn datagrams_round_trip_and_errors_have_valid_checksums(payload in vec(any::<u8>(), 0..100)) {
            let packet = datagram(ENDPOINTS, &payload);
            let expected = Packet { endpoints: ENDPOINTS, content: Content::Datagram(&payload) };
            prop_assert_eq!(Packet::parse(&packet), Some(expected));

            let error = unreachable(ENDPOINTS, &quote(&packet), &ErrorKind::ConnectionRefused.into());
            let (header, message) = error.split_at(IP_HEADER);
            prop_assert_eq!([checksum(header), checksum(message)], [0, 0]);
        }

        #[test]
        fn damaged_packets_do_not_panic_and_truncated_ones_are_rejected(
            protocol in prop::sample::select(vec![ICMP, TCP, UDP]),
            body in vec(any::<u8>(), 0..30),
            damage in vec((0..IP_HEADER, any::<u8>()), 0..3),
            cut in 1..IP_HEADER,
        ) {
            let mut packet = ipv4(ENDPOINTS, protocol, &body);
            prop_assert_eq!(Packet::parse(&packet[..packet.len() - cut]), None);

            for (at, byte) in damage {
                packet[at] = byte;
            }
            Packet::parse(&packet);
        }
    }
}
