//! Sends one query, in the ways that different resolvers do.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hickory_proto::op::{Edns, Message, Query};
use hickory_proto::rr::{Name, RecordType};

/// Longer than either server waits for its upstream.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The size limit of a UDP response without EDNS.
const PLAIN_SIZE: u16 = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    Tcp,
    Plain,
    /// Every other letter is in upper case.
    MixedCase,
    Edns,
    /// With the DO flag and a buffer of 4,096 bytes.
    Dnssec,
    UnknownEdnsVersion,
}

impl Style {
    pub(super) const ALL: [Self; 6] =
        [Self::Tcp, Self::Plain, Self::MixedCase, Self::Edns, Self::Dnssec, Self::UnknownEdnsVersion];

    fn edns(self) -> Option<Edns> {
        let mut edns = Edns::new();
        match self {
            Self::Tcp | Self::Plain | Self::MixedCase => return None,
            Self::Edns => edns.set_max_payload(1232),
            Self::Dnssec => edns.set_max_payload(4096).set_dnssec_ok(true),
            Self::UnknownEdnsVersion => edns.set_version(1),
        };
        Some(edns)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Question<'a> {
    pub(super) name: &'a str,
    pub(super) record_type: RecordType,
    pub(super) style: Style,
    pub(super) id: u16,
}

impl Question<'_> {
    /// Fails if the server does not respond, or if a client would discard the response.
    pub(super) fn send(self, server: &str) -> Result<Message> {
        let query = self.message()?;
        let packet = if self.style == Style::Tcp { over_tcp(server, &query) } else { over_udp(server, &query) };
        let response = Message::from_vec(&packet.with_context(|| format!("no valid response from {server}"))?)?;

        let keeps_name = response.queries.iter().all(|echoed| echoed.name.eq_case(&query.queries[0].name));
        ensure!(response.metadata.id == self.id && keeps_name, "{server} changed the question");
        Ok(response)
    }

    fn message(self) -> Result<Message> {
        let mut name = self.name.as_bytes().to_vec();
        if self.style == Style::MixedCase {
            name.iter_mut().step_by(2).for_each(u8::make_ascii_uppercase);
        }
        let name = Name::from_labels(name.split(|byte| *byte == b'.').filter(|label| !label.is_empty()))?;

        let mut message = Message::query();
        message.metadata.id = self.id;
        message.metadata.recursion_desired = true;
        message.edns = self.style.edns();
        message.add_query(Query::query(name, self.record_type));
        Ok(message)
    }
}

/// Returns the size of the largest UDP response that a query permits.
pub(super) fn udp_limit(query: &Message) -> usize {
    query.edns.as_ref().map_or(PLAIN_SIZE, Edns::max_payload).into()
}

fn over_udp(server: &str, query: &Message) -> Result<Vec<u8>> {
    let socket = UdpSocket::bind(if server.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" })?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(&query.to_vec()?)?;

    let mut packet = vec![0; udp_limit(query) + 1];
    let length = socket.recv(&mut packet)?;
    ensure!(length <= udp_limit(query), "the response is too large");

    packet.truncate(length);
    Ok(packet)
}

fn over_tcp(server: &str, query: &Message) -> Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(TIMEOUT))?;

    write_frame(&mut stream, &query.to_vec()?)?;
    read_frame(&mut stream)
}

pub(super) fn write_frame(stream: &mut TcpStream, packet: &[u8]) -> Result<()> {
    let length = u16::try_from(packet.len())?;
    Ok(stream.write_all(&[&length.to_be_bytes(), packet].concat())?)
}

pub(super) fn read_frame(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;

    let mut packet = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut packet)?;
    Ok(packet)
}
