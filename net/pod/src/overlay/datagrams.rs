//! Converts between pod packets and QUIC datagrams. Does no I/O.
//!
//! A datagram is one IP packet. An empty datagram is a liveness probe.

use bytes::Bytes;

use super::greeting::GREETING;
use super::gro::Piece;
use super::segment::Segments;

/// Set in the first byte if the TCP or UDP checksum covers only the pseudo header. Neither IP version has this bit.
const PARTIAL: u8 = 0x80;

/// Appends one datagram for each segment. They share one allocation.
pub(super) fn encode(segments: &Segments<'_>, datagrams: &mut Vec<Bytes>) {
    let step = segments.length(0);
    let last = segments.count() - 1;
    let mut packets = vec![0; last * step + segments.length(last)];

    for (index, packet) in packets.chunks_mut(step).enumerate() {
        segments.write(index, packet);
        if segments.is_partial {
            packet[0] |= PARTIAL;
        }
    }

    let mut packets = Bytes::from(packets);
    datagrams.extend((0..=last).map(|index| packets.split_to(segments.length(index))));
}

/// Appends a datagram's packet to `buffer`, and returns its position. Returns `None` for a liveness probe or a
/// repeated greeting.
pub(super) fn decode(datagram: &[u8], buffer: &mut Vec<u8>) -> Option<Piece> {
    let first = datagram.first().filter(|first| **first != GREETING)?;
    let is_partial = first & PARTIAL != 0;
    let at = buffer.len();

    buffer.extend_from_slice(datagram);
    buffer[at] &= !PARTIAL;
    Some(Piece { at, length: datagram.len(), is_partial })
}
