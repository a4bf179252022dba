//! The encoded form of a cached upstream response, which a cache hit copies.

use hickory_proto::op::{Message, OpCode, Query};
use hickory_proto::rr::Name;
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

use super::message::UDP_MAX;
use super::plain::{AUTHENTIC_DATA, HEADER_SIZE, Header, PlainQuery};

/// A response as hickory encodes it for one spelling of the queried name.
#[derive(Debug)]
pub(super) struct EncodedResponse {
    header: Header,
    question: Box<[u8]>,
    records: Box<[u8]>,
    /// Each TTL's offset in the response, and its original value.
    ttls: Box<[(usize, u32)]>,
}

impl EncodedResponse {
    /// Encodes the records of `upstream` as a response to `query`. Returns `None` if they are too large for UDP.
    pub(super) fn new(query: &PlainQuery<'_>, upstream: &Message) -> Option<Self> {
        let mut message = Message::response(0, OpCode::Query);
        message.add_query(Query::from_bytes(query.question).ok()?);
        message.answers.clone_from(&upstream.answers);
        message.authorities.clone_from(&upstream.authorities);
        message.additionals.clone_from(&upstream.additionals);
        let packet = message.to_vec().ok().filter(|packet| packet.len() <= usize::from(UDP_MAX))?;

        let records_start = HEADER_SIZE + query.question.len();
        let mut decoder = BinDecoder::new(&packet);
        decoder.read_slice(records_start).ok()?;
        let ttls = message.all_sections().map(|_| next_ttl(&mut decoder)).collect::<Option<_>>()?;

        let authentic = if upstream.metadata.authentic_data { AUTHENTIC_DATA } else { 0 };
        let header = Header {
            flags: authentic | u16::from(upstream.metadata.response_code.low()),
            answers: message.answers.len().try_into().ok()?,
            authorities: message.authorities.len().try_into().ok()?,
            additionals: message.additionals.len().try_into().ok()?,
        };
        Some(Self { header, question: query.question.into(), records: packet[records_start..].into(), ttls })
    }

    /// Writes the response with its TTLs reduced by `age` seconds. Returns `None` if hickory must encode it.
    pub(super) fn write(&self, query: &PlainQuery<'_>, age: u32, out: &mut Vec<u8>) -> Option<()> {
        // The records point into the question, so another spelling would change their names.
        if *self.question != *query.question {
            return None;
        }

        query.start_response(self.header, out);
        out.extend_from_slice(&self.records);
        for &(offset, ttl) in &self.ttls {
            *out[offset..].first_chunk_mut()? = ttl.saturating_sub(age).to_be_bytes();
        }
        query.finish_response(out)
    }
}

/// Skips a record, and returns the offset and value of its TTL.
fn next_ttl(decoder: &mut BinDecoder<'_>) -> Option<(usize, u32)> {
    Name::read(decoder).ok()?;
    let _type_and_class = decoder.read_u32().ok()?;

    let offset = decoder.index();
    let ttl = decoder.read_u32().ok()?.unverified();

    let size = decoder.read_u16().ok()?.unverified();
    decoder.read_slice(size.into()).ok()?;
    Some((offset, ttl))
}
