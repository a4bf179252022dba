//! Exposes private parsers to the fuzz targets in `tests/fuzz`.

use crate::{dataplane, overlay};

/// Packets of pods that a peer sent, behind their length in 2 bytes; what the kernel is given is cut again.
pub fn pods_packets(bytes: &[u8]) {
    overlay::fuzz::pass_packets(bytes);
}

/// What a node's two processes tell each other beside sockets. Tells whether it is a note.
pub fn note(bytes: &[u8]) -> bool {
    dataplane::handover::note(bytes).is_ok()
}

/// Such a note, to begin with.
pub fn note_of(voters: Vec<std::net::SocketAddr>) -> Vec<u8> {
    dataplane::handover::bytes(dataplane::handover::Note::Voters(voters))
}
