//! Exposes private parsers to the fuzz targets in `tests/fuzz`.

use crate::{dataplane, overlay};

/// Coalesces pod packets from a peer, each prefixed with a 2-byte length, and segments the result again.
pub fn pods_packets(bytes: &[u8]) {
    overlay::fuzz::pass_packets(bytes);
}

/// Returns whether a handover message can be decoded.
pub fn note(bytes: &[u8]) -> bool {
    dataplane::handover::note(bytes).is_ok()
}

/// Encodes a handover message for the seed corpus.
pub fn note_of(voters: Vec<std::net::SocketAddr>) -> Vec<u8> {
    dataplane::handover::bytes(dataplane::handover::HandoverMessage::Voters(voters))
}

/// Parses an ARP frame or a neighbour discovery message.
pub fn neighbour_message(bytes: &[u8]) {
    crate::announce::frames::parse_all(bytes);
}

/// Returns how many changes in a datagram of nftables notifications concern Mesh.
pub fn ruleset_changes(bytes: &[u8]) -> usize {
    crate::ruleset::notification::parse(bytes).count()
}
