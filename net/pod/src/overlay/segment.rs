//! What the device hands over, as packets that a path carries: TCP's super-packets, and packets that are too long, become segments
//! (RFC 9293 §3.1), UDP's become datagrams. Pure. Main type: [`Segments`].
//!
//! Each is written once, to where it is sealed. The transport's checksum stays what the kernel left: the sum of the pseudo header, which the
//! other end's kernel completes or, most of the time, never needs.

use std::ops::Range;

use super::{
    offload::{Kind, Offload},
    packet::{TCP, Transport, UDP, V6_HEADER, be16, complete, fold, pseudo, put16, sum},
};

/// TCP flags that only the last of several segments keeps, and only the first.
const FIN_AND_PSH: u8 = 0x09;
const CWR: u8 = 0x80;
const SYN_OR_RST_OR_URG: u8 = 0x26;

/// Why a packet is not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfit {
    /// It is longer than the path carries, and cannot be cut.
    TooLong,
    /// It makes no sense.
    Malformed,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Segments<'a> {
    /// Headers that all have; of one packet that stays as it is, all of it.
    head: &'a [u8],
    /// What follows them; nothing where it lies in its places already.
    payload: &'a [u8],
    /// How long that is, wherever it lies.
    size: usize,
    /// Bytes of payload of each but the last; 0 for a packet that stays as it is.
    step: usize,
    /// Where the transport begins, of those that are cut.
    transport: Option<Transport>,
    /// Sums over what is the same in all: the network's header, and the transport's pseudo header.
    sums: [u32; 2],
    /// Start of the transport and place of its checksum, where that has to be completed.
    checksum: Option<(usize, usize)>,
    /// Whether checksums are left to the receiver.
    pub(super) is_partial: bool,
    /// Whether the path's limit is why it was cut so.
    pub(super) is_shortened: bool,
}

impl<'a> Segments<'a> {
    /// Packets of up to `limit` bytes.
    pub(super) fn of(offload: &Offload, packet: &'a [u8], limit: usize) -> Result<Self, Unfit> {
        match offload.kind {
            Kind::One if packet.len() <= limit => Ok(Self::one(offload, packet)),
            Kind::One => {
                Self::cut(Transport::of(packet).ok_or(Unfit::TooLong)?, usize::MAX, packet, packet.len(), limit)
            }
            kind => Self::many(kind, offload, packet, packet.len(), limit),
        }
    }

    /// Of a super-packet of `length` bytes of which only the headers are here: the payload was read to where it is sealed, `step` bytes to a
    /// place. None where it is another than was expected.
    pub(super) fn laid(offload: &Offload, head: &'a [u8], length: usize, step: usize, limit: usize) -> Option<Self> {
        let is_many = offload.kind != Kind::One && usize::from(offload.step) == step;
        let segments = is_many.then(|| Self::many(offload.kind, offload, head, length, limit).ok()).flatten()?;
        (segments.head.len() == head.len() && !segments.is_shortened).then_some(segments)
    }

    fn many(kind: Kind, offload: &Offload, packet: &'a [u8], length: usize, limit: usize) -> Result<Self, Unfit> {
        let (start, _) = offload.checksum.ok_or(Unfit::Malformed)?;
        let protocol = if kind == Kind::Udp { UDP } else { TCP };
        let transport = Transport::at(protocol, start.into()).ok_or(Unfit::Malformed)?;
        Self::cut(transport, offload.step.into(), packet, length, limit)
    }

    fn one(offload: &Offload, packet: &'a [u8]) -> Self {
        let checksum = offload.checksum.map(|(start, place)| (usize::from(start), usize::from(place)));
        let checksum = checksum.filter(|(start, place)| start <= place && place + 2 <= packet.len());
        // The receiver looks for it where it usually is.
        let usual = Transport::of(packet).map(|found| (found.start, found.checksum));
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

    /// `packet` begins with all headers, and is `length` bytes long.
    fn cut(transport: Transport, step: usize, packet: &'a [u8], length: usize, limit: usize) -> Result<Self, Unfit> {
        let Transport { protocol, start, checksum } = transport;
        if packet.len() < start + 20 && protocol == TCP || packet.len() < start + 8 || start < 20 {
            return Err(Unfit::Malformed);
        }
        let head = if protocol == TCP { start + usize::from(packet[start + 12] >> 4) * 4 } else { start + 8 };
        if step == 0 || head < checksum + 2 || head >= length || head > packet.len() {
            return Err(if step == usize::MAX { Unfit::TooLong } else { Unfit::Malformed });
        }
        let is_shortened = head.saturating_add(step) > limit;
        let is_whole = protocol != TCP || packet[start + 13] & SYN_OR_RST_OR_URG != 0;
        if is_shortened && (is_whole || head >= limit) {
            return Err(Unfit::TooLong);
        }
        let (size, (head, payload)) = (length - head, packet.split_at(head));
        let is_partial = Transport::of(packet) == Some(transport);
        let step = if is_shortened { limit - head.len() } else { step };
        let checksum = Some((start, checksum));
        // Length and checksum are each segment's own, and so is the number of IPv4.
        let network = if head[0] >> 4 == 4 { sum(&head[..2]) + sum(&head[6..10]) + sum(&head[12..start]) } else { 0 };
        let sums = [network, pseudo(head, protocol, 0)];
        Ok(Self { head, payload, size, step, transport: Some(transport), sums, checksum, is_partial, is_shortened })
    }

    /// How many there are.
    pub(super) fn count(&self) -> usize {
        if self.step == 0 { 1 } else { self.size.div_ceil(self.step) }
    }

    /// How packets like these are cut: bytes of their headers, and of what each but the last carries.
    pub(super) fn layout(&self) -> Option<(usize, usize)> {
        (self.count() > 1 && !self.is_shortened).then_some((self.head.len(), self.step))
    }

    /// Where this one's payload is in that of all.
    fn range(&self, place: usize) -> Range<usize> {
        let start = place * self.step;
        start..self.size.min(start + self.step)
    }

    /// Bytes of this one.
    pub(super) fn length(&self, place: usize) -> usize {
        self.head.len() + self.range(place).len()
    }

    /// Writes this one to where just so many bytes are free, but for a payload that lies there.
    pub(super) fn write(&self, place: usize, packet: &mut [u8]) {
        let (head, payload) = packet.split_at_mut(self.head.len());
        head.copy_from_slice(self.head);
        if !self.payload.is_empty() {
            payload.copy_from_slice(&self.payload[self.range(place)]);
        }
        if let Some(transport) = self.transport {
            self.adapt(place, transport, packet);
        }
        if let Some((start, checksum)) = self.checksum.filter(|_| !self.is_partial) {
            complete(packet, start, checksum);
        }
    }

    /// Writes what is different in each.
    fn adapt(&self, place: usize, transport: Transport, packet: &mut [u8]) {
        let Transport { protocol, start, checksum } = transport;
        let (length, [network, pseudo]) = (packet.len(), self.sums);
        if packet[0] >> 4 == 4 {
            let id = be16(packet, 4).wrapping_add(place as u16);
            put16(packet, 2, length as u16);
            put16(packet, 4, id);
            put16(packet, 10, fold(network + length as u32 + u32::from(id)));
        } else {
            put16(packet, 4, (length - V6_HEADER) as u16);
        }
        if protocol == UDP {
            put16(packet, start + 4, (length - start) as u16);
        } else {
            let at = |place: usize| packet[start + 4 + place];
            let sequence = u32::from_be_bytes([at(0), at(1), at(2), at(3)]).wrapping_add((place * self.step) as u32);
            packet[start + 4..start + 8].copy_from_slice(&sequence.to_be_bytes());
            packet[start + 13] &= if place + 1 == self.count() { 0xff } else { !FIN_AND_PSH };
            packet[start + 13] &= if place == 0 { 0xff } else { !CWR };
        }
        put16(packet, checksum, !fold(pseudo + (length - start) as u32));
    }

    /// All of them with their checksums, as peers want them that know of no others.
    pub(super) fn complete(mut self) -> impl Iterator<Item = Vec<u8>> {
        self.is_partial = false;
        (0..self.count()).map(move |place| {
            let mut packet = vec![0; self.length(place)];
            self.write(place, &mut packet);
            packet
        })
    }
}

#[cfg(test)]
mod tests;
