//! The encoded form of a cached upstream response, which a cache hit copies.

use std::ops::Range;

use hickory_proto::op::{Message, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

use super::message::{HEADER_SIZE, UDP_MAX};
use super::plain::{AUTHENTIC_DATA, Header, PlainQuery};
use super::resolve::address_range;

/// The distance from the start of a record's TTL to its data.
const TTL_TO_DATA: usize = 6;

/// A response as hickory encodes it for one spelling of the queried name.
#[derive(Debug)]
pub(super) struct EncodedResponse {
    header: Header,
    question: Box<[u8]>,
    records: Box<[u8]>,
    /// Each TTL's offset in the response, and its original value.
    ttls: Box<[(usize, u32)]>,
    /// The records whose data is rotated, and the size of that data.
    addresses: Range<usize>,
    address_size: usize,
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

        let is_ipv4 = message.answers.last().is_some_and(|record| record.record_type() == RecordType::A);
        Some(Self {
            header,
            question: query.question.into(),
            records: packet[records_start..].into(),
            ttls,
            addresses: address_range(&message.answers),
            address_size: if is_ipv4 { 4 } else { 16 },
        })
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
        self.rotate_addresses(query.id, out);
        query.finish_response(out)
    }

    /// The same rotation as in `resolve::rotate_addresses`.
    fn rotate_addresses(&self, id: u16, out: &mut [u8]) {
        let records_start = HEADER_SIZE + self.question.len();
        let ttls = &self.ttls[self.addresses.clone()];

        for (index, (target, _)) in ttls.iter().enumerate() {
            let (source, _) = ttls[(index + usize::from(id)) % ttls.len()];
            let address = &self.records[source + TTL_TO_DATA - records_start..][..self.address_size];
            out[target + TTL_TO_DATA..][..self.address_size].copy_from_slice(address);
        }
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
