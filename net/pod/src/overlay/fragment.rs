//! Fragments a packet for a path that leaves less than the minimum MTU, such as one through another VPN (RFC 791 §3.2,
//! RFC 8200 §4.5). Does no I/O.
//!
//! An ICMP error cannot help there: IPv6 ignores an MTU below 1,280 bytes, and QUIC cannot send smaller packets. So this
//! also fragments packets that a router must not, and the receiving node reassembles them.

use super::headers::{v4, v6};
use super::packet::{V4_HEADER, V6_HEADER, be16, header_v4, put16, set_v4_checksum};

/// Offsets count units of this many bytes.
const UNIT: usize = 8;

/// The IPv6 extension headers that must precede a fragment header.
const HOP_BY_HOP: u8 = 0;
const ROUTING: u8 = 43;

/// The type and the length of the IPv6 fragment header.
const FRAGMENT: u8 = 44;
const FRAGMENT_HEADER: usize = 8;

/// The 16 bits of that header with the offset in bytes, and the flag in them that announces more fragments.
const POSITION_AT: usize = V6_HEADER + 2;
const MORE_FRAGMENTS_V6: u16 = 1;

/// Splits a packet, which may be a fragment already, into fragments of at most `limit` bytes. It gets the identification
/// `id` unless it has one. Returns `None` if it is malformed or cannot be split.
pub(super) fn fragments(packet: &[u8], limit: usize, id: u32) -> Option<Vec<Vec<u8>>> {
    match packet.first()? >> 4 {
        4 => fragments_v4(packet, limit, id as u16),
        6 => fragments_v6(packet, limit, id),
        _ => None,
    }
}

fn fragments_v4(packet: &[u8], limit: usize, id: u16) -> Option<Vec<Vec<u8>>> {
    let (header, payload) = packet.split_at(header_v4(packet).filter(|_| packet.len() >= V4_HEADER)?);
    let position = be16(header, v4::FRAGMENT_AT) & (v4::MORE_FRAGMENTS | v4::FRAGMENT_OFFSET);

    // Linux leaves the identification at zero in a packet that must not be fragmented.
    let mut header = header.to_vec();
    if position == 0 && be16(&header, v4::ID_AT) == 0 {
        put16(&mut header, v4::ID_AT, id);
    }

    let whole = Place {
        offset: usize::from(position & v4::FRAGMENT_OFFSET) * UNIT,
        has_more: position & v4::MORE_FRAGMENTS != 0,
    };

    split(&header, payload, whole, limit, |fragment, place| {
        let flag = if place.has_more { v4::MORE_FRAGMENTS } else { 0 };
        put16(fragment, v4::FRAGMENT_AT, flag | (place.offset / UNIT) as u16);
        put16(fragment, v4::TOTAL_LENGTH_AT, fragment.len() as u16);
        set_v4_checksum(&mut fragment[..header.len()]);
    })
}

fn fragments_v6(packet: &[u8], limit: usize, id: u32) -> Option<Vec<Vec<u8>>> {
    let (fixed, rest) = packet.split_at_checked(V6_HEADER)?;
    let mut header = fixed.to_vec();

    let payload = match fixed[v6::NEXT_HEADER_AT] {
        HOP_BY_HOP | ROUTING => return None,
        FRAGMENT => {
            let (extension, payload) = rest.split_at_checked(FRAGMENT_HEADER)?;
            header.extend(extension);
            payload
        }
        protocol => {
            header[v6::NEXT_HEADER_AT] = FRAGMENT;
            header.extend([protocol, 0, 0, 0]);
            header.extend(id.to_be_bytes());
            rest
        }
    };

    let position = be16(&header, POSITION_AT);
    let whole = Place { offset: usize::from(position) / UNIT * UNIT, has_more: position & MORE_FRAGMENTS_V6 != 0 };

    split(&header, payload, whole, limit, |fragment, place| {
        let flag = if place.has_more { MORE_FRAGMENTS_V6 } else { 0 };
        put16(fragment, POSITION_AT, flag | place.offset as u16);
        put16(fragment, v6::PAYLOAD_LENGTH_AT, (fragment.len() - V6_HEADER) as u16);
    })
}

/// Where a payload belongs in the original packet.
#[derive(Clone, Copy)]
struct Place {
    /// In bytes.
    offset: usize,
    has_more: bool,
}

/// Puts `header` before each piece of `payload`, and lets `fix_header` rewrite the fields that differ.
fn split(
    header: &[u8],
    payload: &[u8],
    whole: Place,
    limit: usize,
    fix_header: impl Fn(&mut [u8], Place),
) -> Option<Vec<Vec<u8>>> {
    let step = limit.checked_sub(header.len())? / UNIT * UNIT;
    if step == 0 || whole.offset + payload.len() > usize::from(u16::MAX) {
        return None;
    }

    let fragments = payload.chunks(step).enumerate().map(|(index, piece)| {
        let start = index * step;
        let has_more = whole.has_more || start + piece.len() < payload.len();

        let mut fragment = [header, piece].concat();
        fix_header(&mut fragment, Place { offset: whole.offset + start, has_more });
        fragment
    });

    Some(fragments.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overlay::testing::datagram;

    /// The overlay's tests let the kernel reassemble fragments.
    #[test]
    fn fragments_of_fragments_equal_those_of_the_packet() {
        for (is_v6, header) in [(false, V4_HEADER), (true, V6_HEADER + FRAGMENT_HEADER)] {
            let packet = datagram(is_v6, 1200);
            let small = header + 25 * UNIT;
            let large = header + 75 * UNIT;

            let direct = fragments(&packet, small, 7).unwrap();
            let halves = fragments(&packet, large, 7).unwrap();
            let stepwise: Vec<Vec<u8>> = halves.iter().flat_map(|half| fragments(half, small, 8).unwrap()).collect();

            assert_eq!(direct, stepwise);
            assert!(direct.len() == 7 && direct.iter().all(|fragment| fragment.len() <= small));
            assert_eq!(fragments(&packet, header + UNIT - 1, 7), None);
        }
    }
}
