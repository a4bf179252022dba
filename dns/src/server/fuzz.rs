//! Exposes the private packet parser to the fuzz targets in `tests/fuzz`. Not for other use.

use super::message::{Question, Refused};
use super::resolve::{Begun, begin};
use crate::zone::Zone;

/// Returns the response from the zone alone, or `None` if the packet is dropped or must be forwarded.
pub fn answer(zone: &Zone, packet: &[u8]) -> Option<Vec<u8>> {
    match Question::read(packet) {
        Err(Refused::Dropped) => None,
        Err(Refused::Answer(answer)) => Some(answer),
        Ok(question) => match begin(zone, &question) {
            Begun::Ask(_) => None,
            Begun::Done(message) => Some(question.encode(message, question.udp_limit())),
        },
    }
}
