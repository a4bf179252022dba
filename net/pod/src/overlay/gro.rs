//! Generic receive offload: coalesces consecutive packets of one flow into a GSO packet for the kernel. This is the
//! inverse of segmentation. Does no I/O.

use super::headers::{PORTS_LENGTH, tcp, udp, v4, v6};
use super::offload::{Kind, Offload};
use super::packet::{TCP, Transport, UDP, V4_HEADER, V6_HEADER, be16, fold, pseudo, put16, set_v4_checksum, sum};

/// Maximum segments per coalesced packet, matching the kernel's `UDP_GRO_CNT_MAX`.
pub(super) const MAX_SEGMENTS: usize = 64;

/// Maximum size of any packet, in bytes.
const MAX_PACKET_SIZE: usize = 65_535;

/// The only TCP flags that a coalesced segment may have. In a GSO packet, PSH applies to the last segment.
const ACK: u8 = 0x10;
const PSH: u8 = 0x08;

/// The position of a packet in a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// The offset of its first byte.
    pub(super) at: usize,
    /// Its length in bytes.
    pub(super) length: usize,
    /// Whether its checksum covers only the pseudo header.
    pub(super) is_partial: bool,
}

impl Piece {
    /// Returns the packet's bytes.
    pub(super) fn of<'a>(&self, buffer: &'a [u8]) -> &'a [u8] {
        &buffer[self.at..self.at + self.length]
    }
}

/// The result of coalescing the first packets of a list.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Coalesced {
    /// The number of packets. After the first, only their payloads are used.
    pub(super) count: usize,
    /// The virtio header for the kernel.
    pub(super) offload: Offload,
}

/// The packets that can be coalesced with the first one, including it.
struct Run {
    count: usize,
    /// The length of the coalesced packet.
    length: usize,
    /// Whether any of them has the PSH flag.
    has_push: bool,
}

/// A packet that can be coalesced.
#[derive(Debug)]
struct Flow<'a> {
    packet: &'a [u8],
    transport: Transport,
    /// The length of the IP and transport headers.
    head: usize,
    /// The TCP sequence number, or 0 for UDP.
    sequence: u32,
}

impl<'a> Flow<'a> {
    /// Parses a packet. Returns `None` unless it is a UDP datagram or an ordinary TCP segment, with a payload.
    fn of(packet: &'a [u8]) -> Option<Self> {
        let transport = Transport::of(packet)?;
        let Transport { protocol, start, .. } = transport;

        // The packet has no IPv4 options, and no padding after its stated length.
        let is_plain = match packet[0] >> 4 {
            4 => start == V4_HEADER && usize::from(be16(packet, v4::TOTAL_LENGTH_AT)) == packet.len(),
            _ => usize::from(be16(packet, v6::PAYLOAD_LENGTH_AT)) + V6_HEADER == packet.len(),
        };

        let (head, sequence) = match protocol {
            TCP if packet.len() > start + tcp::HEADER_MIN && packet[start + tcp::FLAGS_AT] & !PSH == ACK => {
                (start + tcp::header_length(packet, start), tcp::sequence(packet, start))
            }
            UDP if usize::from(be16(packet, start + udp::LENGTH_AT)) == packet.len() - start => {
                (start + udp::HEADER, 0)
            }
            _ => return None,
        };

        let has_whole_header = head > transport.checksum + 1;
        let has_payload = head < packet.len();
        (is_plain && has_whole_header && has_payload).then_some(Self { packet, transport, head, sequence })
    }

    fn payload_length(&self) -> usize {
        self.packet.len() - self.head
    }

    fn is_tcp(&self) -> bool {
        self.transport.protocol == TCP
    }

    fn has_push(&self) -> bool {
        self.is_tcp() && self.packet[self.transport.start + tcp::FLAGS_AT] & PSH != 0
    }

    /// Returns whether the headers are equal except for the fields that vary per segment.
    fn same_flow(&self, other: &Self) -> bool {
        let start = self.transport.start;
        let same = |from: usize, to: usize| self.packet[from..to] == other.packet[from..to];

        // This comes first, because it ensures that the other packet is long enough for the ranges below.
        if self.transport != other.transport || self.head != other.head {
            return false;
        }

        let same_network_header = match self.packet[0] >> 4 {
            // Everything except the length, the ID and the checksum.
            4 => {
                same(0, v4::TOTAL_LENGTH_AT)
                    && same(v4::FRAGMENT_AT, v4::CHECKSUM_AT)
                    && same(v4::SOURCE.start, V4_HEADER)
            }
            // Everything except the length.
            _ => same(0, v6::PAYLOAD_LENGTH_AT) && same(v6::NEXT_HEADER_AT, V6_HEADER),
        };
        let same_ports = same(start, start + PORTS_LENGTH);
        if !same_network_header || !same_ports {
            return false;
        }

        if !self.is_tcp() {
            return true;
        }

        // The rest of a TCP header, except the sequence number, the flags and the checksum.
        same(start + tcp::ACKNOWLEDGEMENT_AT, start + tcp::FLAGS_AT)
            && same(start + tcp::WINDOW_AT, start + tcp::CHECKSUM_AT)
            && same(start + tcp::URGENT_POINTER_AT, self.head)
    }

    /// Returns whether the transport checksum is valid.
    fn has_valid_checksum(&self) -> bool {
        let Transport { protocol, start, .. } = self.transport;
        fold(pseudo(self.packet, protocol, self.packet.len() - start) + sum(&self.packet[start..])) == 0
    }
}

/// Coalesces the first packet with those that follow it, and rewrites its headers to cover them all. `udp` is whether
/// the kernel supports UDP GSO.
pub(super) fn coalesce(buffer: &mut [u8], pieces: &[Piece], udp: bool) -> Coalesced {
    let Some(first) = pieces.first() else { return Coalesced { count: 0, offload: Offload::default() } };
    let packet = first.of(buffer);
    let checksum = Transport::of(packet).map(|transport| (transport.start as u16, transport.checksum as u16));
    let alone = Coalesced {
        count: 1,
        offload: Offload { checksum: checksum.filter(|_| first.is_partial), ..Offload::default() },
    };

    let Some(flow) = Flow::of(packet).filter(|flow| pieces.len() > 1 && (udp || flow.is_tcp())) else { return alone };
    let Run { count, length, has_push } = coalescible_run(&flow, buffer, pieces);
    if count == 1 {
        return alone;
    }

    let kind = match (flow.is_tcp(), packet[0] >> 4) {
        (false, _) => Kind::Udp,
        (true, 4) => Kind::TcpV4,
        _ => Kind::TcpV6,
    };
    let offload = Offload { kind, head: flow.head as u16, step: flow.payload_length() as u16, checksum };

    let transport = flow.transport;
    rewrite_headers(&mut buffer[first.at..first.at + first.length], transport, length, has_push);
    Coalesced { count, offload }
}

/// Counts the leading `pieces` that can form one GSO packet. `flow` is the first of them.
fn coalescible_run(flow: &Flow<'_>, buffer: &[u8], pieces: &[Piece]) -> Run {
    let mut run = Run { count: 1, length: flow.packet.len(), has_push: flow.has_push() };

    for piece in &pieces[1..pieces.len().min(MAX_SEGMENTS)] {
        let Some(next) = Flow::of(piece.of(buffer)).filter(|next| flow.same_flow(next)) else { break };
        let expected = flow.sequence.wrapping_add((run.length - flow.head) as u32);
        let follows = !flow.is_tcp() || next.sequence == expected;
        if !follows
            || next.payload_length() > flow.payload_length()
            || run.length + next.payload_length() > MAX_PACKET_SIZE
        {
            break;
        }

        // The kernel does not verify the checksums of a GSO packet.
        if !piece.is_partial && !next.has_valid_checksum() {
            break;
        }
        // The first packet is verified only now, because the kernel does that if it stays alone.
        if run.count == 1 && !pieces[0].is_partial && !flow.has_valid_checksum() {
            break;
        }

        run.count += 1;
        run.length += next.payload_length();
        run.has_push |= next.has_push();

        // Only the last segment of a GSO packet may be shorter.
        if next.payload_length() < flow.payload_length() {
            break;
        }
    }
    run
}

/// Rewrites a packet's headers for the given total length.
fn rewrite_headers(packet: &mut [u8], transport: Transport, length: usize, has_push: bool) {
    let Transport { protocol, start, checksum } = transport;
    if packet[0] >> 4 == 4 {
        put16(packet, v4::TOTAL_LENGTH_AT, length as u16);
        set_v4_checksum(&mut packet[..start]);
    } else {
        put16(packet, v6::PAYLOAD_LENGTH_AT, (length - V6_HEADER) as u16);
    }

    match protocol {
        UDP => put16(packet, start + udp::LENGTH_AT, (length - start) as u16),
        _ => packet[start + tcp::FLAGS_AT] |= if has_push { PSH } else { 0 },
    }

    // A GSO packet carries a partial checksum: the sum of the pseudo header, without the complement that `fold` takes.
    let sum = !fold(pseudo(packet, protocol, length - start));
    put16(packet, checksum, sum);
}

#[cfg(test)]
mod tests;
