//! Reads the queries that stub resolvers send, and writes their responses, without building a hickory message (ADR 144).
//!
//! This is only a shortcut. A response has the same bytes as the one from [`super::message`], which handles every packet
//! and answer that this module declines.

use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;

use super::message::{HEADER_SIZE, SOA_EXPIRE, SOA_REFRESH, SOA_RETRY, UDP_MAX, UDP_PLAIN, is_meta};
use crate::zone::{Answer, Data, Record, TTL, Zone};

/// Maximum size of an encoded name (RFC 1035).
pub(super) const NAME_MAX: usize = 255;

/// Maximum size of a label. A greater length byte starts a compression pointer.
const LABEL_MAX: usize = 63;

/// Maximum labels in a plain query. An IPv6 reverse lookup has 34.
const MAX_LABELS: usize = 40;

// The flags of the header.
const RESPONSE: u16 = 0x8000;
const AUTHORITATIVE: u16 = 0x0400;
const RECURSION_DESIRED: u16 = 0x0100;
const RECURSION_AVAILABLE: u16 = 0x0080;
pub(super) const AUTHENTIC_DATA: u16 = 0x0020;
const CHECKING_DISABLED: u16 = 0x0010;

/// The class IN.
const INTERNET: u16 = 1;

/// Marks an offset as a compression pointer.
const POINTER: u16 = 0xc000;

/// The start of an OPT record: the root name and the type.
const OPT_START: &[u8] = &[0, 0, 41];

/// The DO flag of an OPT record.
const DNSSEC_OK: u16 = 0x8000;

/// The EDNS option that dig and c-ares send (RFC 7873). The server ignores it.
const COOKIE: u16 = 10;

// The names in the SOA record, relative to the cluster domain.
const SOA_SERVER: &[u8] = b"\x02ns\x03dns";
const SOA_MAILBOX: &[u8] = b"\x0ahostmaster";

/// A standard query with one question for an uncompressed ASCII name, and at most an OPT record after it.
pub(super) struct PlainQuery<'a> {
    pub(super) id: u16,
    flags: u16,
    /// The question section as the client sent it.
    pub(super) question: &'a [u8],
    /// The encoded name in lower case. Its length bytes are also ASCII.
    pub(super) name: &'a str,
    pub(super) record_type: RecordType,
    edns: Option<Edns>,
}

#[derive(Clone, Copy)]
struct Edns {
    max_payload: u16,
    dnssec_ok: bool,
}

/// The parts of a response's header that do not depend on the query.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Header {
    /// The AA and AD flags, and the response code.
    pub(super) flags: u16,
    pub(super) answers: u16,
    pub(super) authorities: u16,
    /// Excludes the OPT record.
    pub(super) additionals: u16,
}

impl<'a> PlainQuery<'a> {
    /// Parses a packet. Returns `None` if it is not a plain query, although it may still be valid.
    pub(super) fn read(packet: &'a [u8], name_buffer: &'a mut [u8; NAME_MAX]) -> Option<Self> {
        let mut rest = packet;
        let id = take_u16(&mut rest)?;
        let flags = take_u16(&mut rest)?;
        if flags & !(RECURSION_DESIRED | AUTHENTIC_DATA | CHECKING_DISABLED) != 0 {
            return None;
        }

        // One question, no answers and no authorities.
        rest = rest.strip_prefix(&[0, 1, 0, 0, 0, 0])?;
        let additionals = take_u16(&mut rest)?;

        let name = name_buffer.get_mut(..name_size(rest)?)?;
        name.copy_from_slice(rest.split_off(..name.len())?);
        name.make_ascii_lowercase();
        let name = str::from_utf8(name).ok().filter(|name| name.is_ascii())?;

        let record_type = RecordType::from(take_u16(&mut rest)?);
        if is_meta(record_type) || take_u16(&mut rest)? != INTERNET {
            return None;
        }

        let question = &packet[HEADER_SIZE..packet.len() - rest.len()];
        let edns = match additionals {
            0 if rest.is_empty() => None,
            1 => Some(Edns::read(rest)?),
            _ => return None,
        };
        Some(Self { id, flags, question, name, record_type, edns })
    }

    /// Returns the labels of the name in lower case.
    pub(super) fn labels(&self) -> Vec<&'a str> {
        let mut labels = Vec::with_capacity(MAX_LABELS);
        let mut rest = self.name;
        while let Some(length @ 1..) = rest.bytes().next() {
            let (label, after) = rest[1..].split_at(length.into());
            labels.push(label);
            rest = after;
        }
        labels
    }

    /// Returns whether the DO (DNSSEC OK) flag is set.
    pub(super) fn wants_dnssec(&self) -> bool {
        self.edns.is_some_and(|edns| edns.dnssec_ok)
    }

    /// Returns whether the CD (checking disabled) flag is set.
    pub(super) fn is_unchecked(&self) -> bool {
        self.flags & CHECKING_DISABLED != 0
    }

    /// Writes the response for an answer from the zone. Returns `None` if hickory must encode it.
    pub(super) fn write_answer(&self, zone: &Zone, labels: &[&str], answer: &Answer, out: &mut Vec<u8>) -> Option<()> {
        match answer {
            Answer::Found { records, additional } => match &records[..] {
                [Record { data: Data::Srv { port, target, weight }, .. }] => {
                    let target = self.service_offset(labels, target)?;
                    self.write_srv(*weight, *port, target, additional, out)
                }
                _ if !additional.is_empty() => None,
                [Record { data: Data::Ptr(target), .. }] => self.write_ptr(labels, target, out),
                _ => self.write_addresses(records, out),
            },
            Answer::NoData => self.write_negative(zone, labels, ResponseCode::NoError, out),
            Answer::NoName => self.write_negative(zone, labels, ResponseCode::NXDomain, out),
            Answer::Alias(_) | Answer::Foreign => None,
        }
    }

    /// Writes a response with A or AAAA records. Returns `None` if there are other records, or too many.
    fn write_addresses(&self, records: &[Record], out: &mut Vec<u8>) -> Option<()> {
        let answers = u16::try_from(records.len()).ok()?;
        self.start_response(Header { flags: AUTHORITATIVE, answers, ..Header::default() }, out);

        // The same rotation as in `resolve::rotate_addresses`.
        let (last, first) = records.split_at(self.id.checked_rem(answers)?.into());
        let owner = pointer(0)?;
        for record in first.iter().chain(last) {
            put_address(out, owner, record)?;
        }
        self.finish_response(out)
    }

    /// Returns the offset of `service` in the queried name, if that is exactly `_port._protocol.<service>`.
    fn service_offset(&self, labels: &[&str], service: &str) -> Option<usize> {
        let (prefix, rest) = labels.split_at_checked(2)?;
        let is_lower_case = self.question.starts_with(self.name.as_bytes());
        (is_lower_case && service.split('.').eq(rest.iter().copied())).then(|| encoded_size(prefix))
    }

    /// Writes one SRV record and the addresses of its target, which is an offset in the queried name.
    fn write_srv(&self, weight: u16, port: u16, target: usize, addresses: &[Record], out: &mut Vec<u8>) -> Option<()> {
        let additionals = u8::try_from(addresses.len()).ok()?.into();
        self.start_response(Header { flags: AUTHORITATIVE, answers: 1, authorities: 0, additionals }, out);

        // The priority is 0. RFC 2782 forbids compressing the target.
        let numbers = [0, weight, port].map(u16::to_be_bytes);
        put_record(out, pointer(0)?, RecordType::SRV, &[numbers.as_flattened(), &self.name.as_bytes()[target..]])?;
        for record in addresses {
            put_address(out, pointer(target)?, record)?;
        }
        self.finish_response(out)
    }

    /// Writes a response with one PTR record. Returns `None` if hickory must encode it.
    fn write_ptr(&self, labels: &[&str], target: &str, out: &mut Vec<u8>) -> Option<()> {
        // hickory may compress a target that ends like the queried name.
        if target.rsplit('.').next()?.eq_ignore_ascii_case(labels.last()?) {
            return None;
        }

        self.start_response(Header { flags: AUTHORITATIVE, answers: 1, ..Header::default() }, out);
        put_record(out, pointer(0)?, RecordType::PTR, &[&encode_name(target)?])?;
        self.finish_response(out)
    }

    /// Writes a response without answers, and with the zone's SOA record. Returns `None` if hickory must encode it.
    fn write_negative(&self, zone: &Zone, labels: &[&str], code: ResponseCode, out: &mut Vec<u8>) -> Option<()> {
        let domain = self.domain_pointer(zone, labels)?;
        let flags = AUTHORITATIVE | u16::from(code);
        self.start_response(Header { flags, authorities: 1, ..Header::default() }, out);

        let timers = [SOA_REFRESH, SOA_RETRY, SOA_EXPIRE].map(i32::to_be_bytes);
        let serial = zone.serial().to_be_bytes();
        let data = [SOA_SERVER, &domain, SOA_MAILBOX, &domain, &serial, timers.as_flattened(), &TTL.to_be_bytes()];
        put_record(out, domain, RecordType::SOA, &data)?;
        self.finish_response(out)
    }

    /// Returns a pointer to the cluster domain within the question, if all names of the SOA record can end in it.
    fn domain_pointer(&self, zone: &Zone, labels: &[&str]) -> Option<[u8; 2]> {
        let relative = zone.relative_name(labels)?;

        // hickory writes the root domain without a pointer, and shares more labels with these two names.
        if relative.len() == labels.len() || matches!(relative, [.., "dns" | "hostmaster"]) {
            return None;
        }

        let start = encoded_size(relative);
        let domain = &self.name.as_bytes()[start..];
        let is_lower_case = self.question[start..].starts_with(domain);
        if !is_lower_case || SOA_MAILBOX.len() + domain.len() > NAME_MAX {
            return None;
        }
        pointer(start)
    }

    /// Replaces the contents of `out` with a response's header and question.
    pub(super) fn start_response(&self, header: Header, out: &mut Vec<u8>) {
        let echoed = self.flags & (RECURSION_DESIRED | CHECKING_DISABLED);
        let mut flags = RESPONSE | RECURSION_AVAILABLE | echoed | header.flags;
        if self.flags & AUTHENTIC_DATA == 0 && !self.wants_dnssec() {
            flags &= !AUTHENTIC_DATA;
        }
        let additionals = header.additionals + u16::from(self.edns.is_some());

        out.clear();
        put_u16s(out, [self.id, flags, 1, header.answers, header.authorities, additionals]);
        out.extend_from_slice(self.question);
    }

    /// Appends an OPT record if the query has one. Returns `None` if the response is too large for the client.
    pub(super) fn finish_response(&self, out: &mut Vec<u8>) -> Option<()> {
        let mut limit = UDP_PLAIN;
        if let Some(edns) = self.edns {
            limit = edns.max_payload.clamp(UDP_PLAIN, UDP_MAX);

            // Version 0, without an extended response code or options.
            let flags = if edns.dnssec_ok { DNSSEC_OK } else { 0 };
            out.extend_from_slice(OPT_START);
            put_u16s(out, [UDP_MAX, 0, flags, 0]);
        }
        (out.len() <= usize::from(limit)).then_some(())
    }
}

impl Edns {
    /// Parses an OPT record of version 0 that ends the packet and has no option except a cookie.
    fn read(record: &[u8]) -> Option<Self> {
        let mut rest = record.strip_prefix(OPT_START)?;
        let max_payload = take_u16(&mut rest)?;
        let code_and_version = take_u16(&mut rest)?;
        let flags = take_u16(&mut rest)?;
        let size = take_u16(&mut rest)?;
        if code_and_version != 0 || usize::from(size) != rest.len() {
            return None;
        }

        if !rest.is_empty() {
            let option = take_u16(&mut rest)?;
            let size = take_u16(&mut rest)?;
            if option != COOKIE || usize::from(size) != rest.len() {
                return None;
            }
        }
        Some(Self { max_payload, dnssec_ok: flags & DNSSEC_OK != 0 })
    }
}

/// Returns the size of the name at the start of `bytes`, unless it is compressed, incomplete or the root.
fn name_size(bytes: &[u8]) -> Option<usize> {
    let mut size = 0;
    for _ in 0..=MAX_LABELS {
        match usize::from(*bytes.get(size)?) {
            0 if size > 0 => return Some(size + 1),
            length @ 1..=LABEL_MAX => size += 1 + length,
            _ => return None,
        }
    }
    None
}

fn encoded_size(labels: &[&str]) -> usize {
    labels.iter().map(|label| 1 + label.len()).sum()
}

/// Encodes a dotted name without compression. Returns `None` if it is invalid.
fn encode_name(name: &str) -> Option<Vec<u8>> {
    let mut encoded = Vec::with_capacity(name.len() + 2);
    for label in name.split('.') {
        if !(1..=LABEL_MAX).contains(&label.len()) {
            return None;
        }
        encoded.push(label.len().try_into().ok()?);
        encoded.extend_from_slice(label.as_bytes());
    }

    encoded.push(0);
    (encoded.len() <= NAME_MAX).then_some(encoded)
}

/// Returns a compression pointer to an offset within the queried name.
fn pointer(offset: usize) -> Option<[u8; 2]> {
    let offset = u16::try_from(HEADER_SIZE + offset).ok()?;
    Some((POINTER | offset).to_be_bytes())
}

/// Appends an A or AAAA record. Returns `None` for other data, or if there is no space.
fn put_address(out: &mut Vec<u8>, owner: [u8; 2], record: &Record) -> Option<()> {
    match record.data {
        Data::Address(IpAddr::V4(ip)) => put_record(out, owner, RecordType::A, &[&ip.octets()]),
        Data::Address(IpAddr::V6(ip)) => put_record(out, owner, RecordType::AAAA, &[&ip.octets()]),
        _ => None,
    }
}

/// Appends a record of the cluster zone. Returns `None` if no UDP response has space for it.
fn put_record(out: &mut Vec<u8>, owner: [u8; 2], record_type: RecordType, data: &[&[u8]]) -> Option<()> {
    let size: usize = data.iter().map(|part| part.len()).sum();

    out.extend_from_slice(&owner);
    put_u16s(out, [record_type.into(), INTERNET]);
    out.extend_from_slice(&TTL.to_be_bytes());
    put_u16s(out, [u16::try_from(size).ok()?]);
    for part in data {
        out.extend_from_slice(part);
    }
    (out.len() <= usize::from(UDP_MAX)).then_some(())
}

fn put_u16s<const N: usize>(out: &mut Vec<u8>, values: [u16; N]) {
    out.extend_from_slice(values.map(u16::to_be_bytes).as_flattened());
}

fn take_u16(bytes: &mut &[u8]) -> Option<u16> {
    let (value, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u16::from_be_bytes(*value))
}
