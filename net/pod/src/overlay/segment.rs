//! Segments packets from the TUN device to fit the path MTU. TCP GSO packets and oversized TCP packets become segments
//! (RFC 9293 §3.1), and UDP GSO packets become datagrams. Does no I/O.
//!
//! Each segment is written once, to the position where it is encrypted. The transport checksum stays partial (the
//! pseudo header sum). The receiving kernel completes it if necessary, which is rare.

use std::ops::Range;

use super::headers::{tcp, udp, v4, v6};
use super::offload::{Kind, Offload};
use super::packet::{TCP, Transport, UDP, V4_HEADER, V6_HEADER, be16, complete, fold, pseudo, put16, sum};

/// TCP flags that only the last segment keeps. `CWR` is kept only by the first.
const FIN_AND_PSH: u8 = 0x09;
const CWR: u8 = 0x80;
/// TCP flags that must not be repeated, so a packet that has one is not split further.
const SYN_OR_RST_OR_URG: u8 = 0x26;

/// The segment size of a packet without GSO. Its segments are as large as the path allows.
const NO_GSO_SIZE: usize = usize::MAX;

/// Why a packet cannot be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentError {
    /// It exceeds the path MTU and cannot be segmented.
    TooLong,
    /// It is malformed.
    Malformed,
}

/// The segments of one packet.
#[derive(Debug)]
pub(super) struct Segments<'a> {
    /// The headers that each segment repeats, or the whole packet if it is not segmented.
    head: &'a [u8],
    /// The payload. Empty if it is already in place.
    payload: &'a [u8],
    /// The payload length, even if it is already in place.
    size: usize,
    /// Payload size of each segment except the last, or 0 if the packet is not segmented.
    step: usize,
    /// The transport header's position, if the packet is segmented.
    transport: Option<Transport>,
    /// Partial sums of the constant fields of the IP header and of the pseudo header.
    sums: [u32; 2],
    /// Offsets of the transport header and its checksum, if the checksum is incomplete.
    checksum: Option<(usize, usize)>,
    /// Whether the receiver completes the checksums.
    pub(super) is_partial: bool,
    /// Whether the segment size was reduced to fit the path MTU.
    pub(super) is_shortened: bool,
}

impl<'a> Segments<'a> {
    /// Splits a packet into segments of at most `limit` bytes.
    pub(super) fn of(offload: &Offload, packet: &'a [u8], limit: usize) -> Result<Self, SegmentError> {
        match offload.kind {
            Kind::One if packet.len() <= limit => Ok(Self::unsegmented(offload, packet)),
            Kind::One => {
                let transport = Transport::of(packet).ok_or(SegmentError::TooLong)?;
                Self::split(transport, NO_GSO_SIZE, packet, packet.len(), limit)
            }
            kind => Self::from_gso(kind, offload, packet, packet.len(), limit),
        }
    }

    /// Describes a GSO packet of `length` bytes whose payload was already read into place, `step` bytes per segment.
    /// Returns `None` if the packet does not have that layout.
    pub(super) fn in_place(
        offload: &Offload,
        head: &'a [u8],
        length: usize,
        step: usize,
        limit: usize,
    ) -> Option<Self> {
        if offload.kind == Kind::One || usize::from(offload.step) != step {
            return None;
        }

        let segments = Self::from_gso(offload.kind, offload, head, length, limit).ok()?;
        (segments.head.len() == head.len() && !segments.is_shortened).then_some(segments)
    }

    /// Splits a GSO packet. Its virtio header gives the segment size and the position of the transport header.
    fn from_gso(
        kind: Kind,
        offload: &Offload,
        packet: &'a [u8],
        length: usize,
        limit: usize,
    ) -> Result<Self, SegmentError> {
        let (start, _) = offload.checksum.ok_or(SegmentError::Malformed)?;
        let protocol = if kind == Kind::Udp { UDP } else { TCP };
        let transport = Transport::at(protocol, start.into()).ok_or(SegmentError::Malformed)?;
        Self::split(transport, offload.step.into(), packet, length, limit)
    }

    /// Describes a packet that fits the path, as a single segment.
    fn unsegmented(offload: &Offload, packet: &'a [u8]) -> Self {
        let checksum = offload.checksum.map(|(start, checksum_at)| (usize::from(start), usize::from(checksum_at)));
        let checksum = checksum.filter(|(start, checksum_at)| start <= checksum_at && checksum_at + 2 <= packet.len());

        // The receiver looks for the checksum only at its standard offset.
        let usual = Transport::of(packet).map(|transport| (transport.start, transport.checksum));
        let is_partial = checksum.is_some() && checksum == usual;

        Self {
            head: packet,
            payload: &[],
            size: 0,
            step: 0,
            transport: None,
            sums: [0; 2],
            checksum,
            is_partial,
            is_shortened: false,
        }
    }

    /// Divides the payload into segments of `step` bytes, or fewer if a segment would exceed `limit` with its headers.
    /// `packet` starts with all headers. `length` is the length of the whole packet.
    fn split(
        transport: Transport,
        step: usize,
        packet: &'a [u8],
        length: usize,
        limit: usize,
    ) -> Result<Self, SegmentError> {
        let Transport { protocol, start, checksum } = transport;
        let shortest_header = if protocol == TCP { tcp::HEADER_MIN } else { udp::HEADER };
        if packet.len() < start + shortest_header || start < V4_HEADER {
            return Err(SegmentError::Malformed);
        }

        let head = start + if protocol == TCP { tcp::header_length(packet, start) } else { udp::HEADER };
        let has_valid_headers = head >= checksum + 2 && head <= packet.len();
        let has_payload = head < length;
        if step == 0 || !has_valid_headers || !has_payload {
            // A packet without GSO gets here only because it exceeds the limit, which its sender must learn.
            return Err(if step == NO_GSO_SIZE { SegmentError::TooLong } else { SegmentError::Malformed });
        }

        let is_shortened = head.saturating_add(step) > limit;
        // Splitting a UDP datagram would change its boundaries, and these TCP flags must not be repeated.
        let is_indivisible = protocol != TCP || packet[start + tcp::FLAGS_AT] & SYN_OR_RST_OR_URG != 0;
        if is_shortened && (is_indivisible || head >= limit) {
            return Err(SegmentError::TooLong);
        }

        let size = length - head;
        let (head, payload) = packet.split_at(head);
        // The receiver can complete a checksum only if it finds the transport header in the same position.
        let is_partial = Transport::of(packet) == Some(transport);
        let step = if is_shortened { limit - head.len() } else { step };
        let checksum = Some((start, checksum));

        let sums = [sum_constant_ip_fields(&head[..start]), pseudo(head, protocol, 0)];

        Ok(Self { head, payload, size, step, transport: Some(transport), sums, checksum, is_partial, is_shortened })
    }

    /// Returns the number of segments.
    pub(super) fn count(&self) -> usize {
        if self.step == 0 { 1 } else { self.size.div_ceil(self.step) }
    }

    /// Returns the header length and segment size, if the next packet is likely to share them.
    pub(super) fn layout(&self) -> Option<(usize, usize)> {
        (self.count() > 1 && !self.is_shortened).then_some((self.head.len(), self.step))
    }

    /// Returns a segment's range within the payload.
    fn range(&self, index: usize) -> Range<usize> {
        let start = index * self.step;
        start..self.size.min(start + self.step)
    }

    /// Returns a segment's length.
    pub(super) fn length(&self, index: usize) -> usize {
        self.head.len() + self.range(index).len()
    }

    /// Writes a segment to `packet`, which must have exactly its length. A payload that is already in place is not
    /// copied.
    pub(super) fn write(&self, index: usize, packet: &mut [u8]) {
        let (head, payload) = packet.split_at_mut(self.head.len());
        head.copy_from_slice(self.head);
        if !self.payload.is_empty() {
            payload.copy_from_slice(&self.payload[self.range(index)]);
        }

        if let Some(transport) = self.transport {
            self.fix_headers(index, transport, packet);
        }
        if let Some((start, checksum)) = self.checksum.filter(|_| !self.is_partial) {
            complete(packet, start, checksum);
        }
    }

    /// Rewrites the fields that differ per segment, in the headers that `packet` has copied from the original.
    fn fix_headers(&self, index: usize, transport: Transport, packet: &mut [u8]) {
        let Transport { protocol, start, checksum } = transport;
        let [ip_header_sum, pseudo_header_sum] = self.sums;
        let transport_length = packet.len() - start;

        fix_ip_header(index, ip_header_sum, packet);
        if protocol == UDP {
            put16(packet, start + udp::LENGTH_AT, transport_length as u16);
        } else {
            self.fix_tcp_header(index, start, packet);
        }

        // A partial checksum is the plain sum, so this undoes the complement that `fold` takes.
        put16(packet, checksum, !fold(pseudo_header_sum + transport_length as u32));
    }

    /// Advances the sequence number of the TCP header at `start`, and clears the flags that belong to other segments.
    fn fix_tcp_header(&self, index: usize, start: usize, packet: &mut [u8]) {
        let sequence = tcp::sequence(packet, start).wrapping_add((index * self.step) as u32);
        let sequence_at = start + tcp::SEQUENCE_AT;
        packet[sequence_at..sequence_at + size_of::<u32>()].copy_from_slice(&sequence.to_be_bytes());

        if index + 1 != self.count() {
            packet[start + tcp::FLAGS_AT] &= !FIN_AND_PSH;
        }
        if index != 0 {
            packet[start + tcp::FLAGS_AT] &= !CWR;
        }
    }

    /// Returns all segments with complete checksums.
    pub(super) fn complete(mut self) -> impl Iterator<Item = Vec<u8>> {
        self.is_partial = false;
        (0..self.count()).map(move |index| {
            let mut packet = vec![0; self.length(index)];
            self.write(index, &mut packet);
            packet
        })
    }
}

/// Sums an IPv4 header except for the length, the ID and the checksum, which differ per segment. Returns 0 for IPv6,
/// which has no header checksum.
fn sum_constant_ip_fields(header: &[u8]) -> u32 {
    if header[0] >> 4 != 4 {
        return 0;
    }

    sum(&header[..v4::TOTAL_LENGTH_AT])
        + sum(&header[v4::FRAGMENT_AT..v4::CHECKSUM_AT])
        + sum(&header[v4::SOURCE.start..])
}

/// Writes a segment's length, and for IPv4 its ID and header checksum. `constant_sum` is from
/// [`sum_constant_ip_fields`].
fn fix_ip_header(index: usize, constant_sum: u32, packet: &mut [u8]) {
    let length = packet.len();
    if packet[0] >> 4 == 4 {
        let id = be16(packet, v4::ID_AT).wrapping_add(index as u16);
        put16(packet, v4::TOTAL_LENGTH_AT, length as u16);
        put16(packet, v4::ID_AT, id);
        put16(packet, v4::CHECKSUM_AT, fold(constant_sum + length as u32 + u32::from(id)));
    } else {
        put16(packet, v6::PAYLOAD_LENGTH_AT, (length - V6_HEADER) as u16);
    }
}

#[cfg(test)]
mod tests;
