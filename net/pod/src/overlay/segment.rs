//! Segments packets from the TUN device to fit the path MTU. TCP GSO packets and oversized TCP packets become segments
//! (RFC 9293 §3.1), and UDP GSO packets become datagrams. Does no I/O.
//!
//! Each segment is written once, to the position where it is encrypted. The transport checksum stays partial (the
//! pseudo header sum). The receiving kernel completes it if necessary, which is rare.

use std::ops::Range;

use super::offload::{Kind, Offload};
use super::packet::{TCP, Transport, UDP, V6_HEADER, be16, complete, fold, pseudo, put16, sum};

/// TCP flags that only the last segment keeps. `CWR` is kept only by the first.
const FIN_AND_PSH: u8 = 0x09;
const CWR: u8 = 0x80;
const SYN_OR_RST_OR_URG: u8 = 0x26;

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
            Kind::One if packet.len() <= limit => Ok(Self::one(offload, packet)),
            Kind::One => {
                // Without a GSO size, the segments are as large as the path allows.
                let transport = Transport::of(packet).ok_or(SegmentError::TooLong)?;
                Self::split(transport, usize::MAX, packet, packet.len(), limit)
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

    fn one(offload: &Offload, packet: &'a [u8]) -> Self {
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

    /// `packet` starts with all headers. `length` is the length of the whole packet.
    fn split(
        transport: Transport,
        step: usize,
        packet: &'a [u8],
        length: usize,
        limit: usize,
    ) -> Result<Self, SegmentError> {
        let Transport { protocol, start, checksum } = transport;
        let shortest_header = if protocol == TCP { 20 } else { 8 };
        if packet.len() < start + shortest_header || start < 20 {
            return Err(SegmentError::Malformed);
        }

        let head = if protocol == TCP { start + usize::from(packet[start + 12] >> 4) * 4 } else { start + 8 };
        if step == 0 || head < checksum + 2 || head >= length || head > packet.len() {
            return Err(if step == usize::MAX { SegmentError::TooLong } else { SegmentError::Malformed });
        }

        let is_shortened = head.saturating_add(step) > limit;
        // Splitting a UDP datagram would change its boundaries, and these TCP flags must not be repeated.
        let is_indivisible = protocol != TCP || packet[start + 13] & SYN_OR_RST_OR_URG != 0;
        if is_shortened && (is_indivisible || head >= limit) {
            return Err(SegmentError::TooLong);
        }

        let size = length - head;
        let (head, payload) = packet.split_at(head);
        let is_partial = Transport::of(packet) == Some(transport);
        let step = if is_shortened { limit - head.len() } else { step };
        let checksum = Some((start, checksum));

        // Exclude the length, the checksum and the IPv4 ID, which differ per segment.
        let network = if head[0] >> 4 == 4 { sum(&head[..2]) + sum(&head[6..10]) + sum(&head[12..start]) } else { 0 };
        let sums = [network, pseudo(head, protocol, 0)];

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

    /// Writes the header fields that differ per segment.
    fn fix_headers(&self, index: usize, transport: Transport, packet: &mut [u8]) {
        let Transport { protocol, start, checksum } = transport;
        let length = packet.len();
        let [network, pseudo] = self.sums;

        if packet[0] >> 4 == 4 {
            let id = be16(packet, 4).wrapping_add(index as u16);
            put16(packet, 2, length as u16);
            put16(packet, 4, id);
            put16(packet, 10, fold(network + length as u32 + u32::from(id)));
        } else {
            put16(packet, 4, (length - V6_HEADER) as u16);
        }

        if protocol == UDP {
            put16(packet, start + 4, (length - start) as u16);
        } else {
            let at = |index: usize| packet[start + 4 + index];
            let sequence = u32::from_be_bytes([at(0), at(1), at(2), at(3)]).wrapping_add((index * self.step) as u32);
            packet[start + 4..start + 8].copy_from_slice(&sequence.to_be_bytes());

            if index + 1 != self.count() {
                packet[start + 13] &= !FIN_AND_PSH;
            }
            if index != 0 {
                packet[start + 13] &= !CWR;
            }
        }

        // A partial checksum is the plain sum, so this undoes the complement that `fold` takes.
        put16(packet, checksum, !fold(pseudo + (length - start) as u32));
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

#[cfg(test)]
mod tests;
