//! Resolves a query from the cluster zone, and from upstream if necessary.

use std::net::SocketAddr;
use std::ops::Range;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record as WireRecord};

use super::Shared;
use super::cache::Key;
use super::exchange::Request;
use super::message::{Question, labels, name};
use crate::custom::Lookup;
use crate::zone::{Answer, Data, Kind, Record, Zone};

/// Maximum CNAMEs followed within the zone. More indicate a loop.
const MAX_CNAMES: usize = 12;

/// The result of a zone lookup.
pub(super) enum Resolution {
    /// The complete response.
    Done(Message),
    /// The query must be forwarded.
    Forward(PendingQuery),
}

/// A partial response that needs an upstream lookup.
pub(super) struct PendingQuery {
    /// The query to forward.
    query: Query,
    /// The CNAME records that precede the upstream answers.
    aliases: Vec<WireRecord>,
    /// The name that the answers must have, if the query's name is a rewrite of it.
    original: Option<Name>,
    /// Empty for the node's own name servers.
    servers: Vec<SocketAddr>,
}

/// Looks up a name, given as lower-case labels, in the administrator's additions and the zone.
pub(super) fn lookup(zone: &Zone, labels: &[&str], kind: Kind) -> Lookup {
    match &zone.custom {
        Some(custom) => custom.lookup(zone, labels, kind),
        None => Lookup { answer: zone.answer(labels, kind), rewritten: None, servers: Vec::new() },
    }
}

/// Resolves as much as possible from the zone. `first` is the lookup of the queried name, if the caller has done it.
pub(super) fn resolve_locally(zone: &Zone, question: &Question, mut first: Option<Lookup>) -> Resolution {
    // If the caller has done the first lookup, its labels are not needed.
    let mut current = if first.is_some() { Vec::new() } else { labels(&question.query().name) };
    let mut aliases: Vec<Record> = Vec::new();

    for _ in 0..MAX_CNAMES {
        let borrowed: Vec<&str> = current.iter().map(String::as_str).collect();
        let Lookup { answer, rewritten, servers } =
            first.take().unwrap_or_else(|| lookup(zone, &borrowed, question.kind()));
        // After an alias, the records belong to its target instead of the queried name.
        let owner = (!aliases.is_empty()).then(|| current.join("."));

        match answer {
            Answer::Foreign => return forward(question, aliases, owner, rewritten.as_deref(), servers),
            Answer::Alias(target) => {
                aliases.push(Record { name: owner, data: Data::Cname(target.clone()) });
                if question.kind() == Kind::Cname {
                    return Resolution::Done(reply(zone, question, ResponseCode::NoError, aliases, Vec::new()));
                }
                current = target.split('.').map(str::to_owned).collect();
            }
            Answer::Found { records, additional } => {
                let named = records.into_iter().map(|record| Record { name: owner.clone(), ..record });
                let records = aliases.into_iter().chain(named).collect();
                return Resolution::Done(reply(zone, question, ResponseCode::NoError, records, additional));
            }
            Answer::NoData => {
                return Resolution::Done(reply(zone, question, ResponseCode::NoError, aliases, Vec::new()));
            }
            Answer::NoName => {
                return Resolution::Done(reply(zone, question, ResponseCode::NXDomain, aliases, Vec::new()));
            }
        }
    }

    Resolution::Done(question.reply(ResponseCode::ServFail))
}

/// Prepares the upstream query for a name outside the zone. `owner` is the target of the last alias, if there is one,
/// and `rewritten` is the name to query in its place. An invalid name gets SERVFAIL.
fn forward(
    question: &Question,
    aliases: Vec<Record>,
    owner: Option<String>,
    rewritten: Option<&str>,
    servers: Vec<SocketAddr>,
) -> Resolution {
    let target = match owner {
        None => Some(question.query().name.clone()),
        Some(owner) => name(&owner),
    };
    let original = target.clone().filter(|_| rewritten.is_some());

    match rewritten.map_or(target, name) {
        Some(target) => {
            let query = Query::query(target, question.query().query_type);
            let aliases = aliases.into_iter().filter_map(|record| question.record(record)).collect();
            Resolution::Forward(PendingQuery { query, aliases, original, servers })
        }
        None => Resolution::Done(question.reply(ResponseCode::ServFail)),
    }
}

/// Builds an authoritative response. A negative one includes the SOA record, which gives its TTL.
fn reply(
    zone: &Zone,
    question: &Question,
    code: ResponseCode,
    records: Vec<Record>,
    additional: Vec<Record>,
) -> Message {
    let mut message = question.reply(code);
    message.metadata.authoritative = true;
    if is_negative_in_zone(zone, question, &records) {
        message.authorities.extend(question.record(zone.authority()));
    }

    message.answers.extend(records.into_iter().filter_map(|record| question.record(record)));
    message.additionals.extend(additional.into_iter().filter_map(|record| question.record(record)));
    rotate_addresses(&mut message);
    message
}

/// Returns whether the answer ends without data at a name in the cluster domain. Resolvers reject the SOA record of an
/// unrelated zone.
fn is_negative_in_zone(zone: &Zone, question: &Question, records: &[Record]) -> bool {
    let labels = match records.last().map(|record| &record.data) {
        None => labels(&question.query().name),
        Some(Data::Cname(target)) if question.kind() != Kind::Cname => target.split('.').map(str::to_owned).collect(),
        Some(_) => return false,
    };

    zone.relative_name(&Vec::from_iter(labels.iter().map(String::as_str))).is_some()
}

/// Returns the positions of the last answers, if they are the addresses of one name and family.
pub(super) fn address_range(answers: &[WireRecord]) -> Range<usize> {
    let Some(last) = answers.last() else { return 0..0 };
    let is_alike = |record: &&WireRecord| {
        matches!((&record.data, &last.data), (RData::A(_), RData::A(_)) | (RData::AAAA(_), RData::AAAA(_)))
            && record.name == last.name
    };

    answers.len() - answers.iter().rev().take_while(is_alike).count()..answers.len()
}

/// Rotates the addresses, to balance clients that always use the first.
fn rotate_addresses(message: &mut Message) {
    let range = address_range(&message.answers);
    let records = &mut message.answers[range];
    let addresses: Vec<RData> = records.iter().map(|record| record.data.clone()).collect();

    for (index, record) in records.iter_mut().enumerate() {
        // The query ID is effectively random.
        record.data = addresses[(index + usize::from(message.metadata.id)) % addresses.len()].clone();
    }
}

/// Completes the response from upstream.
pub(super) async fn resolve_upstream(shared: &Shared, question: &Question, pending: PendingQuery) -> Message {
    match shared.forwarder.resolve(pending.request(question), pending.servers.clone()).await {
        Ok(answer) => pending.complete(question, &answer),
        Err(_) => question.reply(ResponseCode::ServFail),
    }
}

impl PendingQuery {
    fn request(&self, question: &Question) -> Request {
        Request {
            query: self.query.clone(),
            dnssec_ok: question.wants_dnssec(),
            checking_disabled: question.is_unchecked(),
        }
    }

    pub(super) fn cache_key(&self, question: &Question) -> Key {
        Key::new(&self.request(question), self.servers.clone())
    }

    /// Builds the response from the upstream server's answer.
    pub(super) fn complete(self, question: &Question, answer: &Message) -> Message {
        let mut message = question.reply(answer.metadata.response_code);
        // Upstream has not validated the aliases or a rewritten name.
        message.metadata.authentic_data = answer.metadata.authentic_data
            && question.accepts_authentic_data()
            && self.aliases.is_empty()
            && self.original.is_none();

        message.answers = self.aliases;
        message.answers.extend(answer.answers.iter().cloned());
        if let Some(original) = self.original {
            for record in message.answers.iter_mut().filter(|record| record.name == self.query.name) {
                record.name = original.clone();
            }
        }

        rotate_addresses(&mut message);

        message.authorities = answer.authorities.clone();
        message.additionals = answer.additionals.clone();
        message
    }
}
