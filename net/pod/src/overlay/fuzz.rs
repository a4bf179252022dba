//! Fuzzing entry point for packets from peers. See [`crate::fuzz`]. Not for other use.

use net_cluster::cipher::Header;

use super::fragment::fragments;
use super::greeting::Greeting;
use super::gro::{Piece, coalesce};
use super::offload::Offload;
use super::segment::Segments;
use super::{MTU_MIN, datagrams};

/// Treats the input as decrypted packets: a 2-byte length, then consecutive packets of that length. Coalesces them as
/// for the kernel and segments the result again.
pub(crate) fn pass_packets(bytes: &[u8]) {
    let _ = (Header::read(bytes), Greeting::read(bytes), Offload::split(bytes));
    datagrams::decode(bytes, &mut Vec::new());
    super::quality::measure_heartbeats(bytes);

    let Some((length, packets)) = bytes.split_first_chunk() else { return };
    let length = usize::from(u16::from_be_bytes(*length)).max(1);
    let pieces = fragments(packets, length, 0).unwrap_or_default();
    assert!(pieces.iter().all(|fragment| fragment.len() <= length), "a fragment exceeds the path MTU");

    let mut buffer = packets.to_vec();
    let offsets = (0..packets.len()).step_by(length);
    let piece_at = |at: usize, is_partial| Piece { at, length: length.min(packets.len() - at), is_partial };

    for is_partial in [true, false] {
        let pieces: Vec<_> = offsets.clone().map(|at| piece_at(at, is_partial)).collect();
        let mut rest = &pieces[..];
        while !rest.is_empty() {
            let coalesced = coalesce(&mut buffer, rest, true);
            let (now, later) = rest.split_at(coalesced.count);

            let after = now[1..].iter().flat_map(|piece| &piece.of(&buffer)[usize::from(coalesced.offload.head)..]);
            let packet: Vec<u8> = now[0].of(&buffer).iter().chain(after).copied().collect();
            if let Ok(segments) = Segments::of(&coalesced.offload, &packet, MTU_MIN.into()) {
                assert!(segments.complete().all(|one| one.len() <= MTU_MIN.into()), "a segment exceeds the path MTU");
            }
            rest = later;
        }
    }
}
