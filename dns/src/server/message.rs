//! Parses queries and encodes responses.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record as WireRecord, RecordType};

use crate::zone::{Data, Kind, Record, TTL};

/// Maximum UDP response size in bytes, which avoids fragmentation on any path.
pub(super) const UDP_MAX: u16 = 1232;

/// Maximum UDP response size for a client without EDNS.
pub(super) const UDP_PLAIN: u16 = 512;

/// Maximum message size over TCP.
pub(super) const TCP_MAX: u16 = u16::MAX;

/// The size of a message's header. The queried name follows it.
pub(super) const HEADER_SIZE: usize = 12;

/// The size of a record with a compressed name and no data.
const RECORD_SIZE_MIN: usize = 12;

/// The QR flag in the third byte of a message.
const RESPONSE_FLAG: u8 = 0x80;

// The timers of the SOA record, in seconds.
pub(super) const SOA_REFRESH: i32 = 7200;
pub(super) const SOA_RETRY: i32 = 1800;
pub(super) const SOA_EXPIRE: i32 = 86_400;

/// A client's query, with what is needed to build its response.
#[derive(Clone, Debug)]
pub(super) struct Question {
    metadata: Metadata,
    query: Query,
    edns: Option<Edns>,
}

/// The outcome for an invalid packet.
#[derive(Debug)]
pub(super) enum InvalidQuery {
    /// Drop it without a response.
    Drop,
    /// Send this error response.
    Respond(Vec<u8>),
}

impl Question {
    /// Parses a client's packet.
    pub(super) fn read(packet: &[u8]) -> Result<Self, InvalidQuery> {
        let message = match Message::from_vec(packet) {
            Ok(message) if message.metadata.message_type == MessageType::Query => message,
            Ok(_) => return Err(InvalidQuery::Drop),
            Err(_) => return Err(malformed(packet)),
        };

        let Message { metadata, mut queries, edns, .. } = message;
        let count = queries.len();
        let Some(query) = queries.pop().filter(|_| count == 1) else { return Err(malformed(packet)) };
        let question = Self { metadata, query, edns };

        let version = question.edns.as_ref().map_or(0, Edns::version);
        let error_code = match question.metadata.op_code {
            OpCode::Query if version > 0 => ResponseCode::BADVERS,
            OpCode::Query if question.query.query_class != DNSClass::IN => ResponseCode::Refused,
            OpCode::Query if is_meta(question.query.query_type) => ResponseCode::Refused,
            OpCode::Query => return Ok(question),
            _ => ResponseCode::NotImp,
        };

        Err(InvalidQuery::Respond(question.encode(question.reply(error_code), UDP_PLAIN)))
    }

    pub(super) fn query(&self) -> &Query {
        &self.query
    }

    /// Returns whether the DO (DNSSEC OK) flag is set.
    pub(super) fn wants_dnssec(&self) -> bool {
        self.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok)
    }

    /// Returns whether the response may have the AD (authentic data) flag. See RFC 6840, section 5.8.
    pub(super) fn accepts_authentic_data(&self) -> bool {
        self.metadata.authentic_data || self.wants_dnssec()
    }

    /// Returns whether the CD (checking disabled) flag is set.
    pub(super) fn is_unchecked(&self) -> bool {
        self.metadata.checking_disabled
    }

    /// Returns the requested record type.
    pub(super) fn kind(&self) -> Kind {
        kind(self.query.query_type)
    }

    /// Returns the maximum UDP response size.
    pub(super) fn udp_limit(&self) -> u16 {
        self.edns.as_ref().map_or(UDP_PLAIN, |edns| edns.max_payload().clamp(UDP_PLAIN, UDP_MAX))
    }

    /// Builds a response without records.
    pub(super) fn reply(&self, code: ResponseCode) -> Message {
        let mut message = Message::response(self.metadata.id, self.metadata.op_code);
        message.metadata = Metadata::response_from_request(&self.metadata);
        message.metadata.recursion_available = true;
        message.metadata.response_code = code;
        message.add_query(self.query.clone());

        if let Some(request_edns) = &self.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(UDP_MAX);
            edns.set_dnssec_ok(request_edns.flags().dnssec_ok);
            edns.set_rcode_high(code.high());
            message.set_edns(edns);
        }
        message
    }

    /// Encodes a response. If it exceeds `limit`, it is truncated so that the client retries over TCP.
    pub(super) fn encode(&self, message: Message, limit: u16) -> Vec<u8> {
        let fits = |bytes: &Vec<u8>| bytes.len() <= usize::from(limit);
        if let Some(bytes) = message.to_vec().ok().filter(fits) {
            return bytes;
        }

        // Drop the additional section first.
        let mut lean = message;
        lean.additionals.clear();
        if let Some(bytes) = lean.to_vec().ok().filter(fits) {
            return bytes;
        }

        truncate(lean, limit.into())
    }

    /// Converts a zone record to its wire form. Returns `None` if one of its names is invalid.
    pub(super) fn record(&self, record: Record) -> Option<WireRecord> {
        let name = match &record.name {
            None => self.query.name.clone(),
            Some(name) => self::name(name)?,
        };

        let data = match record.data {
            Data::Address(IpAddr::V4(ip)) => RData::A(A(ip)),
            Data::Address(IpAddr::V6(ip)) => RData::AAAA(AAAA(ip)),
            Data::Srv { port, target, weight } => RData::SRV(SRV::new(0, weight, port, self::name(&target)?)),
            Data::Cname(target) => RData::CNAME(CNAME(self::name(&target)?)),
            Data::Ptr(target) => RData::PTR(PTR(self::name(&target)?)),
            Data::Ns(target) => RData::NS(NS(self::name(&target)?)),
            Data::Txt(text) => RData::TXT(TXT::try_from(text).ok()?),
            Data::Soa(serial) => soa(record.name.as_deref(), &name, serial)?,
        };

        Some(WireRecord::from_rdata(name, TTL, data))
    }
}

/// Encodes as many answers as fit. Clients that never retry over TCP, such as musl before 1.2.4, use those.
fn truncate(mut message: Message, limit: usize) -> Vec<u8> {
    message.metadata.truncation = true;
    message.authorities.clear();

    let answers = std::mem::take(&mut message.answers);
    let mut encode = |count: usize| {
        message.answers = answers[..count].to_vec();
        message.to_vec().ok().filter(|bytes| bytes.len() <= limit)
    };

    let counts: Vec<usize> = (1..=answers.len().min(limit / RECORD_SIZE_MIN)).collect();
    let fitting = counts.partition_point(|count| encode(*count).is_some());
    encode(fitting).unwrap_or_default()
}

/// Converts a record type to the zone's.
pub(super) fn kind(record_type: RecordType) -> Kind {
    match record_type {
        RecordType::A => Kind::A,
        RecordType::AAAA => Kind::Aaaa,
        RecordType::SRV => Kind::Srv,
        RecordType::CNAME => Kind::Cname,
        RecordType::PTR => Kind::Ptr,
        RecordType::TXT => Kind::Txt,
        RecordType::SOA => Kind::Soa,
        RecordType::NS => Kind::Ns,
        _ => Kind::Other,
    }
}

/// Returns whether the query type is a zone transfer or is invalid.
pub(super) fn is_meta(kind: RecordType) -> bool {
    matches!(kind, RecordType::AXFR | RecordType::IXFR | RecordType::OPT | RecordType::ZERO)
}

/// Parses a dotted name. Returns `None` if a label is too long.
pub(super) fn name(text: &str) -> Option<Name> {
    Name::from_labels(text.split('.').filter(|label| !label.is_empty()).map(str::as_bytes)).ok()
}

/// Returns the labels of a name in lower case.
pub(super) fn labels(name: &Name) -> Vec<String> {
    name.iter().map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect()
}

/// Builds the SOA data for `zone`, or for the queried name if that is `None`. Returns `None` if a name is too long.
fn soa(zone: Option<&str>, query_name: &Name, serial: u32) -> Option<RData> {
    let origin = zone.map_or_else(|| Some(query_name.clone()), name)?;
    let below = |labels: &str| name(labels)?.append_domain(&origin).ok();
    Some(RData::SOA(SOA::new(below("ns.dns")?, below("hostmaster")?, serial, SOA_REFRESH, SOA_RETRY, SOA_EXPIRE, TTL)))
}

/// Returns a FORMERR response to an unparsable packet if its header is readable.
fn malformed(packet: &[u8]) -> InvalidQuery {
    let Some(&[id_high, id_low, flags, ..]) = packet.first_chunk::<HEADER_SIZE>() else { return InvalidQuery::Drop };

    // A packet with the QR flag is a response. Answering it could start an endless exchange with another server.
    if flags & RESPONSE_FLAG != 0 {
        return InvalidQuery::Drop;
    }

    let message = Message::error_msg(u16::from_be_bytes([id_high, id_low]), OpCode::Query, ResponseCode::FormErr);
    message.to_vec().map_or(InvalidQuery::Drop, InvalidQuery::Respond)
}
