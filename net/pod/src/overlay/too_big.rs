//! Builds the ICMP error for a packet that exceeds the path MTU and cannot be segmented (RFC 1191 §4, RFC 8201 §3).
//! Does no I/O.

use super::headers::{icmp, v4, v6};
use super::packet::{
    ICMP_V4, ICMP_V6, V4_HEADER, V6_HEADER, be16, fold, header_v4, pseudo, put16, set_v4_checksum, sum,
};

/// Maximum bytes of the original packet to quote. The error must fit the minimum IPv6 MTU (RFC 4443 §2.4) or 576 bytes
/// for IPv4 (RFC 1812 §4.3.2.3).
const QUOTED_V6: usize = 1280 - V6_HEADER - icmp::HEADER;
const QUOTED_V4: usize = 576 - V4_HEADER - icmp::HEADER;

/// The TTL of generated errors.
const TTL: u8 = 64;

/// Returns the ICMP error for a packet larger than `limit` bytes. Returns `None` for ICMP errors and malformed packets.
pub(super) fn too_big(packet: &[u8], limit: usize) -> Option<Vec<u8>> {
    match packet.first()? >> 4 {
        4 => too_big_v4(packet, limit),
        6 => too_big_v6(packet, limit),
        _ => None,
    }
}

/// Builds "fragmentation needed", with the original destination as its source.
fn too_big_v4(packet: &[u8], limit: usize) -> Option<Vec<u8>> {
    let header = header_v4(packet).filter(|_| packet.len() >= V4_HEADER)?;
    let is_first = be16(packet, v4::FRAGMENT_AT) & v4::FRAGMENT_OFFSET == 0;
    // Never respond to an ICMP error or a non-initial fragment (RFC 1122 §3.2.2).
    // Every type except echo reply (0) and echo request (8) is treated as an error.
    let is_error = packet[v4::PROTOCOL_AT] == ICMP_V4 && !matches!(packet.get(header), Some(0 | 8));
    if !is_first || is_error {
        return None;
    }

    let quoted = &packet[..packet.len().min(QUOTED_V4)];
    let mut reply = vec![0; V4_HEADER + icmp::HEADER];
    reply.extend_from_slice(quoted);

    reply[0] = v4::VERSION_AND_LENGTH;
    let length = reply.len() as u16;
    put16(&mut reply, v4::TOTAL_LENGTH_AT, length);
    reply[v4::TTL_AT] = TTL;
    reply[v4::PROTOCOL_AT] = ICMP_V4;
    reply[v4::SOURCE].copy_from_slice(&packet[v4::DESTINATION]);
    reply[v4::DESTINATION].copy_from_slice(&packet[v4::SOURCE]);
    set_v4_checksum(&mut reply[..V4_HEADER]);

    // Type 3 is "destination unreachable", and its code 4 is "fragmentation needed".
    reply[V4_HEADER] = 3;
    reply[V4_HEADER + 1] = 4;
    put16(&mut reply, V4_HEADER + icmp::MTU_V4_AT, limit as u16);
    let checksum = fold(sum(&reply[V4_HEADER..]));
    put16(&mut reply, V4_HEADER + icmp::CHECKSUM_AT, checksum);
    Some(reply)
}

/// Builds "packet too big", with the original destination as its source.
fn too_big_v6(packet: &[u8], limit: usize) -> Option<Vec<u8>> {
    // Errors have types below 128 (RFC 4443 §2.1).
    let is_error = packet.len() > V6_HEADER && packet[v6::NEXT_HEADER_AT] == ICMP_V6 && packet[V6_HEADER] < 128;
    if packet.len() < V6_HEADER || is_error {
        return None;
    }

    let quoted = &packet[..packet.len().min(QUOTED_V6)];
    let mut reply = vec![0; V6_HEADER + icmp::HEADER];
    reply.extend_from_slice(quoted);

    reply[0] = v6::VERSION;
    let length = reply.len() - V6_HEADER;
    put16(&mut reply, v6::PAYLOAD_LENGTH_AT, length as u16);
    reply[v6::NEXT_HEADER_AT] = ICMP_V6;
    reply[v6::HOP_LIMIT_AT] = TTL;
    reply[v6::SOURCE].copy_from_slice(&packet[v6::DESTINATION]);
    reply[v6::DESTINATION].copy_from_slice(&packet[v6::SOURCE]);

    // Type 2 is "packet too big".
    reply[V6_HEADER] = 2;
    reply[V6_HEADER + icmp::MTU_V6_AT..V6_HEADER + icmp::HEADER].copy_from_slice(&(limit as u32).to_be_bytes());
    let checksum = fold(pseudo(&reply, ICMP_V6, length) + sum(&reply[V6_HEADER..]));
    put16(&mut reply, V6_HEADER + icmp::CHECKSUM_AT, checksum);
    Some(reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overlay::packet::source_and_destination;
    use crate::overlay::testing::tcp;

    /// Returns whether a packet's checksums are valid.
    fn has_valid_checksums(packet: &[u8], protocol: u8, start: usize) -> bool {
        let over = if protocol == ICMP_V4 { 0 } else { pseudo(packet, protocol, packet.len() - start) };
        let header = packet[0] >> 4 == 6 || fold(sum(&packet[..start])) == 0;
        header && fold(over + sum(&packet[start..])) == 0
    }

    #[test]
    fn builds_valid_icmp_errors() {
        for v6 in [false, true] {
            let packet = tcp(v6, 0x02, 1400);
            let (start, protocol) = if v6 { (V6_HEADER, ICMP_V6) } else { (V4_HEADER, ICMP_V4) };
            let reply = too_big(&packet, 1300).expect("an ICMP error");
            let (source, destination) = source_and_destination(&packet).unwrap();
            assert_eq!(source_and_destination(&reply), Some((destination, source)));
            assert!(has_valid_checksums(&reply, protocol, start));
            assert_eq!(be16(&reply, start + 6), 1300);
            assert!(reply[start + 8..] == packet[..reply.len() - start - 8] && reply.len() <= 1280);
            assert_eq!(too_big(&reply, 100), None, "no error in response to an error");
        }

        let mut fragment = tcp(false, 0x10, 1400);
        put16(&mut fragment, 6, 0x0010);
        assert_eq!(too_big(&fragment, 1300), None);

        for packet in [&[][..], &[0x45], &[0x60; 39], &[0xff; 60]] {
            assert_eq!(too_big(packet, 1), None, "{packet:?}");
        }
    }
}
