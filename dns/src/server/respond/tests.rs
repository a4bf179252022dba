//! Checks on seeded random input that the shortcuts give the same bytes and counts as hickory alone.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use api_json::{Value, json};
use hickory_proto::op::{Edns, Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::rr::rdata::{A, CNAME, SOA};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::server::fuzz::compare_paths;
use crate::server::message::name;
use crate::{Change, Custom, Metrics, Object, Upstream};

const SEEDS: u64 = 20;
const QUERIES_PER_SEED: usize = 1500;

const OVERRIDES: &str = "rewrite name web.test web.shop.svc.cluster.local
rewrite name old.test www.example.com
hosts {
  192.0.2.1 nas.test
  192.0.2.2 nas.test
}";

/// Names relative to the cluster domain.
const INSIDE: &[&str] = &[
    "",
    "svc",
    "shop.svc",
    "dns-version",
    "ns.dns",
    "x.dns",
    "hostmaster",
    "10-1-0-1.shop.pod",
    "fd00--1.shop.pod",
    "10-1-0-1.web.shop.svc",
    "_http._tcp.web.shop.svc",
    "www.example.com.shop.svc",
    "www.example.com",
    "é.shop.svc",
];

const OUTSIDE: &[&str] = &["", "web.test", "old.test", "nas.test", "git.corp.test", "1.0.43.10.in-addr.arpa"];

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

fn change_zone(rng: &mut StdRng, zone: &mut Zone) {
    let service = pick(rng, &["web", "db"]);
    let ports = json!([{ "name": "http", "port": 80, "protocol": "TCP" }]);

    let (kind, object) = match rng.random_range(0..6) {
        0 => {
            let ip = format!("10.43.0.{}", rng.random_range(1..3));
            (Object::Service, json!({ "spec": { "clusterIPs": [ip, "fd00::7"], "ports": ports } }))
        }
        1 => {
            let target = pick(rng, &["www.example.com", "db.shop.svc.cluster.local"]);
            (Object::Service, json!({ "spec": { "type": "ExternalName", "externalName": target } }))
        }
        2 | 3 => (Object::Service, json!({ "spec": { "clusterIPs": ["None"], "ports": ports } })),
        _ => {
            let endpoint = |index| json!({ "addresses": [format!("10.1.0.{index}")] });
            let endpoints: Vec<Value> = (0..record_count(rng)).map(endpoint).collect();
            let metadata = json!({ "labels": { "kubernetes.io/service-name": service } });
            (Object::EndpointSlice, json!({ "metadata": metadata, "endpoints": endpoints, "ports": ports }))
        }
    };

    let object = rng.random_bool(0.9).then_some(&object);
    zone.apply(Change { kind, namespace: "shop", name: service, object });
}

/// Includes the counts at which responses reach 512 and 1,232 bytes.
fn record_count(rng: &mut StdRng) -> u8 {
    pick(rng, &[0, 0, 0, 0, 27, 72]) + rng.random_range(0..4)
}

fn random_name(rng: &mut StdRng, domain: &str, record_type: RecordType) -> Name {
    let mut host = match rng.random_range(0..10) {
        0..7 if record_type == RecordType::SRV => format!("_http._tcp.web.shop.svc.{domain}"),
        0..7 if record_type == RecordType::PTR => {
            format!("{}.in-addr.arpa", pick(rng, &["1.0.43.10", "1.0.1.10", "1.2.0.192"]))
        }
        0..3 => format!("{}.shop.svc.{domain}", pick(rng, &["web", "db"])),
        3..5 => format!("{}.{domain}", pick(rng, INSIDE)),
        5..8 => "www.example.com".to_owned(),
        8 => pick(rng, OUTSIDE).to_owned(),
        _ => pick(rng, &["a.", "abcdefg."]).repeat(rng.random_range(25..45)) + domain,
    };

    if rng.random_bool(0.1) {
        let letter = pick(rng, &["w", "s", "l"]);
        host = host.replace(letter, &letter.to_uppercase());
    }
    name(&host).unwrap_or_else(Name::root)
}

fn random_query(rng: &mut StdRng, domain: &str) -> Vec<u8> {
    use RecordType::*;

    let record_type = match rng.random_range(0..10) {
        0..6 => A,
        6 => AAAA,
        7 => pick(rng, &[SRV, PTR]),
        8 => pick(rng, &[CNAME, TXT, SOA, NS, HTTPS, ANY]),
        _ => rng.random_range(0..260u16).into(),
    };

    let mut message = Message::query();
    message.metadata.id = rng.random();
    message.metadata.recursion_desired = rng.random();
    message.metadata.authentic_data = rng.random();
    message.metadata.checking_disabled = rng.random_bool(0.1);
    message.add_query(Query::query(random_name(rng, domain, record_type), record_type));

    if rng.random() {
        let mut edns = Edns::new();
        edns.set_max_payload(pick(rng, &[512, 519, 1232, 4096]));
        edns.set_dnssec_ok(rng.random_bool(0.2));
        for _ in 0..pick(rng, &[0, 0, 0, 1, 2]) {
            // A cookie, or an invalid client subnet.
            edns.options_mut().insert(EdnsOption::Unknown(pick(rng, &[10, 10, 8]), vec![7; 8]));
        }
        message.set_edns(edns);
    }

    let mut packet = message.to_vec().unwrap();
    let position = rng.random_range(0..packet.len());
    match rng.random_range(0..20) {
        0 => packet.truncate(position),
        1 => packet.push(rng.random()),
        2..5 => packet[position] ^= 1u8 << rng.random_range(0..8),
        _ => {}
    }
    packet
}

fn upstream_response(rng: &mut StdRng) -> Message {
    let alias = name("www.example.com").unwrap();
    let target = name("cdn.example.com").unwrap();
    let address = |index| RData::A(A(Ipv4Addr::new(192, 0, 2, index)));

    let mut message = Message::response(0, OpCode::Query);
    message.metadata.authentic_data = rng.random();
    message.metadata.response_code = pick(rng, &[ResponseCode::NoError, ResponseCode::NXDomain]);
    message.add_answer(Record::from_rdata(alias.clone(), 300, RData::CNAME(CNAME(target.clone()))));
    for index in 0..record_count(rng) {
        message.add_answer(Record::from_rdata(target.clone(), rng.random_range(3..60), address(index)));
    }

    let soa = SOA::new(target.clone(), alias, 1, 2, 3, 4, 20);
    message.add_authority(Record::from_rdata(name("example.com").unwrap(), 60, RData::SOA(soa)));
    if rng.random() {
        message.add_additional(Record::from_rdata(target, 10, address(53)));
    }
    message
}

/// How often each shortcut applied. The comparison would also pass if none ever did.
#[derive(Debug, Default)]
struct Coverage {
    addresses: usize,
    srv: usize,
    ptr: usize,
    negative: usize,
    cached: usize,
}

impl Coverage {
    fn count(&mut self, zone: &Zone, forwarder: &Forwarder, packet: &[u8]) {
        let mut name_buffer = [0; NAME_MAX];
        let Some(query) = PlainQuery::read(packet, &mut name_buffer) else { return };
        let labels = query.labels();
        let lookup = resolve::lookup(zone, &labels, kind(query.record_type));

        let mut out = Vec::new();
        let is_written = query.write_answer(zone, &labels, &lookup.answer, &mut out).is_some();
        match lookup.answer {
            Answer::Foreign if forwarder.write_cached(&query, &lookup.servers, &mut out).is_some() => self.cached += 1,
            Answer::Found { .. } if is_written => match query.record_type {
                RecordType::SRV => self.srv += 1,
                RecordType::PTR => self.ptr += 1,
                _ => self.addresses += 1,
            },
            Answer::NoData | Answer::NoName if is_written => self.negative += 1,
            _ => {}
        }
    }
}

async fn run_seed(seed: u64, domain: &str, coverage: &mut Coverage) {
    let files = [("a.override", OVERRIDES), ("b.server", "corp.test {\n forward . 192.0.2.53\n}")];
    let (custom, _) = Custom::parse(&files.map(|(key, text)| (key.to_owned(), text.to_owned())).into()).unwrap();
    let metrics = Metrics::default();
    let forwarder = Forwarder::new(Upstream::default(), metrics.clone());
    let mut zone = Zone::new(domain);
    let rng = &mut StdRng::seed_from_u64(seed);

    for _ in 0..QUERIES_PER_SEED {
        match rng.random_range(0..50) {
            0..4 => change_zone(rng, &mut zone),
            4 => zone.custom = rng.random_bool(0.5).then(|| custom.clone()),
            5..8 => tokio::time::advance(Duration::from_millis(1500)).await,
            _ => {}
        }

        let packet = random_query(rng, domain);
        coverage.count(&zone, &forwarder, &packet);

        let hits_before = metrics.cached.get();
        let response = compare_paths(&zone, &forwarder, &packet);
        assert!(matches!(metrics.cached.get() - hits_before, 0 | 2), "both paths count a hit, or neither does");

        if response.is_none()
            && let Outcome::Forward(query) = respond(&zone, &forwarder, &packet, &mut Vec::new())
        {
            let (question, pending) = *query;
            forwarder.store(pending.cache_key(&question), &Arc::new(upstream_response(rng)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn shortcuts_match_hickory_while_the_zone_and_cache_change() {
    let mut coverage = Coverage::default();
    for seed in 0..SEEDS {
        let domain = match seed {
            0 => String::new(),
            1 => "dns.dns".to_owned(),
            // Too long for the names of an SOA record.
            2 => "abcdefg.".repeat(31),
            3 => "home.arpa".to_owned(),
            _ => "cluster.local".to_owned(),
        };
        println!("seed {seed}");
        run_seed(seed, &domain, &mut coverage).await;
    }

    assert!(coverage.srv > 50 && coverage.ptr > 50, "{coverage:?}");
    assert!(coverage.addresses > 1000 && coverage.negative > 1000 && coverage.cached > 1000, "{coverage:?}");
}
