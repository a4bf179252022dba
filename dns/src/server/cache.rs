//! Caches upstream responses, including negative ones (RFC 2308).

use std::cell::OnceCell;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record};

use super::encoded::EncodedResponse;
use super::exchange::Request;
use super::plain::PlainQuery;

/// Maximum entries. When the cache is full, expired entries are evicted, or all of them if none has expired.
const MAX_ENTRIES: usize = 4096;

/// Maximum records in a cached response, which bounds the cache's memory.
const MAX_RECORDS: usize = 64;

/// Maximum cache time in seconds. Matches the CoreDNS default on Kubernetes.
pub(super) const MAX_TTL: u32 = 30;

/// Identifies a query.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// The queried name in lower case. It is in wire form, because a label may contain a dot.
    name: Vec<u8>,
    /// The record type.
    kind: u16,
    dnssec_ok: bool,
    checking_disabled: bool,
    /// The servers that a forwarding rule names, if any.
    pub(super) servers: Vec<SocketAddr>,
}

impl Key {
    pub(super) fn new(request: &Request, servers: Vec<SocketAddr>) -> Self {
        let mut name = Vec::with_capacity(request.query.name.len() + 1);
        for label in &request.query.name {
            // A label has at most 63 bytes.
            name.push(label.len() as u8);
            name.extend(label.iter().map(u8::to_ascii_lowercase));
        }
        name.push(0);

        Self {
            name,
            kind: request.query.query_type.into(),
            dnssec_ok: request.dnssec_ok,
            checking_disabled: request.checking_disabled,
            servers,
        }
    }

    fn from_plain(query: &PlainQuery<'_>, servers: &[SocketAddr]) -> Self {
        Self {
            name: query.name.into(),
            kind: query.record_type.into(),
            dnssec_ok: query.wants_dnssec(),
            checking_disabled: query.is_unchecked(),
            servers: servers.to_vec(),
        }
    }
}

/// A bounded cache of responses.
#[derive(Debug, Default)]
pub(super) struct Cache(HashMap<Key, CacheEntry>);

#[derive(Debug)]
struct CacheEntry {
    since: Instant,
    until: Instant,
    message: Arc<Message>,
    /// Set at the first hit. Holds `None` if the response is too large for UDP.
    encoded: OnceCell<Option<Box<EncodedResponse>>>,
}

impl CacheEntry {
    /// Returns the age in whole seconds.
    fn age(&self, now: Instant) -> u32 {
        u32::try_from(now.duration_since(self.since).as_secs()).unwrap_or(u32::MAX)
    }
}

impl Cache {
    /// Returns an unexpired response, with its TTLs reduced by its age.
    pub(super) fn get(&mut self, key: &Key, now: Instant) -> Option<Arc<Message>> {
        let entry = self.0.get(key)?;
        if entry.until <= now {
            self.0.remove(key);
            return None;
        }

        let age = entry.age(now);
        if age == 0 {
            return Some(entry.message.clone());
        }

        let mut message = Message::clone(&entry.message);
        for record in message.answers.iter_mut().chain(&mut message.authorities).chain(&mut message.additionals) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        Some(Arc::new(message))
    }

    /// Like [`Self::get`], but writes the encoded response. Also returns `None` if hickory must encode it.
    pub(super) fn write(
        &self,
        query: &PlainQuery<'_>,
        servers: &[SocketAddr],
        now: Instant,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let entry = self.0.get(&Key::from_plain(query, servers)).filter(|entry| entry.until > now)?;
        let encoded = entry.encoded.get_or_init(|| EncodedResponse::new(query, &entry.message).map(Box::new));
        encoded.as_ref()?.write(query, entry.age(now), out)
    }

    /// Caches a response for its TTL, up to the maximum.
    pub(super) fn put(&mut self, key: Key, message: &Arc<Message>, now: Instant) {
        let Some(seconds) = lifetime(message).filter(|seconds| *seconds > 0) else { return };

        if self.0.len() >= MAX_ENTRIES {
            self.0.retain(|_, entry| entry.until > now);
        }
        if self.0.len() >= MAX_ENTRIES {
            self.0.clear();
        }

        let until = now + Duration::from_secs(seconds.min(MAX_TTL).into());
        self.0.insert(key, CacheEntry { since: now, until, message: message.clone(), encoded: OnceCell::new() });
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

/// Returns a response's TTL in seconds, or `None` if it has none or is too large to cache.
fn lifetime(message: &Message) -> Option<u32> {
    let records = || message.all_sections();
    if records().count() > MAX_RECORDS || message.metadata.truncation {
        return None;
    }

    match message.metadata.response_code {
        ResponseCode::NoError if !message.answers.is_empty() => records().map(|record| record.ttl).min(),
        ResponseCode::NoError | ResponseCode::NXDomain => message.authorities.iter().find_map(negative_ttl),
        _ => None,
    }
}

/// Returns how long a negative response may be cached, if this is its SOA record (RFC 2308, section 5).
fn negative_ttl(record: &Record) -> Option<u32> {
    match &record.data {
        RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hickory_proto::op::OpCode;
    use hickory_proto::rr::rdata::A;

    use super::*;
    use crate::server::message::name;

    fn key(name: &str) -> Key {
        Key { name: name.into(), kind: 1, dnssec_ok: false, checking_disabled: false, servers: Vec::new() }
    }

    fn message(ttl: u32) -> Arc<Message> {
        let mut message = Message::response(1, OpCode::Query);
        let name = name("a.example").expect("a name");
        message.add_answer(Record::from_rdata(name, ttl, RData::A(A(Ipv4Addr::LOCALHOST))));
        Arc::new(message)
    }

    #[test]
    fn entries_age_and_expire() {
        let mut cache = Cache::default();
        let start = Instant::now();
        cache.put(key("a"), &message(20), start);
        cache.put(key("long"), &message(3600), start);
        cache.put(key("none"), &message(0), start);

        let mut ttl = |name: &str, seconds| {
            cache.get(&key(name), start + Duration::from_secs(seconds)).map(|message| message.answers[0].ttl)
        };
        assert_eq!((ttl("a", 0), ttl("a", 19), ttl("a", 20)), (Some(20), Some(1), None));
        assert_eq!((ttl("long", 29), ttl("long", 31)), (Some(3571), None));
        assert_eq!(ttl("none", 0), None);
    }

    #[test]
    fn size_is_bounded() {
        let mut cache = Cache::default();
        let start = Instant::now();
        (0..MAX_ENTRIES * 2).for_each(|index| cache.put(key(&index.to_string()), &message(20), start));
        assert!(cache.0.len() <= MAX_ENTRIES);
    }
}
