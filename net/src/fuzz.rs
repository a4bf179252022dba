//! What fuzz targets (`tests/fuzz`) reach of what strangers send, which is private. For nothing else.

use crate::{admit, ca, dataplane, key, overlay, wire};

/// A request to join, as far as it is looked at before the cluster is asked. Tells whether it is sound.
pub fn join_request(bytes: &[u8]) -> bool {
    let Ok(request) = wire::decode_request(bytes) else { return false };
    let shown = ca::csr_fingerprint(&request.csr).unwrap_or_else(|| key::of_spki(&[]));
    admit::check(&request, shown).is_ok()
}

/// The cluster's answer to it. Tells whether it can be read.
pub fn join_reply(bytes: &[u8]) -> bool {
    wire::decode_reply(bytes).is_ok()
}

/// A certificate that a peer shows. Tells whether it can be read.
pub fn certificate(der: &[u8]) -> bool {
    key::of_certificate(der).is_some() && key::end_of_certificate(der).is_some()
}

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

/// A datagram from the local subnet. Returns whether it is a valid announcement of a made-up member.
pub fn announcement(bytes: &[u8]) -> bool {
    let (key, source) = (crate::KeyFingerprint([1; 32]), std::net::Ipv4Addr::new(192, 0, 2, 1).into());
    crate::hints::discovery::Announcement::parse(bytes).is_some_and(|one| one.verify("c", key, source).is_some())
}
