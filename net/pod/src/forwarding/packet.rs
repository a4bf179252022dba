//! The probe's packet: the first of a TCP connection, with valid checksums, so that conntrack counts it as new.

use std::net::IpAddr;

use crate::overlay::packet::{fold, pseudo, put16, set_v4_checksum, sum};

/// Enough for the packet, and for any option that a firewall adds.
pub(super) const BYTES_MAX: usize = 128;

const TCP: u8 = 6;
const HOP_LIMIT: u8 = 64;

const V4_HEADER_BYTES: usize = 20;
const V6_HEADER_BYTES: usize = 40;

/// A SYN from port 49152 to port 80, whose sequence number identifies it. Every probe reuses one conntrack entry.
const SEGMENT: [u8; 20] = [0xc0, 0, 0, 80, b'm', b'e', b's', b'h', 0, 0, 0, 0, 0x50, 0x02, 0xff, 0xff, 0, 0, 0, 0];
const SEQUENCE_AT: usize = 4;
const CHECKSUM_AT: usize = 16;

/// Returns a packet from `address` to itself.
pub(super) fn syn(address: IpAddr) -> Vec<u8> {
    let mut packet = Vec::new();
    match address {
        IpAddr::V4(address) => {
            packet.extend([0x45, 0, 0, (V4_HEADER_BYTES + SEGMENT.len()) as u8, 0, 0, 0, 0, HOP_LIMIT, TCP, 0, 0]);
            packet.extend(address.octets().repeat(2));
            set_v4_checksum(&mut packet);
        }
        IpAddr::V6(address) => {
            packet.extend([0x60, 0, 0, 0, 0, SEGMENT.len() as u8, TCP, HOP_LIMIT]);
            packet.extend(address.octets().repeat(2));
        }
    }

    let mut segment = SEGMENT;
    put16(&mut segment, CHECKSUM_AT, fold(pseudo(&packet, TCP, SEGMENT.len()) + sum(&SEGMENT)));
    packet.extend(segment);
    packet
}

/// Returns whether this is a packet from [`syn`] in the family of `address`. A firewall may have translated its source.
pub(super) fn is_syn(packet: &[u8], address: IpAddr) -> bool {
    let header_bytes = if address.is_ipv4() { V4_HEADER_BYTES } else { V6_HEADER_BYTES };
    packet.get(header_bytes + SEQUENCE_AT..).is_some_and(|rest| rest.starts_with(b"mesh"))
}
