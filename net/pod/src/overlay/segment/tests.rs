//! Tests segmentation of packets from the TUN device.

use super::*;
use crate::overlay::offload::Kind;
use crate::overlay::packet::{V4_HEADER, source_and_destination, sum};
use crate::overlay::testing::{datagram, tcp};

/// Returns whether a packet's checksums are valid.
fn has_valid_checksums(packet: &[u8], protocol: u8, start: usize) -> bool {
    let header = packet[0] >> 4 == 6 || fold(sum(&packet[..start])) == 0;
    header && fold(pseudo(packet, protocol, packet.len() - start) + sum(&packet[start..])) == 0
}

fn start(v6: bool) -> usize {
    if v6 { V6_HEADER } else { V4_HEADER }
}

/// Returns the virtio header of a GSO packet.
fn gso_header(kind: Kind, step: usize, v6: bool) -> Offload {
    let start = start(v6) as u16;
    let checksum_offset = if kind == Kind::Udp { 6 } else { 16 };
    Offload { kind, head: 0, step: step as u16, checksum: Some((start, start + checksum_offset)) }
}

#[test]
fn segments_tcp_packets() {
    for v6 in [false, true] {
        let start = start(v6);
        let packet = tcp(v6, 0x99, 2500);
        let step = 1000 - start - 20;
        let kind = if v6 { Kind::TcpV6 } else { Kind::TcpV4 };

        // An oversized packet, a GSO packet whose segments fit, and one whose segments are too large.
        for (offload, limit, is_shortened) in [
            (Offload::default(), 1000, true),
            (gso_header(kind, step, v6), 1400, false),
            (gso_header(kind, 2000, v6), 1000, true),
        ] {
            let segments = Segments::of(&offload, &packet, limit).expect("can be segmented");
            assert_eq!((segments.is_shortened, segments.is_partial, segments.count()), (is_shortened, true, 3));

            let segments: Vec<_> = segments.complete().collect();
            assert!(segments.iter().all(|segment| segment.len() <= 1000 && has_valid_checksums(segment, TCP, start)));
            let flags: Vec<u8> = segments.iter().map(|segment| segment[start + 13]).collect();
            assert_eq!(flags, [0x90, 0x10, 0x19], "CWR on the first segment, PSH and FIN on the last");

            let sequence = |segment: &Vec<u8>| u32::from_be_bytes(segment[start + 4..start + 8].try_into().unwrap());
            let step = step as u32;
            assert_eq!(segments.iter().map(sequence).collect::<Vec<_>>(), [u32::MAX - 99, step - 100, 2 * step - 100]);

            let payload: Vec<_> = segments.iter().flat_map(|segment| segment[start + 20..].to_vec()).collect();
            assert_eq!(payload, packet[start + 20..]);
            assert!(segments.iter().all(|segment| source_and_destination(segment) == source_and_destination(&packet)));
        }
    }
}

#[test]
fn splits_udp_batches_but_never_datagrams() {
    for v6 in [false, true] {
        let start = start(v6);
        let packet = datagram(v6, 2500);
        let segments = Segments::of(&gso_header(Kind::Udp, 1000, v6), &packet, 1400).expect("they fit");
        let lengths: Vec<_> = segments
            .complete()
            .map(|segment| (segment.len() - start - 8, has_valid_checksums(&segment, UDP, start)))
            .collect();
        assert_eq!(lengths, [(1000, true), (1000, true), (500, true)]);

        assert_eq!(Segments::of(&gso_header(Kind::Udp, 1000, v6), &packet, 1000).unwrap_err(), SegmentError::TooLong);
        assert_eq!(Segments::of(&Offload::default(), &packet, 1400).unwrap_err(), SegmentError::TooLong);
    }

    let syn = tcp(false, 0x02, 1500);
    assert_eq!(Segments::of(&Offload::default(), &syn, 1400).unwrap_err(), SegmentError::TooLong);
}

#[test]
fn packet_that_fits_is_unchanged() {
    let packet = tcp(false, 0x10, 100);
    let one = Segments::of(&Offload::default(), &packet, 1400).expect("it fits");
    assert_eq!((one.count(), one.is_partial), (1, false));
    assert!(one.complete().eq([packet.clone()]));

    // A partial checksum, first at the standard offset and then at another.
    let mut left = packet.clone();
    put16(&mut left, 36, !fold(pseudo(&packet, TCP, 120)));
    let one = Segments::of(&gso_header(Kind::One, 0, false), &left, 1400).expect("it fits");
    assert!(one.is_partial);
    assert_eq!(one.complete().collect::<Vec<_>>(), [packet]);

    let inner = Offload { checksum: Some((60, 66)), ..Offload::default() };
    let one = Segments::of(&inner, &left, 1400).expect("it fits");
    assert!(!one.is_partial, "the receiver would not find this checksum");
    assert!(one.complete().all(|one| one[66..68] != left[66..68]));
}

#[test]
fn rejects_malformed_packets() {
    let packet = tcp(true, 0x10, 100);
    for kind in [Kind::One, Kind::TcpV4, Kind::TcpV6, Kind::Udp] {
        for length in 0..packet.len() {
            for step in [0, 1, u16::MAX] {
                let offload = Offload { kind, head: 0, step, checksum: Some((40, 56)) };
                if let Ok(segments) = Segments::of(&offload, &packet[..length], 70) {
                    assert!(segments.complete().all(|segment| segment.len() <= 70));
                }
            }
        }
    }
}
