//! Builds packets for tests.

use super::packet::{TCP, UDP, V4_HEADER, V6_HEADER, fold, pseudo, put16, set_v4_checksum, sum};

fn packet(v6: bool, protocol: u8, transport: &[u8]) -> Vec<u8> {
    let start = if v6 { V6_HEADER } else { V4_HEADER };
    let mut packet = vec![0; start];
    packet.extend_from_slice(transport);

    let length = packet.len();
    if v6 {
        (packet[0], packet[6], packet[7], packet[23], packet[39]) = (0x60, protocol, 64, 1, 2);
        put16(&mut packet, 4, (length - V6_HEADER) as u16);
    } else {
        (packet[0], packet[8], packet[9], packet[15], packet[19]) = (0x45, 64, protocol, 1, 2);
        put16(&mut packet, 2, length as u16);
        put16(&mut packet, 6, 0x4000);
        set_v4_checksum(&mut packet[..V4_HEADER]);
    }

    let checksum = fold(pseudo(&packet, protocol, length - start) + sum(&packet[start..]));
    put16(&mut packet, start + if protocol == TCP { 16 } else { 6 }, checksum);
    packet
}

fn filled(header: &[u8], payload: usize) -> Vec<u8> {
    header.iter().copied().chain((0..payload).map(|index| index as u8)).collect()
}

/// Builds a TCP packet whose sequence number wraps after 100 bytes.
pub(super) fn tcp(v6: bool, flags: u8, payload: usize) -> Vec<u8> {
    let mut header = [0; 20];
    header[4..8].copy_from_slice(&(u32::MAX - 99).to_be_bytes());
    (header[12], header[13]) = (0x50, flags);
    packet(v6, TCP, &filled(&header, payload))
}

/// Builds a UDP packet with `payload` bytes of data.
pub(super) fn datagram(v6: bool, payload: usize) -> Vec<u8> {
    let mut header = [0; 8];
    put16(&mut header, 4, 8 + payload as u16);
    packet(v6, UDP, &filled(&header, payload))
}
