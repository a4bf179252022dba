//! Property tests of segmentation and coalescing against a model that builds each packet from scratch. Covers IP
//! families, protocols, options, flags and odd lengths.

use proptest::collection::vec;
use proptest::prelude::*;

use super::gro::{Piece, coalesce};
use super::offload::{Kind, Offload};
use super::outbox::Layout;
use super::packet::{TCP, Transport, UDP, V4_HEADER, V6_HEADER, fold, pseudo, put16, set_v4_checksum, sum};
use super::segment::Segments;

/// A packet described by its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Packet {
    v6: bool,
    /// Hop limit and traffic class.
    hops: u8,
    class: u8,
    id: u16,
    port: u16,
    /// `None` for UDP.
    tcp: Option<Tcp>,
    payload: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Tcp {
    sequence: u32,
    flags: u8,
    /// Length of the options in 32-bit words.
    options: usize,
    window: u16,
}

const FIN: u8 = 0x01;
const PSH: u8 = 0x08;
const CWR: u8 = 0x80;

impl Packet {
    /// Encodes the packet with checksums. If `partial` is set, the transport checksum covers only the pseudo header.
    fn bytes(&self, partial: bool) -> Vec<u8> {
        let start = if self.v6 { V6_HEADER } else { V4_HEADER };
        let (protocol, mut transport) = match &self.tcp {
            Some(tcp) => (TCP, tcp.header()),
            None => (UDP, vec![0; 8]),
        };
        put16(&mut transport, 0, self.port);
        put16(&mut transport, 2, 443);
        transport.extend_from_slice(&self.payload);

        let length = start + transport.len();
        let checksum_offset = if protocol == TCP { 16 } else { 6 };
        if protocol == UDP {
            put16(&mut transport, 4, (length - start) as u16);
        }

        let mut packet = vec![0; start];
        if self.v6 {
            (packet[0], packet[1], packet[6], packet[7]) =
                (0x60 | self.class >> 4, self.class << 4, protocol, self.hops);
            (packet[23], packet[39]) = (1, 2);
            put16(&mut packet, 4, (length - start) as u16);
        } else {
            (packet[0], packet[1], packet[8], packet[9]) = (0x45, self.class, self.hops, protocol);
            (packet[15], packet[19]) = (1, 2);
            put16(&mut packet, 2, length as u16);
            put16(&mut packet, 4, self.id);
            put16(&mut packet, 6, 0x4000);
            set_v4_checksum(&mut packet);
        }
        packet.extend_from_slice(&transport);

        let pseudo = pseudo(&packet, protocol, length - start);
        let whole = fold(pseudo + sum(&packet[start..]));
        let checksum = if partial {
            !fold(pseudo)
        } else if whole == 0 {
            0xffff
        } else {
            whole
        };
        put16(&mut packet, start + checksum_offset, checksum);
        packet
    }

    /// Segments the packet as a NIC would, with `step` payload bytes each.
    fn cut(&self, step: usize) -> Vec<Self> {
        let count = self.payload.len().div_ceil(step);
        let segment = |(index, payload): (usize, &[u8])| {
            let tcp = self.tcp.clone().map(|tcp| Tcp {
                sequence: tcp.sequence.wrapping_add((index * step) as u32),
                flags: tcp.flags
                    & if index + 1 == count { 0xff } else { !(FIN | PSH) }
                    & if index == 0 { 0xff } else { !CWR },
                ..tcp
            });
            Self { id: self.id.wrapping_add(index as u16), tcp, payload: payload.to_vec(), ..self.clone() }
        };
        self.payload.chunks(step).enumerate().map(segment).collect()
    }

    fn offload(&self, step: usize) -> Offload {
        let kind = match (&self.tcp, self.v6) {
            (None, _) => Kind::Udp,
            (_, false) => Kind::TcpV4,
            (_, true) => Kind::TcpV6,
        };

        let transport = Transport::of(&self.bytes(true)).expect("TCP or UDP");
        Offload {
            kind,
            head: 0,
            step: step as u16,
            checksum: Some((transport.start as u16, transport.checksum as u16)),
        }
    }
}

impl Tcp {
    fn header(&self) -> Vec<u8> {
        let mut header = vec![1; 20 + self.options * 4];
        header[4..8].copy_from_slice(&self.sequence.to_be_bytes());
        (header[12], header[13]) = ((5 + self.options as u8) << 4, self.flags);
        put16(&mut header, 14, self.window);
        // Checksum and urgent pointer.
        header[16..20].fill(0);
        header
    }
}

fn packets(longest: usize) -> impl Strategy<Value = Packet> {
    let flags = prop_oneof![6 => Just(0x10), 2 => Just(0x18), 1 => Just(0x11), 1 => Just(0x90), 1 => Just(0xd9)];
    let tcp = (any::<u32>(), flags, 0..=10_usize, 0..3_u16).prop_map(|(sequence, flags, options, window)| Tcp {
        sequence,
        flags,
        options,
        window,
    });
    let head = (any::<bool>(), 1..3_u8, 0..2_u8, any::<u16>(), 1..3_u16);
    (head, proptest::option::weighted(0.7, tcp), vec(any::<u8>(), 1..longest))
        .prop_map(|((v6, hops, class, id, port), tcp, payload)| Packet { v6, hops, class, id, port, tcp, payload })
}

/// Concatenates packets as they are in a buffer after decryption.
fn concat_packets(packets: &[Vec<u8>], partial: &[bool]) -> (Vec<u8>, Vec<Piece>) {
    let mut buffer = Vec::new();
    let mut pieces = Vec::new();
    for (packet, is_partial) in packets.iter().zip(partial) {
        pieces.push(Piece { at: buffer.len(), length: packet.len(), is_partial: *is_partial });
        buffer.extend_from_slice(packet);
    }
    (buffer, pieces)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn segmentation_matches_model(packet in packets(9_000), step in 1..2_000_usize) {
        let bytes = packet.bytes(true);
        let offload = packet.offload(step);
        let limit = bytes.len() - packet.payload.len() + step;
        let segments = Segments::of(&offload, &bytes, limit).expect("can be segmented");

        let expect = packet.cut(step);
        prop_assert_eq!(segments.count(), expect.len());

        for (index, segment) in expect.iter().enumerate() {
            let mut written = vec![0; segments.length(index)];
            segments.write(index, &mut written);
            prop_assert_eq!(&written, &segment.bytes(true), "{}", index);

            // The result is the same when the payload is already in place and only headers are written.
            let head = &bytes[..bytes.len() - packet.payload.len()];
            let in_place = Segments::in_place(&offload, head, bytes.len(), step, limit).expect("the layout matches");
            let mut in_buffer = vec![0; in_place.length(index)];
            in_buffer[head.len()..].copy_from_slice(&segment.payload);
            in_place.write(index, &mut in_buffer);
            prop_assert_eq!(&in_buffer, &written);
        }

        let complete: Vec<_> = segments.complete().collect();
        prop_assert_eq!(complete, expect.iter().map(|segment| segment.bytes(false)).collect::<Vec<_>>());
    }

    #[test]
    fn rejects_unexpected_layout(packet in packets(9_000), step in 1..2_000_usize, other in 28..140_usize) {
        let bytes = packet.bytes(true);
        let offload = packet.offload(step);
        let head = bytes.len() - packet.payload.len();
        let limit = 4_000;

        if other != head && other < bytes.len() {
            prop_assert!(Segments::in_place(&offload, &bytes[..other], bytes.len(), step, limit).is_none());
        }
        prop_assert!(Segments::in_place(&offload, &bytes[..head], bytes.len(), step + 1, limit).is_none());
        prop_assert!(Segments::in_place(&Offload::default(), &bytes[..head], bytes.len(), step, limit).is_none());
    }

    /// For any packets in any order, the kernel receives the same packets in the same order.
    #[test]
    fn coalescing_preserves_packets(
        flows in vec((packets(4_000), 200..1_500_usize, any::<bool>()), 1..6),
        swapped in vec(any::<prop::sample::Index>(), 0..3),
    ) {
        let mut sent: Vec<(Packet, bool)> = Vec::new();
        for (packet, step, partial) in &flows {
            sent.extend(packet.cut(*step).into_iter().map(|segment| (segment, *partial)));
        }
        for index in swapped {
            let index = index.index(sent.len());
            let last = sent.len() - 1;
            sent.swap(index, last);
        }

        let bytes: Vec<_> = sent.iter().map(|(packet, partial)| packet.bytes(*partial)).collect();
        let partial: Vec<_> = sent.iter().map(|(_, partial)| *partial).collect();
        let (mut buffer, pieces) = concat_packets(&bytes, &partial);
        let mut rest = &pieces[..];
        let mut position = 0;

        while !rest.is_empty() {
            let coalesced = coalesce(&mut buffer, rest, true);
            prop_assert!(coalesced.count > 0);
            let (now, later) = rest.split_at(coalesced.count);
            let head = usize::from(coalesced.offload.head);
            let after = now[1..].iter().flat_map(|piece| &piece.of(&buffer)[head..]);
            let whole: Vec<u8> = now[0].of(&buffer).iter().chain(after).copied().collect();

            let originals = &sent[position..position + coalesced.count];
            if coalesced.count == 1 {
                prop_assert_eq!(&whole, &bytes[position]);
            } else {
                // The coalesced packet has the IPv4 ID of the first segment, and PSH if any segment had it.
                let (first, _) = &originals[0];
                let payload = originals.iter().flat_map(|(packet, _)| packet.payload.clone()).collect();
                let headers = originals.iter().filter_map(|(packet, _)| packet.tcp.as_ref());
                let push = headers.fold(0, |push, tcp| push | tcp.flags & PSH);
                let tcp = first.tcp.clone().map(|tcp| Tcp { flags: tcp.flags | push, ..tcp });
                let expect = Packet { payload, tcp, ..first.clone() };
                prop_assert_eq!(&whole, &expect.bytes(true));

                let segments = expect.cut(coalesced.offload.step.into());
                let lengths: Vec<_> = segments.iter().map(|segment| segment.payload.len()).collect();
                prop_assert_eq!(lengths, originals.iter().map(|(packet, _)| packet.payload.len()).collect::<Vec<_>>());
            }

            rest = later;
            position += coalesced.count;
        }
    }
}

#[test]
fn typical_pod_packets_have_a_layout() {
    for mtu in [1280, 1414, 1500, 8914] {
        for head in [V4_HEADER + 20, V4_HEADER + 32, V6_HEADER + 32] {
            assert!(Layout::of(head, mtu - head).is_some(), "{mtu}");
        }
    }
}
