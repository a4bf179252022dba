//! Parses IPv4 (RFC 791) and IPv6 (RFC 8200) headers and computes the Internet checksum (RFC 1071). Does no I/O.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::headers::{PORTS_LENGTH, tcp, udp, v4, v6};

/// Length of an IPv4 header without options.
pub(super) const V4_HEADER: usize = 20;
/// Length of the IPv6 header.
pub(super) const V6_HEADER: usize = 40;

/// Protocol numbers.
pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;
pub(super) const ICMP_V4: u8 = 1;
pub(super) const ICMP_V6: u8 = 58;

/// Returns the source and destination, or `None` if the packet is not a complete IP packet.
pub(super) fn source_and_destination(packet: &[u8]) -> Option<(IpAddr, IpAddr)> {
    match packet.first()? >> 4 {
        4 if packet.len() >= V4_HEADER => {
            let is_complete =
                usize::from(be16(packet, v4::TOTAL_LENGTH_AT)) == packet.len() && header_v4(packet).is_some();
            let address = |at: usize| Ipv4Addr::from(array::<4>(packet, at)).into();
            is_complete.then(|| (address(v4::SOURCE.start), address(v4::DESTINATION.start)))
        }
        6 if packet.len() >= V6_HEADER => {
            let is_complete = usize::from(be16(packet, v6::PAYLOAD_LENGTH_AT)) + V6_HEADER == packet.len();
            let address = |at: usize| Ipv6Addr::from(array::<16>(packet, at)).into();
            is_complete.then(|| (address(v6::SOURCE.start), address(v6::DESTINATION.start)))
        }
        _ => None,
    }
}

/// Returns the source of a packet from the kernel.
pub(super) fn source(packet: &[u8]) -> Option<IpAddr> {
    match packet.first()? >> 4 {
        4 if packet.len() >= V4_HEADER => Some(Ipv4Addr::from(array::<4>(packet, v4::SOURCE.start)).into()),
        6 if packet.len() >= V6_HEADER => Some(Ipv6Addr::from(array::<16>(packet, v6::SOURCE.start)).into()),
        _ => None,
    }
}

/// Returns the destination of a packet from the kernel.
pub(super) fn destination(packet: &[u8]) -> Option<IpAddr> {
    match packet.first()? >> 4 {
        4 if packet.len() >= V4_HEADER => Some(Ipv4Addr::from(array::<4>(packet, v4::DESTINATION.start)).into()),
        6 if packet.len() >= V6_HEADER => Some(Ipv6Addr::from(array::<16>(packet, v6::DESTINATION.start)).into()),
        _ => None,
    }
}

/// Returns a flow hash that is the same in both directions.
pub(super) fn flow(packet: &[u8]) -> u32 {
    let addresses = match packet.first().map(|first| first >> 4) {
        Some(4) => packet.get(v4::ADDRESSES),
        Some(6) => packet.get(v6::ADDRESSES),
        _ => None,
    };
    let ports =
        Transport::of(packet).map_or(0, |transport| sum(&packet[transport.start..transport.start + PORTS_LENGTH]));
    // Addition is commutative, so swapping the source and the destination gives the same sum.
    let sum = addresses.map_or(0, sum) + ports;

    // Mix the bits so that adjacent ports get different hashes.
    sum.wrapping_mul(0x9e37_79b1) >> 16
}

/// The position of a packet's TCP or UDP header and checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transport {
    /// [`TCP`] or [`UDP`].
    pub(super) protocol: u8,
    /// Offset of the transport header.
    pub(super) start: usize,
    /// Offset of the checksum from the start of the packet.
    pub(super) checksum: usize,
}

impl Transport {
    /// Returns `None` for fragments, other protocols and IPv6 packets with extension headers.
    pub(super) fn of(packet: &[u8]) -> Option<Self> {
        let fragment_bits = v4::MORE_FRAGMENTS | v4::FRAGMENT_OFFSET;
        let (protocol, start) = match packet.first()? >> 4 {
            4 if packet.len() >= V4_HEADER && be16(packet, v4::FRAGMENT_AT) & fragment_bits == 0 => {
                (packet[v4::PROTOCOL_AT], header_v4(packet)?)
            }
            6 if packet.len() >= V6_HEADER => (packet[v6::NEXT_HEADER_AT], V6_HEADER),
            _ => return None,
        };
        Self::at(protocol, start).filter(|transport| packet.len() >= transport.checksum + 2)
    }

    /// Locates the checksum for a transport header at `start`.
    pub(super) fn at(protocol: u8, start: usize) -> Option<Self> {
        let checksum = match protocol {
            TCP => start + tcp::CHECKSUM_AT,
            UDP => start + udp::CHECKSUM_AT,
            _ => return None,
        };
        Some(Self { protocol, start, checksum })
    }
}

/// Completes a partial checksum, which holds the pseudo header sum, over the bytes from `start`.
pub(super) fn complete(packet: &mut [u8], start: usize, checksum: usize) {
    let value = fold(sum(&packet[start..]));
    // Zero means "no checksum" in UDP (RFC 768). In other protocols 0xffff is equivalent.
    put16(packet, checksum, if value == 0 { 0xffff } else { value });
}

/// Returns the IPv4 header length, if it is valid for the packet.
pub(super) fn header_v4(packet: &[u8]) -> Option<usize> {
    // The lower four bits count 32-bit words.
    let length = usize::from(packet.first()? & 0xf) * 4;
    (length >= V4_HEADER && length <= packet.len()).then_some(length)
}

/// Reads a big-endian `u16`. The caller checks the bounds.
pub(super) fn be16(packet: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([packet[at], packet[at + 1]])
}

/// Writes a big-endian `u16`.
pub(crate) fn put16(packet: &mut [u8], at: usize, value: u16) {
    packet[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

/// Copies `N` bytes from an offset. The caller checks the bounds.
fn array<const N: usize>(packet: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|index| packet[at + index])
}

/// Returns the unfolded sum of 16-bit words. An odd last byte is padded with zero.
pub(crate) fn sum(bytes: &[u8]) -> u32 {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let odd = rest.first().map_or(0, |last| u32::from(*last) << 8);
    pairs.iter().map(|pair| u32::from(u16::from_be_bytes(*pair))).sum::<u32>() + odd
}

/// Folds a sum into a checksum.
pub(crate) fn fold(mut sum: u32) -> u16 {
    while sum >> 16 != 0 {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

/// Writes an IPv4 header's checksum.
pub(crate) fn set_v4_checksum(header: &mut [u8]) {
    put16(header, v4::CHECKSUM_AT, 0);
    let checksum = fold(sum(header));
    put16(header, v4::CHECKSUM_AT, checksum);
}

/// Returns the sum of the pseudo header for TCP, UDP and ICMPv6 (RFC 9293 §3.1, RFC 8200 §8.1).
pub(crate) fn pseudo(packet: &[u8], protocol: u8, length: usize) -> u32 {
    let addresses = if packet[0] >> 4 == 4 { &packet[v4::ADDRESSES] } else { &packet[v6::ADDRESSES] };
    sum(addresses) + u32::from(protocol) + length as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_incomplete_packets() {
        let mut v4 = vec![0x45, 0, 0, 24, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2, 1, 2, 3, 4];
        let both = |source: &str, to: &str| Some((source.parse().unwrap(), to.parse().unwrap()));
        assert_eq!(source_and_destination(&v4), both("10.0.0.1", "10.0.0.2"));
        assert_eq!(destination(&v4), Some("10.0.0.2".parse().unwrap()));
        (0..v4.len()).for_each(|length| assert_eq!(source_and_destination(&v4[..length]), None, "{length}"));

        v4[0] = 0x4f;
        assert_eq!(source_and_destination(&v4), None, "the header length exceeds the packet");

        let mut v6 = vec![0; 41];
        (v6[0], v6[5], v6[23], v6[39]) = (0x60, 1, 1, 2);
        assert_eq!(source_and_destination(&v6), both("::1", "::2"));
        assert_eq!(source_and_destination(&v6[..40]), None);
    }

    #[test]
    fn checksum_matches_rfc_example() {
        // RFC 1071 §3.
        assert_eq!(sum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]), 0x2_ddf0);
        assert_eq!(fold(0x2_ddf0), !0xddf2);
        assert_eq!(sum(&[1, 2, 3]), 0x0102 + 0x0300);
    }
}
