//! Exposes the private parsers of untrusted input to the fuzz targets in `tests/fuzz`. Not for other use.

use crate::{admit, ca, key, wire};

/// Decodes a join request and runs the stateless checks. Returns whether it is valid.
pub fn join_request(bytes: &[u8]) -> bool {
    let Ok(request) = wire::decode_request(bytes) else { return false };
    let shown = ca::csr_fingerprint(&request.csr).unwrap_or_else(|| key::of_spki(&[]));
    admit::check(&request, shown).is_ok()
}

/// Returns whether a join response can be decoded.
pub fn join_reply(bytes: &[u8]) -> bool {
    wire::decode_reply(bytes).is_ok()
}

/// Returns whether a peer's certificate can be parsed.
pub fn certificate(der: &[u8]) -> bool {
    key::of_certificate(der).is_some() && key::certificate_expiry(der).is_some()
}

/// A datagram from the local subnet. Returns whether it is a valid announcement of a made-up member.
pub fn announcement(bytes: &[u8]) -> bool {
    let (key, source) = (crate::KeyFingerprint([1; 32]), std::net::Ipv4Addr::new(192, 0, 2, 1).into());
    crate::hints::discovery::Announcement::parse(bytes).is_some_and(|one| one.verify("c", key, source).is_some())
}

/// A datagram for the router, or a frame of its TCP transport. Returns whether it is well formed.
pub fn routed(bytes: &[u8]) -> bool {
    crate::router::fuzz::parse(bytes)
}

/// The optional second frame of a join request or response. Returns whether it is valid as either.
pub fn join_details(bytes: &[u8]) -> bool {
    serde_json::from_slice::<wire::JoinDetails>(bytes).is_ok() | serde_json::from_slice::<wire::Barriers>(bytes).is_ok()
}
