//! The mock name server to which both sides forward. The first label of a name in `example.test` selects its response.

use std::net::{TcpListener, TcpStream, UdpSocket};
use std::thread;

use anyhow::{Context, Result};
use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, MX, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::client::{read_frame, udp_limit, write_frame};

/// The address that `data/dns/node.sh` writes to `resolv.conf`.
const ADDRESS: &str = "192.0.2.53:53";

pub(super) const HOSTS: [&str; 9] =
    ["www", "alias", "pool", "large", "signed", "empty", "missing", "failing", "refused"];

const TTL: u32 = 300;

/// Serves until the process exits. A failure shows as a difference or a missing response.
pub(super) fn start() -> Result<()> {
    let socket = UdpSocket::bind(ADDRESS)?;
    thread::spawn(move || serve_udp(&socket));

    let listener = TcpListener::bind(ADDRESS)?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve_tcp(stream));
        }
    });
    Ok(())
}

fn serve_udp(socket: &UdpSocket) -> Result<()> {
    let mut buffer = [0; 4096];
    loop {
        let (length, client) = socket.recv_from(&mut buffer)?;
        let query = Message::from_vec(&buffer[..length])?;

        let mut response = respond(&query)?;
        if response.to_vec()?.len() > udp_limit(&query) {
            response.metadata.truncation = true;
            response.answers.truncate(2);
        }
        socket.send_to(&response.to_vec()?, client)?;
    }
}

fn serve_tcp(mut stream: TcpStream) -> Result<()> {
    loop {
        let query = Message::from_vec(&read_frame(&mut stream)?)?;
        write_frame(&mut stream, &respond(&query)?.to_vec()?)?;
    }
}

fn respond(query: &Message) -> Result<Message> {
    let question = query.queries.first().context("no question")?;
    let mut owner = question.name.to_lowercase();
    let name = owner.to_ascii();
    let host = name.strip_suffix(".example.test.").unwrap_or("missing");

    let mut response = Message::response(query.metadata.id, OpCode::Query);
    response.add_query(question.clone());
    response.edns = query.edns.clone();
    response.metadata.recursion_desired = true;
    response.metadata.recursion_available = true;
    response.metadata.response_code = match host {
        _ if question.query_type == RecordType::AXFR => ResponseCode::Refused,
        "refused" => ResponseCode::Refused,
        "failing" => ResponseCode::ServFail,
        "missing" => ResponseCode::NXDomain,
        _ => ResponseCode::NoError,
    };
    if matches!(response.metadata.response_code, ResponseCode::Refused | ResponseCode::ServFail) {
        return Ok(response);
    }

    let wants_dnssec = query.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
    response.metadata.authentic_data = host == "signed" && (wants_dnssec || query.metadata.authentic_data);

    let www = Name::from_ascii("www.example.test.")?;
    if host == "alias" {
        response.add_answer(Record::from_rdata(owner, TTL, RData::CNAME(CNAME(www.clone()))));
        owner = www.clone();
    }

    let is_wanted = |data: &RData| [data.record_type(), RecordType::ANY].contains(&question.query_type);
    for data in records(host, &www).into_iter().filter(is_wanted) {
        response.add_answer(Record::from_rdata(owner.clone(), TTL, data));
    }

    if response.answers.is_empty() {
        let soa = SOA::new(www.clone(), www, 1, 1, 1, 1, TTL);
        response.add_authority(Record::from_rdata(Name::root(), TTL, RData::SOA(soa)));
    }
    Ok(response)
}

fn records(host: &str, www: &Name) -> Vec<RData> {
    let address = |number| RData::A(A::new(198, 51, 100, number));

    match host {
        "empty" | "missing" => Vec::new(),
        "pool" => (1..4).map(address).collect(),
        "large" => (1..150).map(address).collect(),
        _ => vec![
            address(1),
            RData::AAAA(AAAA::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
            RData::MX(MX::new(10, www.clone())),
            RData::PTR(PTR(www.clone())),
            RData::SRV(SRV::new(1, 1, 443, www.clone())),
            RData::TXT(TXT::try_from("text".to_owned()).expect("the text is short")),
        ],
    }
}
