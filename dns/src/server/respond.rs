//! Builds the response to a UDP packet from the zone and the cache, without I/O.

use super::forward::Forwarder;
use super::message::{InvalidQuery, Question, kind};
use super::plain::{NAME_MAX, PlainQuery};
use super::resolve::{self, PendingQuery, Resolution};
use crate::custom::Lookup;
use crate::zone::{Answer, Zone};

/// What became of a packet.
pub(super) enum Outcome {
    /// A response from the zone was written.
    Local,
    /// A response from the cache was written.
    Cached,
    /// An error response to an invalid query was written.
    Rejected,
    /// The packet gets no response.
    Dropped,
    /// An upstream server must be queried.
    Forward(Box<(Question, PendingQuery)>),
}

/// Handles a packet, and replaces the contents of `out` with its response if there is one.
pub(super) fn respond(zone: &Zone, forwarder: &Forwarder, packet: &[u8], out: &mut Vec<u8>) -> Outcome {
    let mut name_buffer = [0; NAME_MAX];
    let Some(query) = PlainQuery::read(packet, &mut name_buffer) else {
        return respond_with_hickory(zone, forwarder, packet, None, out);
    };

    let labels = query.labels();
    let lookup = resolve::lookup(zone, &labels, kind(query.record_type));
    if query.write_answer(zone, &labels, &lookup.answer, out).is_some() {
        return Outcome::Local;
    }

    let is_forwarded_unchanged = lookup.answer == Answer::Foreign && lookup.rewritten.is_none();
    if is_forwarded_unchanged && forwarder.write_cached(&query, &lookup.servers, out).is_some() {
        return Outcome::Cached;
    }

    respond_with_hickory(zone, forwarder, packet, Some(lookup), out)
}

/// Like [`respond`], without its shortcuts. `lookup` is the result for the queried name, if that is already known.
pub(super) fn respond_with_hickory(
    zone: &Zone,
    forwarder: &Forwarder,
    packet: &[u8],
    lookup: Option<Lookup>,
    out: &mut Vec<u8>,
) -> Outcome {
    let question = match Question::read(packet) {
        Ok(question) => question,
        Err(InvalidQuery::Drop) => return Outcome::Dropped,
        Err(InvalidQuery::Respond(bytes)) => {
            *out = bytes;
            return Outcome::Rejected;
        }
    };

    let (message, outcome) = match resolve::resolve_locally(zone, &question, lookup) {
        Resolution::Done(message) => (message, Outcome::Local),
        Resolution::Forward(pending) => match forwarder.cached(&pending.cache_key(&question)) {
            Some(answer) => (pending.complete(&question, &answer), Outcome::Cached),
            None => return Outcome::Forward(Box::new((question, pending))),
        },
    };
    *out = question.encode(message, question.udp_limit());
    outcome
}

#[cfg(test)]
mod tests;
