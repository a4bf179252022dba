//! Resolves `kubernetes.default` through this node's cluster DNS address, as a pod does.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use net_pod::pod::is_family_supported;
use node_base::config::Config;
use node_base::handles::Members;
use node_base::handles::feed::dns_addresses;
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};

/// Maximum size of a DNS response over UDP without EDNS (RFC 1035 §4.2.1), in bytes.
const RESPONSE_MAX: usize = 512;

const HEADER_BYTES: usize = 12;

/// Positions in the header (RFC 1035 §4.1.1), which starts with the query's ID.
const FLAGS_OFFSET: usize = 2;
const CODE_OFFSET: usize = 3;
const ANSWER_COUNT_OFFSET: usize = 6;

/// The QR bit in the header's third byte, and the response code in its fourth.
const RESPONSE_FLAG: u8 = 0x80;
const CODE_MASK: u8 = 0xf;

const TYPE_A: u8 = 1;
const TYPE_AAAA: u8 = 28;

/// Why the name was not resolved.
#[derive(Debug, thiserror::Error)]
pub enum DnsProbeError {
    /// The query could not be sent, or was rejected.
    #[error("{}", .0.kind())]
    Io(#[from] io::Error),
    /// No response arrived.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    /// The server responded with an error.
    #[error("DNS response code {0} (RFC 1035 §4.1.1)")]
    Code(u8),
    /// The response has no records.
    #[error("the response contains no address")]
    Empty,
}

/// Sends the query. Returns how long it took or why it failed, or `None` if this node serves no DNS.
pub async fn run(config: &Config, members: &Members, limit: Duration) -> Option<Result<Duration, DnsProbeError>> {
    if !config.pods {
        return None;
    }

    let feed = members.feed.get()?;
    let cluster = feed.cluster.as_ref()?;
    let server = dns_addresses(cluster).first().copied().filter(|address| is_family_supported(*address))?;
    let name = format!("kubernetes.default.svc.{}", cluster.domain);

    let sent = Instant::now();
    let outcome = timeout(limit, resolve(server, &name)).await.unwrap_or(Err(DnsProbeError::TimedOut(limit)));
    Some(outcome.map(|()| sent.elapsed()))
}

/// Sends one address query (RFC 1035 §4.1). Fails unless the response contains a record.
async fn resolve(server: IpAddr, name: &str) -> Result<(), DnsProbeError> {
    // If the address is missing from `lo`, the query would follow the default route and leave this machine.
    drop(UdpSocket::bind((server, 0)).await?);

    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect((server, 53)).await?;

    let id: [u8; 2] = rand::random();
    socket.send(&dns_query(id, name, server.is_ipv4())).await?;

    let mut response = [0; RESPONSE_MAX];
    loop {
        let length = socket.recv(&mut response).await?;
        if let Some(outcome) = check_response(&response[..length], id) {
            return outcome;
        }
    }
}

pub(crate) fn dns_query(id: [u8; 2], name: &str, ipv4: bool) -> Vec<u8> {
    // The header: recursion desired, one question.
    let mut dns_query = [id.as_slice(), &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    for label in name.trim_end_matches('.').split('.') {
        dns_query.push(u8::try_from(label.len()).unwrap_or(0));
        dns_query.extend(label.as_bytes());
    }

    // The root label, the type, and class IN.
    dns_query.extend([0, 0, if ipv4 { TYPE_A } else { TYPE_AAAA }, 0, 1]);
    dns_query
}

/// Checks a DNS response. Returns `None` if the packet is not a response to the query with this `id`.
fn check_response(response: &[u8], id: [u8; 2]) -> Option<Result<(), DnsProbeError>> {
    let header = response.get(..HEADER_BYTES)?;
    if !header.starts_with(&id) || header[FLAGS_OFFSET] & RESPONSE_FLAG == 0 {
        return None;
    }

    let answers = u16::from_be_bytes([header[ANSWER_COUNT_OFFSET], header[ANSWER_COUNT_OFFSET + 1]]);
    Some(match header[CODE_OFFSET] & CODE_MASK {
        0 if answers > 0 => Ok(()),
        0 => Err(DnsProbeError::Empty),
        code => Err(DnsProbeError::Code(code)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_dns_query_and_classifies_responses() {
        let sent = dns_query([1, 2], "a.bc.", true);
        assert_eq!(sent, [1, 2, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, b'a', 2, b'b', b'c', 0, 0, 1, 0, 1]);
        let check = |response: &[u8]| check_response(response, [1, 2]).map(|outcome| outcome.is_ok());
        assert_eq!(check(&[1, 2, 0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]), Some(true));
        assert_eq!(check(&[1, 2, 0x81, 0x83, 0, 1, 0, 0, 0, 0, 0, 0]), Some(false), "no such name");
        assert_eq!(check(&[1, 2, 0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0]), Some(false), "no address");
        assert_eq!(check(&[9, 2, 0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]), None, "response to another query");
        assert_eq!([check(&sent), check(&[])], [None, None], "not a response");
    }
}
