//! Tests that segments of one packet are coalesced again and that unrelated packets are not.

use super::*;
use crate::overlay::offload::LENGTH;
use crate::overlay::segment::Segments;
use crate::overlay::testing::{datagram, tcp};

/// Concatenates packets into a buffer.
fn concat_packets(packets: &[Vec<u8>], is_partial: bool) -> (Vec<u8>, Vec<Piece>) {
    let mut buffer = Vec::new();
    let mut pieces = Vec::new();
    for packet in packets {
        pieces.push(Piece { at: buffer.len(), length: packet.len(), is_partial });
        buffer.extend_from_slice(packet);
    }
    (buffer, pieces)
}

/// Returns the bytes that would be written to the kernel for the first coalesced packet.
fn written(buffer: &[u8], pieces: &[Piece], coalesced: &Coalesced) -> Vec<u8> {
    let head = usize::from(coalesced.offload.head);
    let rest = pieces[1..coalesced.count].iter().flat_map(|piece| piece.of(buffer)[head..].to_vec());
    [&coalesced.offload.to_bytes()[..], pieces[0].of(buffer)].concat().into_iter().chain(rest).collect()
}

#[test]
fn coalesces_segments_back_into_one_packet() {
    for v6 in [false, true] {
        for is_partial in [false, true] {
            let whole = tcp(v6, 0x18, 4000);
            let cut = || Segments::of(&Offload::default(), &whole, 1400).expect("can be segmented");
            let mut packets: Vec<Vec<u8>> = cut().complete().collect();
            if is_partial {
                let segments = cut();
                packets.iter_mut().enumerate().for_each(|(index, packet)| segments.write(index, packet));
            }

            let (mut buffer, pieces) = concat_packets(&packets, is_partial);
            let coalesced = coalesce(&mut buffer, &pieces, false);
            assert_eq!(coalesced.count, packets.len());

            let output = written(&buffer, &pieces, &coalesced);
            let (offload, packet) = Offload::split(&output).expect("valid virtio header");
            let again = Segments::of(&offload, packet, 1400).expect("can be segmented");
            assert_eq!(again.complete().collect::<Vec<_>>(), cut().complete().collect::<Vec<_>>());
            assert_eq!(output.len(), LENGTH + whole.len());
        }
    }
}

#[test]
fn coalesces_only_consecutive_packets_of_a_flow() {
    let whole = tcp(false, 0x10, 4000);
    let packets: Vec<_> =
        Segments::of(&Offload::default(), &whole, 1400).expect("can be segmented").complete().collect();
    let count = |change: &dyn Fn(&mut Vec<Vec<u8>>)| {
        let mut packets = packets.clone();
        change(&mut packets);
        let (mut buffer, pieces) = concat_packets(&packets, false);
        let before = buffer.clone();
        let coalesced = coalesce(&mut buffer, &pieces, true);
        assert!(coalesced.count > 1 || buffer == before && coalesced.offload == Offload::default());
        coalesced.count
    };

    assert_eq!(count(&|_| {}), 3);
    assert_eq!(count(&|packets| packets.swap(0, 1)), 1, "out of order");
    assert_eq!(count(&|packets| packets[1][1999 - 1000] ^= 1), 1, "corrupted before entering the tunnel");
    assert_eq!(count(&|packets| packets[0][1999 - 1000] ^= 1), 1, "first packet corrupted");
    assert_eq!(count(&|packets| packets[2][23] ^= 1), 2, "another port");
    assert_eq!(count(&|packets| packets.insert(1, datagram(false, 10))), 1, "another protocol");
    assert_eq!(count(&|packets| packets.truncate(1)), 1);
    assert_eq!(coalesce(&mut [], &[], true).count, 0);
}

#[test]
fn coalesces_udp_only_if_supported() {
    let packets = vec![datagram(true, 1000), datagram(true, 1000), datagram(true, 900), datagram(true, 900)];
    let (mut buffer, pieces) = concat_packets(&packets, false);

    assert_eq!(coalesce(&mut buffer, &pieces, false).count, 1);
    let coalesced = coalesce(&mut buffer, &pieces, true);
    assert_eq!((coalesced.count, coalesced.offload.kind, coalesced.offload.step), (3, Kind::Udp, 1000));
}
