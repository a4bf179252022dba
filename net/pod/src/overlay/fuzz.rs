//! What a fuzz target reaches of what peers send, see [`crate::fuzz`]. For nothing else.

use super::{
    MTU_MIN,
    join::{Piece, join},
    offload::Offload,
    sealed::Offer,
    segment::Segments,
};
use net_cluster::cipher::Header;

/// What a peer sends once it is opened, of any bytes: a length in 2 bytes, then packets of it, one after the other. They are joined for the
/// kernel and, as it would hand them over, cut again.
pub(crate) fn pass_packets(bytes: &[u8]) {
    let _ = (Header::read(bytes), Offer::read(bytes), Offload::split(bytes));
    let Some((length, packets)) = bytes.split_first_chunk() else { return };
    let (length, mut buffer) = (usize::from(u16::from_be_bytes(*length)).max(1), packets.to_vec());
    let places = (0..packets.len()).step_by(length);
    let of = |at: usize, is_partial| Piece { at, length: length.min(packets.len() - at), is_partial };
    for is_partial in [true, false] {
        let pieces: Vec<_> = places.clone().map(|at| of(at, is_partial)).collect();
        let mut rest = &pieces[..];
        while !rest.is_empty() {
            let joined = join(&mut buffer, rest, true);
            let (now, later) = rest.split_at(joined.count);
            let after = now[1..].iter().flat_map(|piece| &piece.of(&buffer)[usize::from(joined.offload.head)..]);
            let packet: Vec<u8> = now[0].of(&buffer).iter().chain(after).copied().collect();
            if let Ok(segments) = Segments::of(&joined.offload, &packet, MTU_MIN.into()) {
                assert!(segments.complete().all(|one| one.len() <= MTU_MIN.into()), "longer than the path carries");
            }
            rest = later;
        }
    }
}
