//! Resolves a query from the cluster zone, and from upstream if necessary.

use std::net::SocketAddr;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, Record as WireRecord};

use super::Shared;
use super::exchange::Request;
use super::message::{Question, labels, name};
use crate::custom::Lookup;
use crate::zone::{Answer, Data, Kind, Record, Zone};

/// Maximum CNAMEs followed within the zone. More indicate a loop.
const MAX_CNAMES: usize = 8;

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

/// Resolves as much as possible from the zone.
pub(super) fn resolve_locally(zone: &Zone, question: &Question) -> Resolution {
    let mut current = labels(&question.query().name);
    let mut aliases: Vec<Record> = Vec::new();
    for _ in 0..MAX_CNAMES {
        let borrowed: Vec<&str> = current.iter().map(String::as_str).collect();
        let Lookup { answer, rewritten, servers } = match &zone.custom {
            Some(custom) => custom.lookup(zone, &borrowed, question.kind()),
            None => Lookup { answer: zone.answer(&borrowed, question.kind()), rewritten: None, servers: Vec::new() },
        };
        let own = (!aliases.is_empty()).then(|| current.join("."));
        match answer {
            Answer::Foreign => return forward(question, aliases, own, rewritten.as_deref(), servers),
            Answer::Alias(target) => {
                aliases.push(Record { name: own, data: Data::Cname(target.clone()) });
                if question.kind() == Kind::Cname {
                    return Resolution::Done(reply(zone, question, ResponseCode::NoError, aliases, Vec::new()));
                }
                current = target.split('.').map(str::to_owned).collect();
            }
            Answer::Found { records, additional } => {
                let named = records.into_iter().map(|record| Record { name: own.clone(), ..record });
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

fn forward(
    question: &Question,
    aliases: Vec<Record>,
    own: Option<String>,
    rewritten: Option<&str>,
    servers: Vec<SocketAddr>,
) -> Resolution {
    let target = match own {
        None => Some(question.query().name.clone()),
        Some(own) => name(&own),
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
    mut records: Vec<Record>,
    additional: Vec<Record>,
) -> Message {
    let mut message = question.reply(code);
    message.metadata.authoritative = true;
    if records.iter().all(|record| matches!(record.data, Data::Cname(_))) && question.kind() != Kind::Cname {
        message.authorities.extend(question.record(zone.authority()));
    }
    rotate_addresses(&mut records, &mut message);
    message.answers.extend(records.into_iter().filter_map(|record| question.record(record)));
    message.additionals.extend(additional.into_iter().filter_map(|record| question.record(record)));
    message
}

/// Rotates the addresses, to balance clients that always use the first.
fn rotate_addresses(records: &mut [Record], message: &mut Message) {
    let Some(first) = records.iter().position(|record| matches!(record.data, Data::Address(_))) else { return };
    let addresses = &mut records[first..];
    if addresses.len() > 1 {
        // The query ID is effectively random.
        addresses.rotate_left(usize::from(message.metadata.id) % addresses.len());
    }
}

/// Completes the response from upstream.
pub(super) async fn resolve_upstream(shared: &Shared, question: &Question, pending: PendingQuery) -> Message {
    let forwarded = pending.query.name.clone();
    let request = Request {
        query: pending.query,
        dnssec_ok: question.wants_dnssec(),
        checking_disabled: question.is_unchecked(),
    };
    let answer = shared.forwarder.resolve(request, pending.servers).await;
    let Ok(answer) = answer else { return question.reply(ResponseCode::ServFail) };
    let mut message = question.reply(answer.metadata.response_code);
    message.metadata.authentic_data =
        answer.metadata.authentic_data && pending.aliases.is_empty() && pending.original.is_none();
    message.answers = pending.aliases;
    message.answers.extend(answer.answers.iter().cloned());
    if let Some(original) = pending.original {
        message
            .answers
            .iter_mut()
            .filter(|record| record.name == forwarded)
            .for_each(|record| record.name = original.clone());
    }
    message.authorities = answer.authorities.clone();
    message.additionals = answer.additionals.clone();
    message
}
