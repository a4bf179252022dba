//! The probe's packets. They have valid checksums, so that conntrack counts them as new.

use std::net::{IpAddr, SocketAddr};

use crate::overlay::packet::{fold, pseudo, put16, set_v4_checksum, sum};

/// Enough for a packet's headers, and for any option that a firewall adds.
pub(super) const BYTES_MAX: usize = 128;

const TCP: u8 = 6;
const UDP: u8 = 17;
const HOP_LIMIT: u8 = 64;

const V4_HEADER_BYTES: usize = 20;
const V6_HEADER_BYTES: usize = 40;
const UDP_HEADER_BYTES: usize = 8;

/// A SYN from port 49152 to port 80, whose sequence number identifies it. Every probe reuses one conntrack entry.
const SEGMENT: [u8; 20] = [0xc0, 0, 0, 80, b'm', b'e', b's', b'h', 0, 0, 0, 0, 0x50, 0x02, 0xff, 0xff, 0, 0, 0, 0];
const SEQUENCE_AT: usize = 4;

const TCP_CHECKSUM_AT: usize = 16;
const UDP_CHECKSUM_AT: usize = 6;

/// Returns a packet from `address` to itself.
pub(super) fn syn(address: IpAddr) -> Vec<u8> {
    ip_packet(address, address, TCP, SEGMENT.to_vec())
}

/// Returns whether this is a packet from [`syn`] in the family of `address`. A firewall may have translated its source.
pub(super) fn is_syn(packet: &[u8], address: IpAddr) -> bool {
    packet.get(header_bytes(address) + SEQUENCE_AT..).is_some_and(|rest| rest.starts_with(b"mesh"))
}

/// Returns a UDP packet between two addresses of one family.
pub(super) fn datagram(source: SocketAddr, destination: SocketAddr, payload: &[u8]) -> Vec<u8> {
    let length = (UDP_HEADER_BYTES + payload.len()) as u16;
    let mut segment = [source.port(), destination.port(), length, 0].map(u16::to_be_bytes).concat();
    segment.extend(payload);

    ip_packet(source.ip(), destination.ip(), UDP, segment)
}

/// Returns whether a packet comes from the port of `server`. An ICMP error has its type there instead.
pub(super) fn is_reply(packet: &[u8], server: SocketAddr) -> bool {
    packet.get(header_bytes(server.ip())..).is_some_and(|rest| rest.starts_with(&server.port().to_be_bytes()))
}

fn header_bytes(address: IpAddr) -> usize {
    if address.is_ipv4() { V4_HEADER_BYTES } else { V6_HEADER_BYTES }
}

/// Puts an IP header before a TCP or UDP segment, and fills in the checksums.
fn ip_packet(source: IpAddr, destination: IpAddr, protocol: u8, mut segment: Vec<u8>) -> Vec<u8> {
    let octets = |address: IpAddr| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let addresses = [source, destination].map(octets).concat();

    let mut packet = Vec::new();
    if source.is_ipv4() {
        let [high, low] = ((V4_HEADER_BYTES + segment.len()) as u16).to_be_bytes();
        // Version and header length, type of service, total length, ID, fragment fields, TTL, protocol and checksum.
        packet.extend([0x45, 0, high, low, 0, 0, 0, 0, HOP_LIMIT, protocol, 0, 0]);
        packet.extend(addresses);
        set_v4_checksum(&mut packet);
    } else {
        let [high, low] = (segment.len() as u16).to_be_bytes();
        // Version, traffic class and flow label, then the payload length, the next header and the hop limit.
        packet.extend([0x60, 0, 0, 0, high, low, protocol, HOP_LIMIT]);
        packet.extend(addresses);
    }

    // In UDP, zero means that there is no checksum. All ones is the same number in ones' complement.
    let checksum = match fold(pseudo(&packet, protocol, segment.len()) + sum(&segment)) {
        0 => u16::MAX,
        checksum => checksum,
    };
    put16(&mut segment, if protocol == TCP { TCP_CHECKSUM_AT } else { UDP_CHECKSUM_AT }, checksum);

    packet.extend(segment);
    packet
}
