//! Describes the parts of two responses separately, so that a rule for one part excuses no other.
//!
//! The case of names, SOA data and SRV weights are not compared. Nor is the AA flag, which CoreDNS sets on cache hits.

use hickory_proto::op::Message;
use hickory_proto::rr::{RData, Record};

/// The name of a part, and its descriptions for the reference and for Mesh.
pub(super) type Aspect = (&'static str, [String; 2]);

pub(super) fn of(reference: &Message, mesh: &Message) -> Vec<Aspect> {
    let both = |describe: fn(&Message) -> String| [describe(reference), describe(mesh)];

    // The other parts follow from the answer.
    if answer(reference) != answer(mesh) {
        return vec![("answer", both(answer))];
    }

    let mut aspects = vec![("flags", both(flags)), ("TTL", both(ttl))];
    if !reference.metadata.truncation {
        aspects.push(("authority", both(|response| records(&response.authorities))));
        aspects.push(("additional", both(|response| records(&response.additionals))));
    }
    aspects
}

fn answer(response: &Message) -> String {
    let code = response.metadata.response_code;

    // A server may choose the records of a truncated response.
    match (response.metadata.truncation, response.answers.is_empty()) {
        (true, true) => format!("{code:?} truncated, empty"),
        (true, false) => format!("{code:?} truncated"),
        (false, _) => format!("{code:?} {}", records(&response.answers)),
    }
}

fn flags(response: &Message) -> String {
    let flags = [
        ("rd ", response.metadata.recursion_desired),
        ("ra ", response.metadata.recursion_available),
        ("ad ", response.metadata.authentic_data),
        ("edns ", response.edns.is_some()),
        ("do ", response.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok)),
    ];
    flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name).collect()
}

/// Returns only a range, because caches count down.
fn ttl(response: &Message) -> String {
    match response.answers.iter().map(|record| record.ttl).min().unwrap_or_default() {
        0..=5 => "up to 5 s",
        6..=30 => "up to 30 s",
        _ => "longer",
    }
    .to_owned()
}

fn records(section: &[Record]) -> String {
    let mut lines: Vec<String> = section.iter().map(record).collect();
    lines.sort();
    format!("[{}]", lines.concat())
}

fn record(record: &Record) -> String {
    let data = match &record.data {
        RData::SOA(_) => String::new(),
        RData::SRV(srv) => format!("{} {} {}", srv.priority, srv.port, srv.target),
        other => other.to_string(),
    };
    format!("{} {} {};", record.name.to_lowercase(), record.record_type(), data.to_lowercase())
}
