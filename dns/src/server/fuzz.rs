//! Exposes the private packet parser to the fuzz targets in `tests/fuzz`. Not for other use.

use super::message::{InvalidQuery, Question};
use super::resolve::{Resolution, resolve_locally};
use crate::zone::Zone;

/// Returns the response from the zone alone, or `None` if the packet is dropped or must be forwarded.
pub fn answer(zone: &Zone, packet: &[u8]) -> Option<Vec<u8>> {
    match Question::read(packet) {
        Err(InvalidQuery::Drop) => None,
        Err(InvalidQuery::Respond(answer)) => Some(answer),
        Ok(question) => match resolve_locally(zone, &question) {
            Resolution::Forward(_) => None,
            Resolution::Done(message) => Some(question.encode(message, question.udp_limit())),
        },
    }
}
