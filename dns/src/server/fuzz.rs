//! Exposes the private packet parsers to the fuzz targets in `tests/fuzz`. Not for other use.

use std::mem::discriminant;

use super::Upstream;
use super::forward::Forwarder;
use super::respond::{Outcome, respond, respond_with_hickory};
use crate::{Metrics, Zone};

/// Returns the response from the zone alone, or `None` if the packet is dropped or must be forwarded.
///
/// # Panics
/// Panics if the shortcut for plain queries changes the result.
pub fn answer(zone: &Zone, packet: &[u8]) -> Option<Vec<u8>> {
    compare_paths(zone, &Forwarder::new(Upstream::default(), Metrics::default()), packet)
}

/// Returns the immediate response to a packet, and asserts that hickory alone gives the same result.
pub(super) fn compare_paths(zone: &Zone, forwarder: &Forwarder, packet: &[u8]) -> Option<Vec<u8>> {
    // The server reuses its buffer.
    let mut response = b"an earlier response".to_vec();
    let outcome = respond(zone, forwarder, packet, &mut response);

    // This runs second, because it removes an expired cache entry that the shortcut must not use.
    let mut expected = Vec::new();
    let expected_outcome = respond_with_hickory(zone, forwarder, packet, None, &mut expected);
    assert_eq!(discriminant(&outcome), discriminant(&expected_outcome), "query {packet:?}");
    if matches!(outcome, Outcome::Dropped | Outcome::Forward(_)) {
        return None;
    }

    assert_eq!(response, expected, "query {packet:?}");
    Some(response)
}
