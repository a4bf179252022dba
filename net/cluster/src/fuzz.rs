//! Exposes the private parsers of untrusted input to the fuzz targets in `tests/fuzz`. Not for other use.

use crate::crypto::{ca, key};
use crate::join::{admit, wire};

/// Decodes a join request and runs the stateless checks. Returns whether it is valid.
pub fn join_request(bytes: &[u8]) -> bool {
    let Ok(request) = wire::decode_request(bytes) else { return false };
    let handshake_key = ca::csr_fingerprint(&request.csr).unwrap_or_else(|| key::of_spki(&[]));
    admit::check(&request, handshake_key).is_ok()
}

/// Returns whether a join response can be decoded.
pub fn join_reply(bytes: &[u8]) -> bool {
    wire::decode_reply(bytes).is_ok()
}

/// Returns whether a peer's certificate can be parsed.
pub fn certificate(der: &[u8]) -> bool {
    key::of_certificate(der).is_some() && key::certificate_validity(der).is_some()
}

/// A datagram from the local subnet. Returns whether it is a valid announcement of a made-up member.
pub fn announcement(bytes: &[u8]) -> bool {
    let Some(announcement) = crate::hints::discovery::Announcement::parse(bytes) else { return false };

    let key = crate::KeyFingerprint([1; 32]);
    let source = std::net::Ipv4Addr::new(192, 0, 2, 1).into();
    announcement.verify("c", key, source).is_some()
}

/// A datagram for the router, or a frame of its TCP transport. Returns whether it is well formed.
pub fn routed(bytes: &[u8]) -> bool {
    crate::router::fuzz::parse(bytes)
}

/// The optional second frame of a join request or response. Returns whether it is valid as either.
pub fn join_details(bytes: &[u8]) -> bool {
    let is_request = serde_json::from_slice::<wire::JoinDetails>(bytes).is_ok();
    let is_response = serde_json::from_slice::<wire::Barriers>(bytes).is_ok();
    is_request || is_response
}

/// A stored gossip record, with a field that this release does not know.
pub const GOSSIP_RECORD: &str = concat!(
    "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEibFjTMayriY6WumEiNZzxo5laAwi",
    "MX1CfHt54xAsK5qYTNBZ6OAubeVWn3b3sz6xGi3eN880AqZYszyc6U4gbA== ",
    "MEUCIQDH1rR1TdttoZ3JlZS2ujihJ1dslRKf3/qzsV0AFik/nAIgdZQDKPdB4ry0bXKTV+RLVJZZgwl3jdsF7XiNUDeHAU4= ",
    r#"{"member":"0000000000000007","version":9,"sections":{"node":{"site":"home"}},"later":1}"#,
);

/// A stored chitchat message, whose digest has the decisions of CA 7 at version 9.
pub const GOSSIP_SYN: &[u8] = b"\x53\xb0\0\0\x01\0\x02\0ca\x07\0\0\0\0\0\0\0\x04\0\0\0\x07\0\0\
    \0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\0\0";

/// A record or decisions that a member forwards. Returns whether it is signed with the key that it contains.
pub fn gossip_entry(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let public_key = text.split(' ').next().and_then(|part| data_encoding::BASE64.decode(part.as_bytes()).ok());
    crate::gossip::Record::verify(&text, |_| public_key.as_deref().map(key::of_spki)).is_ok()
        || crate::gossip::SignedDecisions::verify(&text).is_ok()
}

/// A chitchat message on a gossip link. Returns whether it is well formed.
pub fn gossip_message(bytes: &[u8]) -> bool {
    use crate::gossip::message::{Author, decode};

    decode(bytes, [Author::Cluster(7)].into_iter()).is_ok()
}
